"""A guard's marker files: the activation marker, and the file that records that it is disabled."""

import json

import pytest
from msgspec.structs import replace

from cmkms.core.guard.activation_marker import (
    ExpectedGuard,
    ExpectedGuardError,
    read_expected_guard,
    render_expected_guard,
)
from cmkms.core.guard.disabled import DisabledState, read_disabled
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.roster_id import NO_ROSTER, Member, RosterId, next_roster
from cmkms.core.votes.hrs import NEVER
from tests.support.guard_records import CHAIN, FILE_ID, IDENTITY, KEY_HASH, record

MEMBER = Member("node-0", IDENTITY, FILE_ID)
ACTIVATED = next_roster(CHAIN, KEY_HASH, NO_ROSTER, (MEMBER,))
MARKER = ExpectedGuard(ACTIVATED, NO_ROSTER.hash, (MEMBER,))
RECORD = replace(record(NEVER), roster_id=ACTIVATED)

NASTY = [
    b'{"reason": "EIO", "since": NaN}',
    b"",
    b"{",
    b"[]",
    b"null",
    b"5",
    b"\xff",
    b"[" * 4000,
    b'{"format": 1}',
    b'{"format": 2}',
    b'{"reason": 1, "since": ' + b"9" * 400 + b"}",
    b'{"reason": 1, "since": {}}',
    b"1" * 4000,
]


class TestActivationMarker:
    def test_marker_round_trips(self, tmp_path):
        path = tmp_path / "marker.json"
        path.write_bytes(render_expected_guard(MARKER, CHAIN))
        assert read_expected_guard(path) == MARKER
        assert json.loads(path.read_bytes())["chain_id"] == CHAIN

    def test_marker_matches_its_guard(self):
        assert MARKER.mismatch(RECORD) is None
        assert MARKER.member("node-0") == MEMBER
        assert MARKER.member("node-1") is None

    @pytest.mark.parametrize(
        ("other", "why"),
        [
            (replace(RECORD, file_id=bytes(16)), "not the one that was activated"),
            (replace(RECORD, roster_id=RosterId(2, ACTIVATED.hash)), "to membership version 2"),
            (replace(RECORD, roster_id=RosterId(1, bytes(32))), "to membership version 1:00000000"),
            (replace(RECORD, key_id="other-1"), "its hash"),
            (replace(RECORD, key_hash=bytes(32)), "its hash"),
        ],
        ids=["file_id", "number", "hash", "chain", "key"],
    )
    def test_marker_matches_no_other_guard(self, other, why):
        assert why in str(MARKER.mismatch(other))

    @pytest.mark.parametrize("data", NASTY)
    def test_unreadable_marker_is_an_error(self, tmp_path, data):
        path = tmp_path / "marker.json"
        path.write_bytes(data)
        with pytest.raises(ExpectedGuardError, match=r"marker\.json"):
            read_expected_guard(path)


class TestDisabledMarker:
    def test_guard_stays_disabled_after_restart(self, tmp_path):
        path = tmp_path / "fuse.json"
        assert DisabledState(Disk(), path).disable("the disk failed", 12.5)
        found = DisabledState(Disk(), path).disabled
        assert found is not None
        assert (found.reason, found.since) == ("the disk failed", 12.5)

    @pytest.mark.parametrize("data", NASTY)
    def test_unreadable_file_disables_the_guard(self, tmp_path, data):
        path = tmp_path / "fuse.json"
        path.write_bytes(data)
        assert read_disabled(path) is not None
