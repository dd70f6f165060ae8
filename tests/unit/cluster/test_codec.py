"""Validation of Raft messages. tests/unit/cluster/peers/test_codec.py checks their wire format."""

import pytest

from cmkms.cluster.codec import (
    MAX_INDEX,
    Acknowledge,
    AppendEntries,
    InstallView,
    LogEntry,
    decode,
    encode,
)
from cmkms.core.errors import PeerError
from tests.support.raft_messages import DELTA, MESSAGES, NO_OP


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_every_message_round_trips_and_rejects_wrong_length(message):
    data = encode(message)
    assert decode(data) == message
    for length in range(len(data)):
        with pytest.raises(PeerError):
            decode(data[:length])
    with pytest.raises(PeerError, match="1 unexpected trailing bytes"):
        decode(data + b"\x00")


@pytest.mark.parametrize("command", [b"", b"\x02x", b"\x03x", b"\x01x", b"\xff"])
def test_command_that_would_be_unpickled_is_rejected(command):
    """pysyncobj unpickles command types 2 (membership) and 3 (code version)."""
    with pytest.raises(PeerError, match="unsupported command type"):
        decode(encode(AppendEntries(5, 1.0, 1, 1, 0, (LogEntry(5, command),))))
    with pytest.raises(PeerError, match="unsupported command type"):
        decode(encode(InstallView(5, 1.0, 1, 1, LogEntry(4, command), NO_OP, b"")))


def test_log_starting_above_its_commit_index_is_rejected():
    """pysyncobj would step through every index up to the first entry."""
    with pytest.raises(PeerError, match="above the commit index"):
        decode(encode(InstallView(5, 1.0, 1, 2**40, NO_OP, DELTA, b"")))


def test_index_after_the_highest_valid_one_can_be_encoded():
    """A peer that installs such a log must not crash the replica that acknowledges it."""
    assert encode(Acknowledge(5, 1.0, MAX_INDEX + 2, reset=False, success=True))
