"""Duplicate process detection: telling a copied home from a dead process's messages that are still in flight."""

import pytest

from cmkms.cluster.peers.messages import DisableGuard
from tests.unit.replica.isolated_replica import IsolatedReplica

BOOT = b"t" * 16


@pytest.fixture
def lone():
    lone = IsolatedReplica()
    lone.meet("node-1")
    return lone


def disabled_at(lone):
    """Return the times at which a `DisableGuard` was sent to node-1."""
    assert all(to == "node-1" for _, to, _ in lone.of_kind(DisableGuard))
    return [at for at, _, _ in lone.of_kind(DisableGuard)]


def test_one_message_from_an_earlier_process_is_not_a_duplicate(lone):
    lone.handlers.twin("node-1", BOOT)
    lone.clock.advance(600)
    assert disabled_at(lone) == []


def test_running_duplicate_is_reported_once_a_minute(lone):
    for _ in range(1300):
        lone.handlers.twin("node-1", BOOT)
        lone.clock.advance(0.1)
    assert disabled_at(lone) == pytest.approx([1.0, 61.0, 121.0], abs=0.25)
    assert {message for _, _, message in lone.of_kind(DisableGuard)} == {DisableGuard("", BOOT, 0)}
    assert sum("two running processes" in event for event in lone.log) == 3
