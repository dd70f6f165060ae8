"""The wire format of Raft messages for leader election and the replicated view: a closed, strictly decoded set.

pysyncobj's other messages (forwarded commands, pickled chunks, membership and code version changes) have no encoding
here, so no peer can send them. Unlike in pysyncobj, acknowledgments carry the term and send time of the message
that they acknowledge.
"""

from itertools import pairwise
from typing import Annotated, Final

from msgspec import Struct

from cmkms.cluster.replicated_state import MAX_DELTA_BYTES, MAX_VIEW_BYTES
from cmkms.common.binary import (
    FLAG,
    MAX_NUMBER,
    NUMBER,
    Fixed,
    Many,
    OneOf,
    PeerProtocolError,
    Record,
    Sized,
    name,
    within,
)

MAX_MESSAGE_BYTES: Final = 256 * 1024
"""Upper bound on an encoded message. The largest is a full view plus two log entries."""

MAX_ENTRIES: Final = 1024
"""Upper bound on the log entries in one message. The rest are sent after the acknowledgment."""

MAX_INDEX: Final = 2**62
"""Upper bound on a log index, which leaves room to encode all the indices that follow it."""

MAX_COMMAND_BYTES: Final = MAX_DELTA_BYTES + 1
"""The size of pysyncobj's one-byte command type plus one delta of the view."""

_VERSION: Final = b"\x01"
_MAX_NAME: Final = 64

REGULAR: Final = b"\x00"
"""pysyncobj's command type for a change to the view."""
_NO_OP: Final = b"\x01"
"""The only other command type that we allow. Types 2 (membership) and 3 (code version) would be unpickled."""


def _check_command(command: bytes) -> bytes:
    if command != _NO_OP and command[:1] != REGULAR:
        raise ValueError("unsupported command type")
    return command


Number = Annotated[int, NUMBER]
Flag = Annotated[bool, FLAG]
Index = Annotated[int, Fixed("Q", NUMBER.to_wire, within("Q", 1, MAX_INDEX).from_wire)]
"""A log index, bounded so that its successor can also be encoded."""
Seconds = Annotated[float, Fixed("d", from_wire=within("d", 0, MAX_NUMBER).from_wire)]
ViewBytes = Annotated[bytes, Sized[bytes]("I", MAX_VIEW_BYTES)]


class LogEnd(Struct, frozen=True):
    """The last entry in a member's log. The wire format requires it, but no election depends on it."""

    term: Number
    index: Number


class LogEntry(Struct, frozen=True):
    """A log entry. Its index is implied by its position."""

    term: Number
    command: Annotated[bytes, Sized("I", MAX_COMMAND_BYTES, decode=_check_command)]


END: Final = Record(LogEnd)
ENTRY: Final = Record(LogEntry)


class TermMessage(Struct, frozen=True):
    """Base class for messages that carry a Raft term."""

    term: Number


class RequestVote(TermMessage, frozen=True):
    """A candidate's request for a vote. `transfer` is set if the leader asked it to campaign."""

    end: Annotated[LogEnd, END]
    transfer: Flag


class GrantVote(TermMessage, frozen=True):
    """A vote for the receiver in `term`."""


class AppendEntries(TermMessage, frozen=True):
    """The leader's entries after (`previous_index`, `previous_term`), or a heartbeat if there are none.

    `sent` is the send time in seconds on the leader's clock.
    """

    sent: Seconds
    commit_index: Number
    previous_index: Index
    previous_term: Number
    entries: Annotated[tuple[LogEntry, ...], Many("Q", MAX_ENTRIES, ENTRY)]


class InstallView(TermMessage, frozen=True):
    """A snapshot of the leader's view. The receiver restarts its log with `first`, at `first_index`, and `second`."""

    sent: Seconds
    commit_index: Number
    first_index: Index
    first: Annotated[LogEntry, ENTRY]
    second: Annotated[LogEntry, ENTRY]
    view: ViewBytes


class Acknowledge(TermMessage, frozen=True):
    """A follower's response to the `AppendEntries` or `InstallView` that was sent at time `sent`."""

    sent: Seconds
    next_index: Index
    reset: Flag
    success: Flag


class TimeoutNow(TermMessage, frozen=True):
    """A leadership transfer from the leader to the receiver."""


class RequestPreVote(TermMessage, frozen=True):
    """A pre-vote request, which asks whether the receiver would vote for the sender in `term`.

    `refused` names a member whose port the sender found closed, or is empty.
    """

    end: Annotated[LogEnd, END]
    refused: Annotated[str, name(_MAX_NAME, "I")]


class AnswerPreVote(TermMessage, frozen=True):
    """The response to a pre-vote request. `own_term` is the responder's current term."""

    granted: Flag
    own_term: Number


class NewerTerm(TermMessage, frozen=True):
    """Tells a stale leader that there is a newer term."""


class ShareView(Struct, frozen=True):
    """All or part of the sender's view, sent outside the log."""

    view: ViewBytes


Message = TermMessage | ShareView


def _check_terms(*terms: int) -> None:
    """Check that terms never decrease along a log or exceed the leader's term."""
    if any(later < earlier for earlier, later in pairwise(terms)):
        raise ValueError("its terms are out of order")


def _check_append(message: AppendEntries) -> None:
    _check_terms(message.previous_term, *[entry.term for entry in message.entries], message.term)


def _check_install(message: InstallView) -> None:
    _check_terms(message.first.term, message.second.term, message.term)
    if message.first_index > message.commit_index:
        # pysyncobj would count up to this index one step at a time.
        raise ValueError(
            f"it starts at index {message.first_index}, which is above the commit index ({message.commit_index})"
        )


MESSAGES: Final = OneOf[Message](
    {
        1: Record(RequestVote),
        2: Record(GrantVote),
        3: Record(AppendEntries, _check_append),
        4: Record(InstallView, _check_install),
        5: Record(Acknowledge),
        6: Record(TimeoutNow),
        7: Record(RequestPreVote),
        8: Record(AnswerPreVote),
        9: Record(NewerTerm),
        10: Record(ShareView),
    }
)


def encode(message: Message) -> bytes:
    """Encode a message. Any exception indicates a bug."""
    data = _VERSION + MESSAGES.write(message)
    if len(data) > MAX_MESSAGE_BYTES:
        raise ValueError(f"the message is {len(data)} bytes long, but the limit is {MAX_MESSAGE_BYTES}")
    return data


def decode(data: bytes) -> Message:
    """Decode a message. Raises `PeerError` for anything that `encode` could not have produced."""
    if len(data) > MAX_MESSAGE_BYTES or data[:1] != _VERSION:
        raise PeerProtocolError(f"invalid election message: {len(data)} bytes, version {data[:1].hex() or 'none'}")
    return MESSAGES.unpack(data, "an election message", len(_VERSION))
