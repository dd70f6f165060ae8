"""A guard and its file: a disk error disables the guard, and an invalid record is never written."""

import pytest
from msgspec.structs import replace

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Refused, RefusedBecause
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import GuardPhase
from tests.sim.guard.harness import GUARD, GuardHarness, disk_error
from tests.support.guard_records import hrs, precommit


class TestDisabling:
    def test_disk_error_disables_guard_and_is_reported_once(self):
        lives = GuardHarness(hrs(5, 0, 3), precommit(5))
        reasons = lives.host.reasons
        lives.disk.sync_error = disk_error()
        decision = lives.ask(precommit(6))
        lives.ask(precommit(6))
        lives.guard.disable("another reason")
        assert isinstance(decision, Refused)
        assert decision.because is RefusedBecause.DISABLED
        assert len(reasons) == 1
        assert "Input/output error" in reasons[0]
        assert lives.guard.phase is GuardPhase.DISABLED


class TestRecordFile:
    def test_invalid_successor_record_raises_and_is_not_written(self):
        lives = GuardHarness(hrs(5, 0, 3), precommit(5))
        file = lives.guard._file
        before = bytes(lives.disk.media[GUARD].platter)
        last = file.record
        for wrong in (
            last,
            replace(last, sequence=last.sequence + 2),
            replace(last, sequence=last.sequence + 1, hrs=hrs(4, 9, 3)),
            replace(last, sequence=last.sequence + 1, sign_bytes=precommit(last.hrs.height, number=2)),
            replace(last, sequence=last.sequence + 1, armed=False),
            replace(last, sequence=last.sequence + 1, file_id=bytes(16)),
            replace(last, sequence=last.sequence + 1, roster_id=NO_ROSTER),
        ):
            with pytest.raises(BrokenInvariantError, match="refusing to write the guard "):
                file.write(wrong)
        assert bytes(lives.disk.media[GUARD].platter) == before
