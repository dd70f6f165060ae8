"""The table of docs/proof/mutations.md: every seeded bug, the check that found it, and the number of seeds."""

from statistics import median

from tests.sim.mutations.hunt import BUDGET
from tests.support.provenance import COMMAND, COMMIT

_HEAD = """# The oracle is tested by mutation

Made by `{command}` from commit {commit}; it is not edited by hand.

What watches the simulated cluster is worth only what it would notice. So bugs are seeded in cmkms, one at a time, in
the test's process only: each breaks one sentence of the promise. The simulation with its judges has to catch each of
them; no unit test is asked. **{caught} of {all} are caught**. Hunts for each, over seeds of their own: {hunts}.
Seeds: how many were needed, the median; where one came to nothing, that is said.
Without the bug the same seed breaks nothing. The faults are of [the campaign](../../tests/sim/campaign/README.md).

| seeded bug | what is broken | the sentence | under | caught by | seeds |
|---|---|---|---|---|---|
"""


def document(found, times):
    """Return the whole page. `found`: the finds of each bug; None for an unsuccessful search."""
    caught = sum(None not in catches for _, catches in found)
    page = _HEAD.format(command=COMMAND, commit=COMMIT, caught=caught, all=len(found), hunts=times)
    for bug, catches in found:
        page += f"| {bug.name} | {bug.sentence} | {bug.rule} | {bug.life.name} | {' | '.join(summary(catches))} |\n"
    return page


def summary(catches):
    """Return the checks, and the number of seeds. An unsuccessful search counts with all its seeds."""
    checks = sorted({catch.check for catch in catches if catch is not None})
    needed = median(BUDGET if catch is None else catch.tried for catch in catches)
    missed = catches.count(None)
    return "; ".join(checks) or "**nothing**", f"{needed:g}" + f" ({missed} hunts in vain)" * bool(missed)
