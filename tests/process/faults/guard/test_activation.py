"""Guard activation at startup, for every combination of state file, activation marker and guard file."""

from contextlib import closing
from enum import Enum
from itertools import product

import pytest

from cmkms.core.guard.activation_marker import (
    ExpectedGuard,
    ExpectedGuardError,
    GuardRefusedError,
    read_expected_guard,
    render_expected_guard,
)
from cmkms.core.guard.decide import Accepted, Blocked, Conflict, Refused, Regression
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER, Member, next_roster
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.guard_files import load_last_issued, store_last_issued
from cmkms.keys.state_file import SignState, StateFileError
from tests.process.faults.guard.homes import DISK, OTHER, STORED, accept, ask, started
from tests.support.guard_homes import ACTIVATED, UNBORN, kind_of, open_alone, open_offline
from tests.support.guard_records import (
    CHAIN,
    CLOCKS,
    FILE_ID,
    IDENTITY,
    KEY_HASH,
    NOW,
    hrs,
    make_guard_files,
    precommit,
    put_state,
    signed,
)


class State(Enum):
    ABSENT = "no state file"
    ZERO = "height 0"
    EMPTY = "an empty file"
    NO_BYTES = "at the guard, without sign-bytes"
    EQUAL = "at the guard, with its bytes"
    OTHER_BYTES = "at the guard, with other bytes"
    BELOW = "below the guard"
    ABOVE = "above the guard"


class MarkerFile(Enum):
    ABSENT = "no marker"
    OURS = "the guard's marker"
    ANOTHERS = "another guard's marker"
    ROTTEN = "a marker that cannot be read"


class GuardState(Enum):
    ABSENT = "no guard"
    UNARMED = "an unarmed guard"
    ARMED = "an armed guard"
    ROTTEN = "a rotten guard"


class Outcome(Enum):
    ARMED = "armed"
    UNBORN = "unborn"
    DISABLED = "fused"
    REFUSED = "refused"


STATES = {
    State.ZERO: SignState(NEVER),
    State.NO_BYTES: SignState(hrs(50, 0, 3)),
    State.EQUAL: signed(STORED),
    State.OTHER_BYTES: signed(OTHER),
    State.BELOW: signed(precommit(49)),
    State.ABOVE: signed(precommit(51)),
}


KNOW_MORE = {State.ABOVE, State.NO_BYTES, State.OTHER_BYTES}
"""State files with a signature that the guard may not have recorded."""


def member(file_id=FILE_ID):
    return Member("node-0", IDENTITY, file_id)


def first_roster(file_id=FILE_ID):
    return next_roster(CHAIN, KEY_HASH, NO_ROSTER, (member(file_id),))


def write_marker(files, file_id=FILE_ID):
    path = files.home.activation_marker(CHAIN)
    path.parent.mkdir(mode=0o700, exist_ok=True)
    marker = ExpectedGuard(first_roster(file_id), NO_ROSTER.hash, (member(file_id),))
    path.write_bytes(render_expected_guard(marker, CHAIN))


def write_guard(files, *, armed):
    files.path.parent.mkdir(mode=0o700, exist_ok=True)
    record = GuardRecord(CHAIN, "node-0", KEY_HASH, FILE_ID, first_roster(), 7, armed, hrs(50, 0, 3), STORED, NOW)
    GuardFile.create(DISK, files.path, record)


def lay_out(files, state, marker, guard):
    if state is State.EMPTY:
        files.state_file.write_bytes(b"")
    elif state is not State.ABSENT:
        put_state(files, STATES[state])
    if marker is MarkerFile.OURS:
        write_marker(files)
    elif marker is MarkerFile.ANOTHERS:
        write_marker(files, b"another's nonce!")
    elif marker is MarkerFile.ROTTEN:
        write_marker(files)
        files.home.activation_marker(CHAIN).write_bytes(b"{")
    if guard is not GuardState.ABSENT:
        write_guard(files, armed=guard is not GuardState.UNARMED)
    if guard is GuardState.ROTTEN:
        files.path.write_bytes(bytes(16384))


def expected(state, *, marker, guard):
    """Return the outcome that the design specifies, derived independently of the implementation."""
    if marker is MarkerFile.ROTTEN:
        return Outcome.REFUSED  # cannot tell which guard was activated
    if guard is GuardState.ROTTEN:
        return Outcome.DISABLED
    if guard is GuardState.ABSENT and marker is not MarkerFile.ABSENT:
        return Outcome.REFUSED  # the guard was lost
    if marker is MarkerFile.ANOTHERS:
        return Outcome.REFUSED  # the guard was copied or restored
    if guard is not GuardState.ARMED and marker is MarkerFile.ABSENT:
        return Outcome.UNBORN  # activation is up to the operator
    if state is State.EMPTY:
        return Outcome.REFUSED
    if guard is GuardState.ARMED and state in {State.NO_BYTES, State.OTHER_BYTES}:
        return Outcome.REFUSED  # unclear what was signed at the guard's HRS
    return Outcome.ARMED


def start(files):
    """Return the outcome of starting up, and the verdict on a conflicting vote at 50/0/3."""
    try:
        opened = open_offline(files, DISK, clocks=CLOCKS)
    except GuardRefusedError, StateFileError, ExpectedGuardError:
        return Outcome.REFUSED, None
    with closing(opened):
        if kind_of(opened) == UNBORN:
            return Outcome.UNBORN, None
        assert kind_of(opened) == ACTIVATED
        answer = ask(opened, OTHER)
        return Outcome.DISABLED if opened.disabled_state.disabled else Outcome.ARMED, answer


@pytest.mark.parametrize(("state", "marker", "guard"), [*product(State, MarkerFile, GuardState)])
def test_startup_outcome_for_every_home_state(tmp_path, state, marker, guard):
    files = make_guard_files(tmp_path)
    lay_out(files, state, marker, guard)
    outcome, answer = start(files)
    assert outcome is expected(state, marker=marker, guard=guard)
    if guard is GuardState.ARMED and outcome is Outcome.ARMED and state is not State.ABOVE:
        assert answer == Conflict(STORED)
    if outcome is Outcome.ARMED and guard is not GuardState.ABSENT and state in KNOW_MORE:
        assert isinstance(answer, Regression if state is State.ABOVE else Blocked)
    if outcome is Outcome.DISABLED:
        assert isinstance(answer, Refused)
    if outcome in {Outcome.ARMED, Outcome.REFUSED}:
        assert start(files)[0] is outcome


@pytest.fixture
def files(tmp_path):
    return make_guard_files(tmp_path)


class TestActivationFromStateFile:
    def test_only_the_identical_last_vote_is_accepted_again(self, files):
        put_state(files, signed(STORED))
        assert accept(files, OTHER, STORED) == [Conflict(STORED), Accepted(advances=False)]

    def test_hrs_without_sign_bytes_is_blocked(self, files):
        put_state(files, SignState(hrs(50, 0, 3)))
        assert accept(files, STORED) == [Blocked(hrs(50, 0, 3))]

    def test_state_file_at_height_zero_has_no_effect(self, files):
        put_state(files, SignState(NEVER))
        with pytest.raises(AssertionError, match="NotActivated"):
            started(files)
        assert started(files, never_signed=True).record.hrs == NEVER


class TestAfterActivation:
    def test_missing_activation_marker_is_recreated(self, files):
        started(files, never_signed=True).close()
        files.home.activation_marker(CHAIN).unlink()
        started(files).close()
        assert read_expected_guard(files.home.activation_marker(CHAIN)) is not None

    def test_newer_state_file_raises_the_watermark(self, files):
        started(files, never_signed=True).close()
        put_state(files, signed(STORED))
        notes = []
        opened = open_alone(files, DISK, tell=notes.append)
        assert any("another signer has signed with this key" in note for note in notes)
        assert ask(opened, OTHER) == Conflict(STORED)
        assert load_last_issued(files) == signed(STORED, roster_number=1)

    def test_restored_guard_is_refused_if_a_later_signature_was_issued(self, files):
        opened = started(files, never_signed=True)
        copy = files.path.read_bytes()
        ask(opened, STORED)
        opened.close()
        store_last_issued(files, DISK, signed(STORED))
        files.path.write_bytes(copy)
        with pytest.raises(GuardRefusedError, match=r"signature at 50/0/3.*guard replace .*--above HEIGHT"):
            open_offline(files, DISK)
