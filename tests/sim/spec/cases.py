"""The model checking cases: each generation's members, the rule to remove, and the expected result.

Each case is an instance of a model in docs/design/spec/, which defines the rules themselves.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import product
from typing import Final

__all__ = ["CASES", "Case", "Expected"]


class Expected(Enum):
    """The expected outcome of a case."""

    HOLDS = "holds"
    VIOLATED = "violated"
    REACHED = "reached"
    """Spin refutes an assertion that some behavior never happens, which shows that the model is not vacuous."""


@dataclass(frozen=True, slots=True)
class Generation:
    """A generation's member files and its predecessor. Files are numbered from 0 but displayed from g1."""

    members: tuple[int, ...]
    after: int = 0


@dataclass(frozen=True, slots=True)
class Case:
    """One run: a model, its instance, the rules to remove or witness, and the expected outcome."""

    name: str
    about: str
    expected: Expected
    model: str
    instance: str
    flags: tuple[str, ...] = ()
    quick: bool = False


THREE: Final = (Generation((0, 1, 2)),)
REPLACED: Final = (*THREE, Generation((3, 1, 2)))
TWICE: Final = (*REPLACED, Generation((3, 4, 2), after=1))
COMPETING: Final = (*REPLACED, Generation((0, 4, 2)))
COMPETING_ON: Final = (*COMPETING, Generation((3, 4, 2), after=1), Generation((3, 4, 2), after=2))
GROWN: Final = (Generation((0,)), Generation((0, 1, 2)))
SHRUNK: Final = (*THREE, Generation((0,)))
GROWN_SHRUNK: Final = (*GROWN, Generation((1,), after=1))
SHRUNK_GROWN: Final = (*SHRUNK, Generation((0, 1, 2), after=1))
SHRUNK_GROWN_ANEW: Final = (*SHRUNK, Generation((0, 3, 4), after=1))
FIVE: Final = (*THREE, Generation((0, 1, 2, 3, 4)))
FIVE_TO_THREE: Final = (Generation((0, 1, 2, 3, 4)), Generation((0, 1, 2)))
LEFT_ALONE: Final = (*GROWN, Generation((3,)))
PAIRS: Final = (Generation((0, 1)), Generation((0, 2)), Generation((1, 3)))


def _table(values: list[int]) -> str:
    """Return a Promela expression that looks `k` up in `values`."""
    text = str(values[-1])
    for number in reversed(range(len(values) - 1)):
        text = f"((k) == {number} -> {values[number]} : {text})"
    return text


def _options(step: str, *arguments: Iterable[object]) -> str:
    """Return `step` with every combination of arguments, as options of a Promela `do`."""
    return " ".join(f":: {step}({', '.join(map(str, chosen))})" for chosen in product(*arguments))


def _quorum_instance(generations: tuple[Generation, ...], hrs: int, values: int, flags: tuple[str, ...]) -> str:
    generation_numbers = [0]
    for generation in generations[1:]:
        generation_numbers.append(generation_numbers[generation.after] + 1)
    member_masks = [sum(1 << file for file in generation.members) for generation in generations]
    changes = range(1, len(generations))
    every_hrs = range(1, hrs + 1)
    every_value = range(1, values + 1)

    change_steps = ""
    if changes:
        change_steps = f"{_options('move', changes)} {_options('seal', changes, range(hrs + 1))}"
    faulty_steps = ""
    if "BREAK_REPORT" in flags:
        faulty_steps += _options("report", changes)
    if "BREAK_STORED" in flags:
        faulty_steps += _options("stored", every_hrs, every_value)
    # When a guard is replaced, the new file takes the old one's member ID, so a response from file 0 counts for file 3.
    counted_file = "((f) == 0 -> 3 : (f))" if generations == REPLACED else "(f)"
    macros = {
        "FILES": 1 + max(file for generation in generations for file in generation.members),
        "GENERATIONS": len(generations),
        "HRS": hrs,
        "VALUES": values,
        "LOSSES": 1,
        "MEMBERS(k)": _table(member_masks),
        "PARENT(k)": _table([generation.after for generation in generations]),
        "NUMBER(k)": _table(generation_numbers),
        "STANDS(f, k)": counted_file,
        "EVERY_ACCEPT": _options("accept", every_hrs, every_value),
        "EVERY_CHANGE": change_steps,
        "EVERY_BREAK": faulty_steps,
    }
    return _defines(macros, flags)


def _takeover_instance(guards: int, flags: tuple[str, ...]) -> str:
    # The old leader requests only v1; the new leader may request either value.
    requests = ("1, false", "1, true", "2, true")
    macros = {
        "GUARDS": guards,
        "EVERY_PEEK": _options("peek", range(guards)),
        "EVERY_ANSWER": _options("hear", range(guards)),
        "EVERY_QUESTION": _options("reach", range(guards), requests),
    }
    return _defines(macros, flags)


def _defines(macros: Mapping[str, object], flags: tuple[str, ...]) -> str:
    lines = [f"#define {name} {text}" for name, text in macros.items()]
    return "\n".join([*lines, *(f"#define {flag}" for flag in flags), ""])


def _quorum(
    name: str,
    about: str,
    generations: tuple[Generation, ...],
    *flags: str,
    hrs: int = 2,
    values: int = 2,
    quick: bool = False,
) -> Case:
    shape = " / ".join(
        ("" if number == 0 else f"after {generation.after}: ") + " ".join(f"g{file + 1}" for file in generation.members)
        for number, generation in enumerate(generations)
    )
    instance = _quorum_instance(generations, hrs, values, flags)
    size = f"{hrs} HRS, {values} values" + (", page cache" if "PAGE_CACHE" in flags else "")
    return Case(name, f"{about} ({shape}; {size})", _expected(flags), "quorum", instance, flags, quick)


def _takeover(name: str, about: str, guards: int, *flags: str, quick: bool = False) -> Case:
    instance = _takeover_instance(guards, flags)
    return Case(name, f"{about} ({guards} guards)", _expected(flags), "takeover", instance, flags, quick)


def _expected(flags: tuple[str, ...]) -> Expected:
    if any(flag.startswith("BREAK_") for flag in flags):
        return Expected.VIOLATED
    return Expected.REACHED if any(flag.startswith("WITNESS_") for flag in flags) else Expected.HOLDS


CACHE: Final = "PAGE_CACHE"

CASES: Final = (
    # ------------------------------------------------------------------------------------------------- invariant checks
    _quorum("three", "no change; kills and power failures", THREE, CACHE),
    _quorum("three, wider", "no change", THREE, hrs=3, values=3),
    _quorum("three, conflicts", "no change; the third value is a CONFLICT", THREE, CACHE, values=3),
    _quorum("replace", "one guard lost and replaced", REPLACED, quick=True),
    _quorum("replace, conflicts", "the same", REPLACED, values=3),
    _quorum("replace, power", "the same, with kills and power failures at any write", REPLACED, CACHE),
    _quorum("replace twice", "two consecutive changes, each losing a guard; stragglers two behind", TWICE),
    _quorum("replace twice, power", "the same, with kills and power failures at any write", TWICE, CACHE, hrs=1),
    _quorum("two operators", "two competing changes; the loser's guards join the winner", COMPETING),
    _quorum("two operators, power", "the same, with kills and power failures at any write", COMPETING, CACHE, hrs=1),
    _quorum("two operators, twice", "each is followed by another change", COMPETING_ON, hrs=1),
    _quorum("1 to 3", "growth", GROWN, CACHE),
    _quorum("3 to 1", "shrinking", SHRUNK, CACHE),
    _quorum("1 to 3 to 1", "grow, then shrink to a different guard", GROWN_SHRUNK),
    _quorum("3 to 1 to 3", "shrink, then grow with the old files, which may have missed everything", SHRUNK_GROWN),
    _quorum("3 to 1 to 3, new files", "shrink, then grow with new files", SHRUNK_GROWN_ANEW),
    _quorum("3 to 5", "growth", FIVE, hrs=1),
    _quorum("5 to 3", "shrinking", FIVE_TO_THREE, hrs=1),
    _quorum("pairs", "a quorum of two out of two; two competing changes", PAIRS),
    _takeover("takeover of 3", "the leader crashes, and its successor peeks", 3, quick=True),
    _takeover("takeover of 5", "the same", 5),
    # ---------------------------------------------------------------------------------------------- reachability checks
    _quorum("still signs", "a value is signed after two changes", TWICE, "WITNESS_SIGNED", hrs=1),
    _quorum("sibling", "a guard from a losing change joins the winner", COMPETING, "WITNESS_SIBLING", hrs=1),
    _quorum("behind", "an armed guard two generations behind joins the latest", TWICE, "WITNESS_BEHIND", hrs=1),
    _quorum("stale report", "a seal uses stale reports, after more was signed", REPLACED, "WITNESS_OLD_CLAIM", hrs=1),
    # --------------------------------------------------------------------------- counterexamples, each without one rule
    _quorum("sign first", "sign before reaching a quorum", THREE, "BREAK_SIGN_FIRST"),
    _quorum("count twice", "count a member twice", THREE, "BREAK_TWICE"),
    _quorum("count stored", "count STORED as ACCEPTED", THREE, "BREAK_STORED"),
    _quorum("log only", "commit through the log only, without durable guards", THREE, CACHE, "BREAK_LOG"),
    _quorum("pending", "answer a repeated request before the write is durable", THREE, CACHE, "BREAK_PENDING"),
    _quorum("page cache", "trust the page cache after a restart", THREE, CACHE, "BREAK_PAGE_CACHE", quick=True),
    _quorum("failed sync", "retry a failed sync", THREE, CACHE, "BREAK_EIO"),
    _quorum("empty", "replace a lost file with an empty one", THREE, "BREAK_EMPTY"),
    _quorum("naive growth", "start new replicas with a longer peer list", GROWN, "BREAK_GROWTH"),
    _quorum("unsealed", "change without a seal", REPLACED, "BREAK_SEAL", hrs=1, quick=True),
    _quorum("not strict", "keep the stored value when sealing", SHRUNK, "BREAK_STRICT", hrs=1),
    _quorum("too low", "seal a late guard below another guard's seal", REPLACED, "BREAK_LATE", hrs=1),
    _quorum("old responses", "count responses from the previous generation", REPLACED, "BREAK_OLDER", hrs=1),
    _quorum("too early", "arm before a majority has moved", REPLACED, "BREAK_MAJORITY", hrs=1),
    _quorum("early report", "report before moving", REPLACED, "BREAK_REPORT", hrs=1),
    _quorum("move twice", "let a guard move for two competing changes", COMPETING, "BREAK_ONCE", hrs=1),
    _quorum("go back", "let a guard that moved join an older generation", TWICE, "BREAK_FORWARD", hrs=1),
    _quorum("standalone", "replace a moved, lost guard with a standalone one", LEFT_ALONE, "BREAK_ALONE", hrs=1),
    _quorum("half", "treat half of the old members as a quorum", PAIRS, "BREAK_HALF", hrs=1),
    _takeover("no peek", "write before peeking at a majority", 3, "BREAK_PEEK"),
    _takeover("old term", "accept requests from an old term after a peek", 3, "BREAK_DEAF"),
    _takeover("impatient", "switch values at the first STORED", 3, "BREAK_PATIENCE"),
    _takeover("impatient of 5", "the same", 5, "BREAK_PATIENCE"),
    _takeover("no lease", "start a request after another replica takes over", 3, "BREAK_LEASE"),
)
