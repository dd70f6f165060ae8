"""Helpers that open guards on a real disk the way a replica does at startup."""

from contextlib import closing

from cmkms.core.guard.disk_operations import Disk
from cmkms.keys.state_file import parse_state, render_state
from cmkms.replica.home.guard_recovery import export_state
from tests.support.guard_homes import ACTIVATED, kind_of, open_alone, roster_in
from tests.support.guard_records import CHAIN, CLOCKS, KEY, precommit, request

DISK = Disk()
STORED = precommit(50)
OTHER = precommit(50, number=2)


def started(files, *, never_signed=False):
    """Open an active guard, first activating it if it belongs to a standalone replica."""
    guard = open_alone(files, DISK, never_signed=never_signed, clocks=CLOCKS)
    assert kind_of(guard) == ACTIVATED
    return guard


def ask(guard, sign_bytes):
    return guard.accept(request(sign_bytes, roster_in(guard)))


def accept(files, *requests, never_signed=False):
    """Open the guard, submit the requests, close it and return its verdicts."""
    with closing(started(files, never_signed=never_signed)) as guard:
        return [ask(guard, sign_bytes) for sign_bytes in requests]


def state_file(files, state):
    path = files.home.path / "given.json"
    path.write_bytes(render_state(state))
    return path


def exported(files):
    return parse_state(render_state(export_state(files, KEY)), "exported", CHAIN, files.verify)
