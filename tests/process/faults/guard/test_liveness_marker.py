"""Nothing that opens a stopped replica's guard revives, renews or destroys its liveness marker."""

import os
import struct
from contextlib import closing

import pytest
from msgspec.structs import replace

from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.liveness_marker import LivenessMarker, marker_path
from cmkms.core.guard.record_file import readable_record
from cmkms.keys.state_file import SignState
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS, open_guard
from cmkms.replica.home.guard_recovery import import_state
from cmkms.replica.home.offline_host import OFFLINE
from tests.process.faults.guard.homes import DISK, STORED, accept, state_file
from tests.support.guard_records import hrs, make_guard_files, prevote, signed


def opened(files):
    return closing(open_guard(files, DISK, OFFLINE, lambda _note: None))


def import_the_same_vote(files):
    assert not import_state(files, DISK, state_file(files, signed(STORED))).moved


def fail_to_start(files):
    with pytest.raises(GuardRefusedError), opened(replace(files, identity=bytes(32))):
        pass


def mark(record, at):
    with closing(LivenessMarker(record.file_id)) as marker:
        marker.write(record, at)


def starts_intact(files):
    with opened(files) as guard:
        guard.load_liveness(LivenessMarker)
        return not guard.verifier.trust.has_doubt


OPENERS = pytest.mark.parametrize("open_file", [import_the_same_vote, fail_to_start])


@pytest.fixture
def files(tmp_path):
    """A guard that has accepted 50/0/3. Its file ID is random, because all tests share the markers' directory."""
    files = make_guard_files(tmp_path)
    open_guard(files, DISK, OFFLINE, lambda _note: None, random=os.urandom).close()
    accept(files, STORED, never_signed=True)
    yield files
    marker_path(readable_record(files.path).file_id).unlink(missing_ok=True)


@OPENERS
def test_valid_marker_survives(files, open_file):
    mark(readable_record(files.path), SYSTEM_CLOCKS.monotonic())
    open_file(files)
    open_file(files)
    assert starts_intact(files)


@OPENERS
@pytest.mark.parametrize("times", [1, 2, 3])
def test_marker_of_a_reverted_guard_never_matches_again(files, open_file, times):
    snapshot = files.path.read_bytes()
    with opened(files) as guard:
        guard.raise_to(hrs(51, 0, 2), prevote(51))
    mark(readable_record(files.path), SYSTEM_CLOCKS.monotonic())
    files.path.write_bytes(snapshot)
    for _ in range(times):
        open_file(files)
    assert not starts_intact(files)


def test_command_does_not_extend_the_lifetime_of_a_marker(files):
    record = readable_record(files.path)
    stopped_at = SYSTEM_CLOCKS.monotonic() - 5
    mark(record, stopped_at)
    import_the_same_vote(files)
    with closing(LivenessMarker(record.file_id)) as marker:
        assert marker.found.at == stopped_at


def test_marker_without_a_digest_counts_as_a_reboot(files):
    record = readable_record(files.path)
    marker_path(record.file_id).write_bytes(struct.pack(">Qd", record.sequence, SYSTEM_CLOCKS.monotonic()))
    with opened(files) as guard:
        guard.load_liveness(LivenessMarker)
        assert (guard.verifier.trust.has_doubt, readable_record(files.path).hrs) == (True, record.hrs)


def test_import_that_raises_the_guard_leaves_a_doubt(files):
    mark(readable_record(files.path), SYSTEM_CLOCKS.monotonic())
    import_state(files, DISK, state_file(files, SignState(hrs(60, 0, 3))))
    assert not starts_intact(files)


def test_process_that_is_killed_during_a_sync_restarts_intact(files, monkeypatch):
    record = readable_record(files.path)
    mark(record, SYSTEM_CLOCKS.monotonic())
    paths = (files.path, marker_path(record.file_id))
    left_behind = {}
    with opened(files) as guard, monkeypatch.context() as patch:
        guard.load_liveness(LivenessMarker)
        patch.setattr(os, "fdatasync", lambda _: left_behind.update({path: path.read_bytes() for path in paths}))
        guard.raise_to(hrs(51, 0, 2), prevote(51))
    for path in paths:
        path.write_bytes(left_behind[path])
    assert starts_intact(files)
