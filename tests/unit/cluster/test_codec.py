"""The messages of elections. tests/unit/cluster/peers/test_codec.py checks their bytes."""

import pytest

from cmkms.cluster.codec import (
    MAX_INDEX,
    Acknowledge,
    AppendEntries,
    Entry,
    InstallView,
    decode,
    encode,
)
from cmkms.core.errors import PeerError
from tests.support.raft_messages import DELTA, MESSAGES, NO_OP


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_each_message_survives_a_round_trip_and_no_other_length_is_read(message):
    data = encode(message)
    assert decode(data) == message
    for length in range(len(data)):
        with pytest.raises(PeerError):
            decode(data[:length])
    with pytest.raises(PeerError, match="1 unexpected trailing bytes"):
        decode(data + b"\x00")


@pytest.mark.parametrize("command", [b"", b"\x02x", b"\x03x", b"\x01x", b"\xff"])
def test_a_command_that_would_be_unpickled_is_refused(command):
    """Kinds 2 (members) and 3 (code version) go through pickle in pysyncobj."""
    with pytest.raises(PeerError, match="unsupported command type"):
        decode(encode(AppendEntries(5, 1.0, 1, 1, 0, (Entry(5, command),))))
    with pytest.raises(PeerError, match="unsupported command type"):
        decode(encode(InstallView(5, 1.0, 1, 1, Entry(4, command), NO_OP, b"")))


def test_a_log_that_starts_above_its_commit_index_is_refused():
    """pysyncobj would count up to its first entry one by one."""
    with pytest.raises(PeerError, match="above the commit index"):
        decode(encode(InstallView(5, 1.0, 1, 2**40, NO_OP, DELTA, b"")))


def test_the_index_after_the_highest_valid_one_can_be_written():
    """A peer that installs such a log must not end the process that acknowledges it."""
    assert encode(Acknowledge(5, 1.0, MAX_INDEX + 2, reset=False, success=True))
