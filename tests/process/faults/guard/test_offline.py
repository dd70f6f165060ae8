"""Offline guard operations on a standalone replica: import, export, allow-height, inspect and replace."""

import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from cmkms.config.home import HomeLock, HomeLockedError
from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.decide import Accepted, Blocked, Conflict, Refused, RefusedBecause, Regression
from cmkms.core.guard.guard import LowersWatermarkError
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.record_file import FILE_BYTES
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.hrs import MAX_ROUND, end_of
from cmkms.keys.guard_files import store_last_issued
from cmkms.keys.state_file import SignState
from cmkms.problems import all_of
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.home.guard_recovery import (
    export_state,
    import_state,
    plan_replacement,
    replace_guard,
)
from tests.process.faults.guard.homes import DISK, OTHER, STORED, accept, exported, started, state_file
from tests.support.guard_homes import roster_in
from tests.support.guard_records import (
    CHAIN,
    KEY,
    hrs,
    make_guard_files,
    precommit,
    prevote,
    proposal,
    put_state,
    request,
    signed,
)

SIGN = signs(bytes(32))


def rot(path, slot):
    data = bytearray(path.read_bytes())
    data[slot * 8192 : slot * 8192 + 8192] = bytes(8192)
    path.write_bytes(data)


@pytest.fixture
def files(tmp_path):
    """A guard that has accepted 50/0/3."""
    files = make_guard_files(tmp_path)
    assert accept(files, STORED, never_signed=True) == [Accepted(advances=True)]
    return files


class TestImport:
    def test_state_file_raises_the_watermark(self, files):
        done = import_state(files, DISK, state_file(files, signed(precommit(60))))
        assert (done.before, done.after, done.sealed, done.moved) == (hrs(50, 0, 3), hrs(60, 0, 3), False, True)
        assert accept(files, precommit(60), precommit(60, number=2)) == [
            Accepted(advances=False),
            Conflict(precommit(60)),
        ]

    @pytest.mark.parametrize("lower", [precommit(49, 9), prevote(50), proposal(50)])
    def test_state_file_never_lowers_the_watermark(self, files, lower):
        with pytest.raises(LowersWatermarkError, match="cannot be lowered"):
            import_state(files, DISK, state_file(files, signed(lower)))
        assert accept(files, STORED) == [Accepted(advances=False)]

    def test_state_file_at_a_blocked_height_succeeds_and_changes_nothing(self, files):
        """The guard may have seen the other signer's last vote in a block before the operator imports it."""
        import_state(files, DISK, state_file(files, SignState(end_of(60))))
        done = import_state(files, DISK, state_file(files, signed(precommit(60))))
        assert (done.after, done.moved) == (end_of(60), False)
        with pytest.raises(LowersWatermarkError, match="cannot be lowered"):
            import_state(files, DISK, state_file(files, signed(precommit(59))))

    @pytest.mark.parametrize(
        "given",
        [signed(OTHER), signed(precommit(50, at=7)), SignState(hrs(50, 0, 3))],
        ids=["another block", "another time", "no bytes"],
    )
    def test_different_sign_bytes_at_same_hrs_block_it(self, files, given):
        done = import_state(files, DISK, state_file(files, given))
        assert (done.sealed, done.moved) == (True, True)
        assert accept(files, STORED, OTHER) == [Blocked(hrs(50, 0, 3))] * 2

    def test_state_file_that_prevented_startup_can_be_imported(self, files):
        path = put_state(files, SignState(hrs(60, 0, 3)))
        with pytest.raises(GuardRefusedError, match="state import"):
            started(files)
        import_state(files, DISK, path)
        assert accept(files, precommit(60, number=2)) == [Blocked(hrs(60, 0, 3))]


class TestWhileReplicaIsRunning:
    def test_no_command_changes_or_exports_the_guard(self, files):
        path = state_file(files, signed(precommit(60)))
        plan = plan_replacement(files, 100)
        with HomeLock(files.home, "cmkms start --id node-0"):
            for command in (
                lambda: import_state(files, DISK, path),
                lambda: export_state(files, KEY),
                lambda: replace_guard(files, DISK, plan, SIGN),
            ):
                with pytest.raises(HomeLockedError, match=r"cmkms start --id node-0 \(process \d+\)"):
                    command()

    def test_reading_takes_no_lock(self, files):
        with closing(started(files)):
            assert inspect_guard(files).problems == ()


class TestExport:
    def test_exported_state_matches_last_signature(self, files):
        assert exported(files) == signed(STORED)

    def test_blocked_hrs_is_exported_without_sign_bytes(self, files):
        import_state(files, DISK, state_file(files, SignState(hrs(60, 0, 3))))
        assert exported(files) == SignState(hrs(60, 0, 3))

    def test_lost_guard_cannot_be_exported(self, files):
        files.path.unlink()
        with pytest.raises(GuardRefusedError, match="lost"):
            export_state(files, KEY)

    def test_corrupt_guard_cannot_be_exported(self, files):
        """The older slot is still readable, but a node that resumed from it would sign the newest height again."""
        accept(files, precommit(51))
        rot(files.path, inspect_guard(files).record.sequence % 2)
        assert inspect_guard(files).record is not None
        with pytest.raises(GuardRefusedError, match="corrupt"):
            export_state(files, KEY)

    def test_guard_below_last_signature_cannot_be_exported(self, files):
        store_last_issued(files, DISK, signed(precommit(60)))
        with pytest.raises(GuardRefusedError, match="60/0/3"):
            export_state(files, KEY)

    def test_disabled_guard_cannot_be_exported(self, files):
        files.home.disabled_file(CHAIN).write_text(json.dumps({"reason": "EIO", "since": 1}))
        with pytest.raises(GuardRefusedError, match=r"the guard is disabled: EIO.*guard replace .* --above HEIGHT"):
            exported(files)


class TestInspect:
    @pytest.mark.parametrize("what", ["corrupt", "lost", "fuse", "born", "identity"])
    def test_reports_every_problem_that_prevents_startup(self, files, what):
        looked_at = files
        match what:
            case "corrupt":
                rot(files.path, 0)
            case "lost":
                files.path.unlink()
            case "fuse":
                files.home.disabled_file(CHAIN).write_text("{}")
            case "born":
                files.home.activation_marker(CHAIN).write_text("{}")
            case _:
                looked_at = make_guard_files(files.home.path, identity=bytes(32))
        assert what in str(all_of(inspect_guard(looked_at).problems))


class TestReplace:
    def replaced(self, files, source):
        replace_guard(files, DISK, plan_replacement(files, source), SIGN)

    def test_replacing_above_a_height_blocks_that_whole_height(self, files):
        self.replaced(files, 60)
        seal = hrs(60, MAX_ROUND, 3)
        assert accept(files, STORED, precommit(60, MAX_ROUND)) == [Regression(seal), Blocked(seal)]

    def test_new_guard_is_unverified(self, files):
        self.replaced(files, 60)
        with closing(started(files)) as guard:
            assert guard.record.is_unproven

    def test_replacing_a_guard_does_not_reclaim_its_key(self, files):
        with closing(started(files)) as exported:
            exported.mark_exported()
        self.replaced(files, 60)
        with closing(started(files)) as guard:
            assert guard.record.custody == Custody(1, Holder.EXPORTED)

    def test_custody_of_another_key_is_not_inherited(self, files):
        with closing(started(files)) as exported:
            exported.mark_exported()
        other = replace(files, pub_key=bytes(32))
        assert replace_guard(other, DISK, plan_replacement(other, 60), SIGN).custody.is_ours

    @pytest.mark.parametrize("lowers", [False, True])
    def test_only_a_watermark_reset_vouches_for_the_new_guard(self, files, lowers):
        record = replace_guard(files, DISK, plan_replacement(files, 60, lowers=lowers), SIGN)
        with closing(LivenessMarker(record.file_id)) as marker:
            assert (marker.found is not None) is lowers
        assert record.is_unproven is not lowers

    def test_reset_is_refused_if_the_key_has_signed_since_it_was_planned(self, files):
        plan = plan_replacement(files, 0, lowers=True)
        import_state(files, DISK, state_file(files, signed(prevote(51))))
        with pytest.raises(GuardRefusedError, match="has changed since"):
            replace_guard(files, DISK, plan, SIGN)
        assert inspect_guard(files).record.hrs == hrs(51, 0, 2)

    def test_new_guard_has_new_roster_and_refuses_the_old_one(self, files):
        before = started(files)
        before.close()
        self.replaced(files, 60)
        with closing(started(files)) as after:
            assert after.record.roster_id.number == before.record.roster_id.number + 1
            verdict = after.accept(request(precommit(70), roster_in(before)))
            assert isinstance(verdict, Refused)
            assert verdict.because is RefusedBecause.ROSTER

    @pytest.mark.parametrize("source", [49, 1, "prevote of 50"])
    def test_height_below_readable_record_is_refused(self, files, source):
        given = source if isinstance(source, int) else state_file(files, signed(prevote(50)))
        with pytest.raises(GuardRefusedError, match="too low"):
            plan_replacement(files, given)

    def test_confirmed_watermark_reset_starts_lower(self, files):
        """The testnet restarted under the same chain ID, so signatures issued for the old chain are irrelevant."""
        store_last_issued(files, DISK, replace(signed(STORED), roster_number=1))
        replace_guard(files, DISK, plan_replacement(files, 0, lowers=True), SIGN)
        for height in (1, 2):
            assert accept(files, precommit(height)) == [Accepted(advances=True)]
        assert not inspect_guard(files).problems
        assert exported(files).hrs == hrs(2, 0, 3)

    @pytest.mark.parametrize("how", ["lost", "corrupt"])
    def test_height_below_last_signature_is_refused_without_readable_record(self, files, how):
        store_last_issued(files, DISK, signed(STORED))
        if how == "lost":
            files.path.unlink()
        else:
            files.path.write_bytes(bytes(FILE_BYTES))
        with pytest.raises(GuardRefusedError, match=r"signature at 50/0/3.*too low"):
            plan_replacement(files, 49)
        self.replaced(files, 50)

    @pytest.mark.parametrize("how", ["lost", "corrupt", "empty", "link"])
    def test_guard_with_any_fault_can_be_replaced(self, files, how):
        match how:
            case "lost":
                files.path.unlink()
            case "corrupt":
                files.path.write_bytes(bytes(FILE_BYTES))
            case "empty":
                files.path.write_bytes(b"")
            case _:
                files.path.unlink()
                files.path.symlink_to(files.home.path / "nowhere")
        self.replaced(files, 60)
        assert accept(files, precommit(60), precommit(61)) == [Regression(end_of(60)), Accepted(advances=True)]
