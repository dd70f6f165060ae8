"""The liveness marker, kept in the host's memory, which vouches for an unchanged guard file at the next start."""

import pytest

from cmkms.core.guard.liveness_marker import LivenessMarker
from tests.support.guard_records import NONCE


def vouches(folder, sequence):
    note = LivenessMarker(NONCE, sequence, folder)
    note.close()
    return note.vouches


@pytest.mark.parametrize(("found", "expected"), [(7, True), (8, True), (6, False), (9, False)])
def test_marker_vouches_for_unchanged_file(tmp_path, found, expected):
    """If the process is killed between the two writes, the file is one sequence number ahead."""
    note = LivenessMarker(NONCE, 7, tmp_path)
    assert not note.vouches
    note.write(7)
    note.close()
    assert vouches(tmp_path, found) is expected


def test_cleared_marker_vouches_for_nothing(tmp_path):
    note = LivenessMarker(NONCE, 7, tmp_path)
    note.write(7)
    note.clear()
    note.close()
    assert not vouches(tmp_path, 7)


def test_marker_in_use_does_not_vouch_for_a_copy(tmp_path):
    note = LivenessMarker(NONCE, 7, tmp_path)
    note.write(7)
    assert not LivenessMarker(NONCE, 7, tmp_path).vouches
