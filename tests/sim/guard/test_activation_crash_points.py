"""Exhaustive crash tests for cluster activation: at every step of binding, activating and restarting.

The process is killed, or a power failure preserves any subset of the unsynced sectors. Since nothing else fails, the
guard must never be disabled. It must restart either unbound or bound to the requested activation, and may be active
only if its marker was written first.
"""

import copy

import pytest

from cmkms.core.guard.decide import Accepted, Conflict, Refused
from cmkms.core.guard.disabled import DisabledState
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER, Member, first_roster
from cmkms.core.votes.hrs import NEVER
from tests.sim.guard.disk import Killed, SimulatedDisk
from tests.sim.guard.harness import DISABLED_FILE, FILES, GUARD, ends
from tests.support.guard_homes import UncheckedHost, all_bound
from tests.support.guard_records import CHAIN, CLOCKS, FILE_ID, IDENTITY, KEY_HASH, NOW, hrs, precommit, request

MARKER = FILES.marker_file
STORED = precommit(50)
OTHERS = (Member("node-1", bytes(32), b"1" * 16), Member("node-2", b"2" * 32, b"2" * 16))
MEMBERS = (Member("node-0", IDENTITY, FILE_ID), *OTHERS)
ROSTER = first_roster(CHAIN, KEY_HASH, *MEMBERS)
UNBOUND = GuardRecord(
    CHAIN, "node-0", KEY_HASH, FILE_ID, NO_ROSTER, 0, armed=False, hrs=NEVER, sign_bytes=None, accepted_at=0
)
STEPS = 40
"""An upper bound on the disk operations needed to start, bind and activate."""
BEGINS = InitialWatermark(WatermarkKind.STATE, hrs(50, 0, 3), STORED, NOW)


def activated_disk():
    disk = SimulatedDisk()
    GuardFile.create(disk, GUARD, UNBOUND)
    return disk


def start(disk):
    fuse = DisabledState(disk, DISABLED_FILE)
    return Guard(FILES, GuardFile.open(disk, GUARD), fuse, CLOCKS, UncheckedHost())


def be_activated(disk):
    """Start the guard and complete the remaining activation steps."""
    guard = start(disk)
    if guard.record.roster_id == NO_ROSTER:
        guard.bind(MEMBERS, BEGINS)
    guard.activate(MEMBERS, all_bound(guard, MEMBERS))
    return guard


def deaths(disk, work):
    """Yield every disk state that a crash at any operation of `work` can leave."""
    seen = set()
    for step in range(1, STEPS):
        dying = copy.deepcopy(disk)
        dying.kill_at = dying.operations + step
        try:
            work(dying)
        except Killed:
            for end in ends(dying):
                medium = end.media[GUARD]
                content = bytes(medium.cache), bytes(medium.platter), end.exists(MARKER)
                if content not in seen:
                    seen.add(content)
                    yield end
        else:
            return
    pytest.fail("the work never ended")


def is_one_activation_or_none(disk):
    guard = start(disk)
    record = guard.record
    assert guard.disabled is None
    if record.roster_id == NO_ROSTER:
        assert (record.armed, record.hrs, disk.exists(MARKER)) == (False, NEVER, False)
    else:
        assert (record.roster_id, record.hrs, record.sign_bytes) == (ROSTER, hrs(50, 0, 3), STORED)
        assert disk.exists(MARKER) or not record.armed
    answer = guard.accept(request(precommit(50, number=2), ROSTER))
    assert answer == Conflict(STORED) if record.armed else isinstance(answer, Refused)
    guard.close()


@pytest.mark.parametrize("crashes", [1, 2])
def test_activation_survives_repeated_crashes(crashes):
    disks = [activated_disk()]
    for _ in range(crashes):
        disks = [left for disk in disks for left in deaths(disk, be_activated)]
    assert len(disks) > 10
    for disk in disks:
        is_one_activation_or_none(copy.deepcopy(disk))
        guard = be_activated(disk)
        disk.cut_power()
        guard = start(disk)
        assert guard.record.armed
        assert guard.accept(request(precommit(50, 1), ROSTER)) == Accepted(advances=True)
