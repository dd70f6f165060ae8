"""The liveness marker, kept in the host's memory, which vouches for an unchanged guard file at a prompt restart."""

import struct
import time
from contextlib import closing

import pytest

from cmkms.config.home import Home
from cmkms.core.guard.liveness_marker import FOLDER, LivenessMarker, Mark
from cmkms.monitoring.history import History
from cmkms.replica.home.compat import open_marker
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS
from tests.support.guard_records import FILE_ID


def found(folder):
    with closing(LivenessMarker(FILE_ID, folder)) as marker:
        return marker.found


@pytest.mark.parametrize(("sequence", "expected"), [(7, True), (8, True), (6, False), (9, False)])
def test_marker_vouches_for_unchanged_file(tmp_path, sequence, expected):
    """If the process is killed between the two writes, the file is one sequence number ahead."""
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        assert marker.found is None
        marker.write(7, 100.0)
    assert found(tmp_path).vouches(sequence, 101.0) is expected


@pytest.mark.parametrize(
    ("at", "expected"), [(100.0, True), (40.0, True), (39.9, False), (100.1, False), (None, False)]
)
def test_marker_vouches_only_for_a_minute(at, expected):
    assert Mark(7, at).vouches(7, 100.0) is expected


def test_marker_is_read_only_once(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(7, 100.0)
    assert [found(tmp_path), found(tmp_path)] == [Mark(7, 100.0), None]


def test_cleared_marker_vouches_for_nothing(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(7, 100.0)
        marker.clear()
    assert found(tmp_path) is None


def test_marker_in_use_does_not_vouch_for_a_copy(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(7, 100.0)
        assert found(tmp_path) is None


def test_earlier_release_can_read_the_sequence_number_after_a_downgrade(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(7, 100.0)
    assert (tmp_path / f"cmkms-{FILE_ID.hex()}").read_bytes()[:8] == struct.pack(">Q", 7)


@pytest.mark.parametrize(
    ("text", "age", "expected"),
    [("a stopped", 50, True), ("a has stopped", 50, True), ("a stopped", 61, False), ("a started", 1, False)],
)
def test_earlier_releases_marker_expires_a_minute_after_the_stop_in_its_history(tmp_path, text, age, expected):
    home = Home(tmp_path)
    file_id = time.time_ns().to_bytes(16)
    home.data_dir.mkdir()
    history = History(home.history_file, lambda: time.time() - age)
    history.note("note", text)
    history.write()
    (file := FOLDER / f"cmkms-{file_id.hex()}").write_bytes(struct.pack(">Q", 7))
    with closing(open_marker(home, "a", file_id)) as marker:
        file.unlink()
        assert marker.found.vouches(7, SYSTEM_CLOCKS.monotonic()) is expected
