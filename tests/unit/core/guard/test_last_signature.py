"""Storing and loading the last issued signature, which is kept in a file next to the guard."""

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.guard_files import load_last_issued, store_last_issued
from cmkms.keys.state_file import SignState, render_state
from tests.support.guard_records import CHAIN, OTHER_KEY, make_guard_files, precommit, signed


def test_last_signature_round_trips(tmp_path):
    files = make_guard_files(tmp_path)
    files.path.parent.mkdir()
    store_last_issued(files, Disk(), signed(precommit(5)))
    assert load_last_issued(files) == signed(precommit(5))


@pytest.mark.parametrize(
    "content",
    [
        None,
        b"",
        b"{}",
        render_state(SignState(NEVER)),
        render_state(signed(precommit(5), OTHER_KEY)),
        render_state(signed(precommit(5, chain="other-1"))),
    ],
    ids=["absent", "empty", "no fields", "no bytes", "another key", "another chain"],
)
def test_invalid_file_is_treated_as_missing(tmp_path, content):
    files = make_guard_files(tmp_path)
    files.path.parent.mkdir()
    if content is not None:
        files.home.last_issued_file(CHAIN).write_bytes(content)
    assert load_last_issued(files) is None
