"""The simulations that search for seeded bugs. Each takes a seed and returns an `Outcome` with any violations."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from cmkms.core.errors import GuardBugError
from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.decide import Accepted, AcceptRequest
from cmkms.core.guard.disk_operations import Disk
from tests.sim.campaign import Outcome
from tests.sim.campaign.sweep import run_alone
from tests.sim.commands import search
from tests.sim.roster.states import CASES, Search
from tests.sim.siege import replicas, shares
from tests.support.guard_homes import open_alone
from tests.support.guard_records import CHAIN, make_guard_files, prevote

SECONDS = 15.0


@dataclass(frozen=True, slots=True)
class Simulation:
    """A named simulation. `run` takes a seed and returns its outcome."""

    name: str
    run: Callable[[int], Outcome]
    seeds: range = range(1, 61)
    """The seeds within which it must detect a bug."""
    is_exhaustive: bool = False


def exhaustive(name, run):
    """Return a search that ignores its seed."""
    return Simulation(name, run, range(1), is_exhaustive=True)


def faults(*kinds, **options):
    """Return the campaign restricted to these kinds of faults. `options` are passed to `run_seed`."""
    more = [f"{value} {name}" for name, value in options.items()]
    return Simulation(", ".join([*kinds, *more]), partial(run_alone, seconds=SECONDS, only=kinds, **options))


def commands(kind, plan):
    """Return one sequence of the real commands, which may fail only as `kind`. The seed varies only its timing."""

    def run(seed):
        outcome = search.run(plan._replace(seed=seed))
        assert outcome.kind in {"", kind}, str(outcome)
        return Outcome(seed, [f"{outcome.kind}\n{outcome.detail}"] if outcome.kind else [], story=outcome.log)

    return Simulation(f"commands in {plan.deployment}: {'; '.join(plan.steps)}", run, range(1))


def _judged(live):
    def run(seed):
        with TemporaryDirectory(prefix="cmkms-mutation-") as folder:
            try:
                reported = live(Random(seed), Path(folder))
            except Exception as error:  # noqa: BLE001 - any exception means that the run has failed
                cause = error.__cause__ if type(error) is GuardBugError else error
                return Outcome(seed, [f"{type(cause).__name__}: {cause}"])
        return Outcome(seed, story=[str(reported)])

    return run


CAMPAIGN = Simulation("all faults", partial(run_alone, seconds=SECONDS))
SHARES = Simulation("all faults, with key shares", partial(run_alone, seconds=SECONDS, replicas=3, threshold=2))
THIEF = Simulation("malicious resharing and stolen disks", _judged(shares.live))
LIAR = Simulation("one Byzantine replica of three", _judged(partial(replicas.live, sizes=((3, 2),))))
ROSTERS = Simulation("two competing membership changes", _judged(lambda *_: Search(CASES["two changes compete"]).run()))


def _use_a_key_under_two_names(_random, folder):
    """Simulate an operator who configures a validator's old key as its new one."""
    files = make_guard_files(folder)
    signed = []
    for name, vote in ((CHAIN, prevote(10, 0, 1)), (f"{CHAIN}#2", prevote(10, 0, 2))):
        try:
            guard = open_alone(replace(files, key_id=name), Disk(), never_signed=True)
        except GuardRefusedError:
            continue
        accepted = guard.accept(AcceptRequest(files.key_hash, guard.record.roster_id, vote))
        signed += [vote] if isinstance(accepted, Accepted) else []
        guard.close()
    assert len(signed) == 1, "two messages are signed at height 10, by two guards of one key"
    return signed


ROTATION = Simulation("an operator configures the old key as the new one", _judged(_use_a_key_under_two_names))
