"""A sample of every Raft message."""

from cmkms.cluster.codec import (
    Acknowledge,
    AnswerPreVote,
    AppendEntries,
    GrantVote,
    InstallView,
    LogEnd,
    LogEntry,
    NewerTerm,
    RequestPreVote,
    RequestVote,
    ShareView,
    TimeoutNow,
)

NO_OP = LogEntry(4, b"\x01")

DELTA = LogEntry(4, b"\x00delta")

MESSAGES = (
    RequestVote(5, LogEnd(4, 17), transfer=True),
    GrantVote(5),
    AppendEntries(5, 123.5, 16, 17, 4, (NO_OP, DELTA, LogEntry(5, b"\x00"))),
    AppendEntries(5, 123.5, 16, 17, 4, ()),
    InstallView(5, 123.5, 17, 16, NO_OP, DELTA, b"view"),
    Acknowledge(5, 123.5, 18, reset=False, success=True),
    TimeoutNow(5),
    RequestPreVote(6, LogEnd(4, 17), "node-0"),
    AnswerPreVote(6, granted=True, own_term=5),
    NewerTerm(7),
    ShareView(b"view"),
)
