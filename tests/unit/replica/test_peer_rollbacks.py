"""Rollback detection: a peer's guard that reports a lower sequence number may have forgotten accepted votes."""

from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.messages import Hello
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.replica.peers.rollback_detector import (
    CROSSED_SECONDS,
    MAX_TRACKED_FILES,
    Rollback,
    RollbackDetector,
    SeenWatermark,
)
from tests.support.guard_records import CHAIN, hrs

FILE_ID = b"n" * 16
FIRST = RosterId(1, bytes(32))


def at(height, round_=0, step=3, *, roster_id=FIRST):
    return SeenWatermark(roster_id, hrs(height, round_, step))


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
def watch(clock):
    watch = RollbackDetector(lambda: clock.now)
    assert watch.check("node-1", CHAIN, FILE_ID, 7, at(height=5, round_=0, step=3)) is None
    return watch


def test_invented_guard_files_cannot_exhaust_memory(watch):
    for number in range(1000):
        file_id = number.to_bytes(16)
        watch.check("node-2", CHAIN, file_id, 2)
        watch.check("node-2", CHAIN, file_id, 1)
    assert len(watch.rollbacks_of("node-2")) == len(watch._last_seen) - 1 == MAX_TRACKED_FILES
    assert not watch.trusts("node-2", CHAIN, file_id)
    assert watch.check("node-1", CHAIN, FILE_ID, 6) == Rollback(FILE_ID, seen=7, reported=6)


@pytest.mark.parametrize(("sequence", "kept"), [(6, False), (7, True), (8, True)])
def test_delayed_hello_is_not_a_rollback(watch, sequence, kept):
    """A hello can arrive after newer reports, and mistaking it for a rollback would disable a healthy guard."""
    claim = GuardStatus(CHAIN, bytes(32), GuardPhase.ARMED, FIRST, FILE_ID, sequence, hrs(5, 0, 3), UNKNOWN)
    other = GuardStatus("another-1", bytes(32), GuardPhase.ARMED, FIRST, FILE_ID, 1, hrs(1, 0, 3), UNKNOWN)
    hello = Hello(1, 1, "0", "node-1", bytes(16), 400, (), (claim, other))
    assert watch.accept_hello(hello).guards == ((claim, other) if kept else (other,))
    assert watch.trusts("node-1", CHAIN, FILE_ID)


def connect(watch, sequence, boot=bytes(16)):
    claim = GuardStatus(CHAIN, bytes(32), GuardPhase.ARMED, FIRST, FILE_ID, sequence, hrs(5, 0, 3), UNKNOWN)
    watch.accept_hello(Hello(1, 1, "0", "node-1", boot, 400, (), (claim,)))
    return watch.check("node-1", CHAIN, FILE_ID, sequence)


def test_old_reports_on_a_crossed_connection_are_not_a_rollback(watch, clock):
    assert [connect(watch, 7), connect(watch, 6)] == [None, None]
    assert not watch.trusts("node-1", CHAIN, FILE_ID)
    clock.now = 2 * CROSSED_SECONDS
    assert connect(watch, 7) is None
    assert watch.trusts("node-1", CHAIN, FILE_ID)


def test_process_restored_with_its_memory_is_a_rollback_even_after_it_has_caught_up(watch, clock):
    assert [connect(watch, 7), connect(watch, 6)] == [None, None]
    clock.now = CROSSED_SECONDS
    assert watch.check("node-1", CHAIN, FILE_ID, 9) == Rollback(FILE_ID, seen=7, reported=6)


def test_lower_sequence_from_a_new_process_is_a_rollback_immediately(watch):
    assert [connect(watch, 7), connect(watch, 6, boot=b"b" * 16)] == [None, Rollback(FILE_ID, seen=7, reported=6)]
