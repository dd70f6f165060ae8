"""Report each seeded bug, the checks that detected it and the number of seeds needed."""

from statistics import median

from tests.sim.mutations.hunt import BUDGET


def figures(found):
    """Return the campaign's result. `found` pairs each bug with its searches, of which a failed one is None."""
    return {
        "detected": sum(None not in catches for _, catches in found),
        "bugs": [
            {
                "name": bug.name,
                "effect": bug.sentence,
                "rule": bug.rule,
                "simulation": bug.life.name,
                "detected_by": _checks(catches),
                "seeds_needed": [None if catch is None else catch.tried for catch in catches],
            }
            for bug, catches in found
        ],
    }


def summary(catches):
    """Return the detecting checks and the median number of seeds. A failed search counts as `BUDGET` seeds."""
    needed = median(BUDGET if catch is None else catch.tried for catch in catches)
    missed = catches.count(None)
    return "; ".join(_checks(catches)) or "nothing", f"{needed:g}" + f" ({missed} searches failed)" * bool(missed)


def _checks(catches):
    return sorted({catch.check for catch in catches if catch is not None})
