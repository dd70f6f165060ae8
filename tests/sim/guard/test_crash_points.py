"""Exhaustive crash tests: the process dies at every step of accepting a vote and of the next two restarts.

It is either killed, which preserves the page cache, or loses power, which preserves any subset of the unsynced sectors.
Since nothing else fails, the guard must always restart and must never accept conflicting votes.
"""

import copy

import pytest

from cmkms.core.guard.decide import Accepted
from tests.sim.guard.harness import GUARD, GuardHarness, ends
from tests.support.guard_records import hrs, precommit, prevote

ONE = precommit(5, number=1)
TWO = precommit(5, number=2)
STEPS_OF_ONE_WRITE = 5
STEPS_OF_ONE_START = 12


def lives_on(before, disk):
    after = copy.copy(before)
    after.disk = copy.deepcopy(disk)
    after.guard = None
    after.accepted = dict(before.accepted)
    return after


def distinct(before, disks):
    seen = set()
    for disk in disks:
        medium = disk.media[GUARD]
        content = bytes(medium.cache), bytes(medium.platter)
        if content not in seen:
            seen.add(content)
            yield lives_on(before, disk)


def crashed_starts(before):
    """Yield every state that a crash during startup can leave."""

    def disks():
        for step in range(1, STEPS_OF_ONE_START + 1):
            after = lives_on(before, before.disk)
            after.disk.kill_at = after.disk.operations + step
            # `start` has released the locks, and `ends` adds each possible outcome of a power failure.
            after.start()
            yield from ends(after.disk)

    yield from distinct(before, disks())


def crashed_acceptances():
    for step in range(1, STEPS_OF_ONE_WRITE + 1):
        first = GuardHarness(hrs(4, 0, 3))
        assert first.ask(prevote(5)) == Accepted(advances=True)
        first.disk.kill_at = first.disk.operations + step
        assert first.ask(ONE) is None
        yield from distinct(first, ends(first.disk))


def comes_back_and_keeps_its_word(guard):
    guard.start()
    assert not guard.fused, "nothing failed, and yet the fuse is blown"
    guard.ask(ONE)
    guard.cut_power()
    guard.start()
    assert not guard.fused
    guard.ask(TWO)
    guard.ask(ONE)
    assert len([at for at in guard.accepted if at.height == 5 and at.step == 3]) == 1


@pytest.mark.parametrize("crashes", [0, 1, 2])
def test_guard_survives_repeated_crashes_during_startup(crashes):
    states = list(crashed_acceptances())
    for _ in range(crashes):
        states = [after for before in states for after in crashed_starts(before)]
    assert len(states) >= 5
    for guard in states:
        comes_back_and_keeps_its_word(guard)
