"""The liveness marker, kept in the host's memory, which vouches for an unchanged guard file at a prompt restart."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.liveness_marker import LivenessMarker, Mark, marker_path, state_digest
from cmkms.core.guard.roster_id import RosterId
from tests.support.guard_records import FILE_ID, hrs, prevote, record

RECORD = record(hrs(5, 0, 2), prevote(5), sequence=7)
MARK = Mark(state_digest(RECORD), 100.0)


def test_digest_matches_the_one_that_the_previous_release_left():
    assert state_digest(RECORD).hex() == "89db939579439dfd4893145abda5ef2b3381e58f18adbaea96ac5da728a13d57"


def found(folder):
    with closing(LivenessMarker(FILE_ID, folder)) as marker:
        return marker.found


@pytest.mark.parametrize("sequence", [7, 8, 20])
def test_marker_vouches_for_the_same_state_however_often_the_file_was_opened(sequence):
    assert MARK.vouches(replace(RECORD, sequence=sequence), 101.0)


@pytest.mark.parametrize(
    "change",
    [
        {"hrs": hrs(4, 0, 2), "sign_bytes": prevote(4)},
        {"sign_bytes": prevote(5, number=2)},
        {"roster_id": RosterId(2, bytes(32))},
        {"custody": Custody(1, Holder.EXPORTED)},
        {"is_unproven": True},
        {"armed": False},
    ],
    ids=lambda change: next(iter(change)),
)
def test_marker_does_not_vouch_for_another_state_with_the_same_sequence_number(change):
    assert not MARK.vouches(replace(RECORD, **change), 101.0)


@pytest.mark.parametrize(("now", "expected"), [(100.0, True), (160.0, True), (160.1, False), (99.9, False)])
def test_marker_vouches_only_for_a_minute(now, expected):
    assert MARK.vouches(RECORD, now) is expected


def test_marker_is_read_only_once(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(RECORD, 100.0)
    assert [found(tmp_path), found(tmp_path)] == [MARK, None]


def test_cleared_marker_vouches_for_nothing(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(RECORD, 100.0)
        marker.clear()
    assert found(tmp_path) is None


def test_marker_in_use_does_not_vouch_for_a_copy(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(RECORD, 100.0)
        assert found(tmp_path) is None


def test_deleted_marker_is_recreated_and_locked_by_a_later_write(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(RECORD, 99.0)
        marker_path(FILE_ID, tmp_path).unlink()
        marker.write(RECORD, 100.0)
        assert found(tmp_path) is None
    assert found(tmp_path) == MARK


def test_deleted_marker_is_not_recreated_without_a_write(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker.write(RECORD, 100.0)
        marker_path(FILE_ID, tmp_path).unlink()
    assert found(tmp_path) is None


def test_recreated_marker_can_be_cleared(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker_path(FILE_ID, tmp_path).unlink()
        marker.write(RECORD, 100.0)
        marker.clear()
    assert found(tmp_path) is None


def test_deleted_marker_is_not_taken_from_a_copy(tmp_path):
    with closing(LivenessMarker(FILE_ID, tmp_path)) as marker:
        marker_path(FILE_ID, tmp_path).unlink()
        with closing(LivenessMarker(FILE_ID, tmp_path)):
            marker.write(RECORD, 100.0)
    assert found(tmp_path) is None
