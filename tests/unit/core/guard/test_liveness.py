"""What this machine's memory says of a guard's file: it vouches for the next start, and for nothing else."""

import pytest

from cmkms.core.guard.liveness import LivenessMarker
from tests.support.guard_records import NONCE


def vouches(folder, sequence):
    note = LivenessMarker(NONCE, sequence, folder)
    note.close()
    return note.vouches


@pytest.mark.parametrize(("found", "expected"), [(7, True), (8, True), (6, False), (9, False)])
def test_the_note_confirms_an_unchanged_file(tmp_path, found, expected):
    """Killed between the two writes, the file is one further."""
    note = LivenessMarker(NONCE, 7, tmp_path)
    assert not note.vouches
    note.write(7)
    note.close()
    assert vouches(tmp_path, found) is expected


def test_the_note_confirms_nothing_after_a_doubt(tmp_path):
    note = LivenessMarker(NONCE, 7, tmp_path)
    note.write(7)
    note.clear()
    note.close()
    assert not vouches(tmp_path, 7)


def test_the_note_does_not_confirm_a_copy(tmp_path):
    note = LivenessMarker(NONCE, 7, tmp_path)
    note.write(7)
    assert not LivenessMarker(NONCE, 7, tmp_path).vouches
