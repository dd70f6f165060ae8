"""Fault sequences that would make a guard double-sign, each found by searching a design with one rule removed.

Each test runs one guard on a simulated disk, up to the point where the flawed design would accept a conflicting vote.
"""

import errno

import pytest

from cmkms.core.guard.decide import Accepted, Conflict, Refused
from cmkms.core.guard.record_file import BLOCK_BYTES, FILE_BYTES, GuardFile
from tests.sim.guard.harness import GUARD, GuardHarness, disk_error
from tests.support.guard_records import hrs, precommit, prevote

ONE = precommit(5, number=1)
TWO = precommit(5, number=2)


@pytest.fixture
def lives():
    guard = GuardHarness(hrs(4, 0, 3))
    assert guard.ask(prevote(5)) == Accepted(advances=True)
    return guard


def dies_at(lives, operation):
    """Kill the process at the given disk operation, counting from now."""
    lives.disk.kill_at = lives.disk.operations + operation


WRITTEN_NOT_SYNCED = 3


class TestAnswerBeforeDurable:
    def test_accepted_vote_survives_power_failure(self, lives):
        assert lives.ask(ONE) == Accepted(advances=True)
        lives.cut_power()
        lives.start()
        assert lives.ask(TWO) == Conflict(ONE)


class TestPageCacheAtStartup:
    def test_record_in_page_cache_is_synced_before_reply(self, lives):
        dies_at(lives, WRITTEN_NOT_SYNCED)
        assert lives.ask(ONE) is None
        lives.start()
        assert lives.ask(ONE) == Accepted(advances=False)
        lives.cut_power()
        lives.start()
        assert lives.ask(TWO) == Conflict(ONE)


class TestIoErrorIsNotRetried:
    @pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC, errno.EROFS, errno.EDQUOT])
    @pytest.mark.parametrize("where", ["write", "sync"])
    def test_first_io_error_disables_guard_permanently(self, lives, number, where):
        setattr(lives.disk, f"{where}_error", disk_error(number))
        assert isinstance(lives.ask(ONE), Refused)
        assert isinstance(lives.ask(ONE), Refused)
        assert isinstance(lives.ask(precommit(6)), Refused)


class TestCorruptNewestSlot:
    def rot(self, lives, *copies):
        guard = lives.guard
        newest = guard.record.sequence % 2
        lives.stop()
        for copy in copies:
            lives.disk.rot(GUARD, (2 * newest + copy) * BLOCK_BYTES + 300)

    def test_two_corrupt_copies_disable_guard(self, lives):
        lives.ask(ONE)
        self.rot(lives, 0, 1)
        lives.start()
        assert lives.fused
        assert isinstance(lives.ask(TWO), Refused)

    @pytest.mark.parametrize("copy", [0, 1])
    def test_corrupt_copy_is_repaired_from_the_other(self, lives, copy):
        lives.ask(ONE)
        self.rot(lives, copy)
        lives.start()
        assert lives.ask(TWO) == Conflict(ONE)
        lives.stop()
        file = GuardFile.open(lives.disk, GUARD)
        assert file.damage == ()

    def test_stale_copy_is_not_mistaken_for_newest(self, lives):
        """The drive dropped the write to one copy, and the other copy is later corrupted."""
        medium = lives.disk.media[GUARD]
        stale = bytes(medium.platter)
        lives.ask(ONE)
        start = (2 * (lives.guard.record.sequence % 2) + 1) * BLOCK_BYTES
        lives.ask(precommit(6))
        medium.platter[start : start + BLOCK_BYTES] = stale[start : start + BLOCK_BYTES]
        medium.cache[:] = medium.platter
        lives.stop()
        lives.disk.rot(GUARD, start - BLOCK_BYTES + 300)
        lives.start()
        assert lives.fused

    def test_outdated_slot_reveals_lost_write(self, lives):
        """This can follow a partial restore, or a drive silently dropping the writes to one slot."""
        medium = lives.disk.media[GUARD]
        old = bytes(medium.platter)
        for number in (6, 7, 8):
            lives.ask(precommit(number))
        medium.platter[: FILE_BYTES // 2] = old[: FILE_BYTES // 2]
        medium.cache[:] = medium.platter
        lives.stop()
        lives.start()
        assert lives.fused
