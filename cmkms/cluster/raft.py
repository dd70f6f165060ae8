"""The Raft adapter around pysyncobj, which tallies votes, sends heartbeats and replicates changes to the view.

This is the only module that uses pysyncobj's private names; docs/design/adr/0009 explains why the library's known
defects are harmless here. As wrapped, it uses no threads, sockets or files, pickles nothing and makes no decisions
based on its own clock. Calls are not re-entrant, and any exception terminates the process.
"""

import logging
import zlib
from collections.abc import Callable, Collection
from typing import Any, Final

from pysyncobj import _RAFT_STATE, SyncObj, SyncObjConf
from pysyncobj.journal import Journal
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from cmkms.cluster.codec import (
    MAX_ENTRIES,
    REGULAR,
    Acknowledge,
    AppendEntries,
    GrantVote,
    InstallView,
    LogEnd,
    LogEntry,
    Message,
    RequestVote,
)
from cmkms.cluster.replicated_state import LocalView
from cmkms.cluster.terms import TermStore, TermVote
from cmkms.core.errors import BrokenInvariantError

_COMPACT_BEYOND: Final = 256
"""The log length that triggers compaction: 25 s of changes at ten per second, or a few hundred KB at most."""

_MAX_WAITING: Final = 1024
"""Upper bound on the entries awaiting a majority. Beyond it, nothing more is proposed."""

_MAX_FOLLOWED: Final = 2 * _MAX_WAITING
"""Upper bound on a follower's log: uncommitted entries, entries awaiting compaction and one more message."""

_NEVER: Final = 1e9
"""A timeout in seconds (about 30 years) that effectively disables one of pysyncobj's timers."""

_AT_EACH_TICK: Final = 1e-9
"""A heartbeat period short enough that every call to `tick` sends one."""

# Silence pysyncobj's logger: its messages assume a trusted log, and errors reach us as exceptions anyway.
logging.getLogger("pysyncobj").addHandler(logging.NullHandler())
logging.getLogger("pysyncobj").propagate = False


class _Member(Node):
    """A pysyncobj `Node` whose hash is the same in every process, which keeps simulations deterministic."""

    def __hash__(self) -> int:
        return zlib.crc32(self.id.encode())


class _Transport(Transport):
    def __init__(self, send: Callable[[Node, dict[str, Any]], bool]) -> None:
        super().__init__(None, None, ())
        self._send_for_library = send

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        return self._send_for_library(node, message)


class Raft(SyncObj):
    """One member's Raft state machine, driven entirely by its caller.

    `send(member, message)` sends a message. `on_leadership(leads)` is called from within a method when leadership is
    won or lost. `apply(delta)` merges a committed change and must not raise on any input.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one argument per collaborator
        self,
        me: str,
        members: tuple[str, ...],
        clock: Callable[[], float],
        terms: TermStore,
        view: LocalView,
        apply: Callable[[bytes], None],
        send: Callable[[str, Message], bool],
        on_leadership: Callable[[bool], None],
    ) -> None:
        self._clock = clock
        self._terms = terms
        self._view = view
        self._apply = apply
        self._send_message = send
        self._on_leadership = on_leadership
        self._members: dict[str, Node] = {member: _Member(member) for member in members}
        self._me = self._members[me]
        self._message_to_acknowledge: AppendEntries | None = None
        self._is_transfer_campaign = False
        self._counted_voters: set[str] = set()
        others = [node for node in self._members.values() if node is not self._me]
        super().__init__(
            self._me, others, conf=_settings(self._on_state_changed), transport=_Transport(self._send_for_library)
        )
        self._SyncObj__serializer = self  # pysyncobj then gets its snapshots from `getTransmissionData` below.
        self._stored_term_vote = terms.load()
        self._SyncObj__setCurrentTerm(self._stored_term_vote.term, self._stored_term_vote.voted_for)

    @property
    def term(self) -> int:
        """The latest known term."""
        return self.raftCurrentTerm

    @property
    def leads(self) -> bool:
        """Whether this member won the current term. To act as the leader, it also needs a lease."""
        return self._isLeader()

    @property
    def leader(self) -> str | None:
        """The leader of the current term, or None."""
        node = self._getLeader()
        return None if node is None else node.id

    @property
    def log_end(self) -> LogEnd:
        """The last entry in the log."""
        _, index, term = self._log[-1]
        return LogEnd(term, index)

    @property
    def has_room(self) -> bool:
        """Whether more changes can be proposed."""
        return len(self._log) < _MAX_WAITING

    def has_room_for(self, message: AppendEntries) -> bool:
        """Return True if the log has room for these entries. A correct leader never exceeds the limit."""
        # The new entries replace any that follow `previous_index`, so those do not count.
        kept_entries = min(message.previous_index, self.log_end.index) - self._first_index
        return kept_entries + len(message.entries) < _MAX_FOLLOWED

    def tick(self) -> None:
        """Run the periodic work: heartbeats, commits and log compaction."""
        self.doTick()
        self._store_vote()

    def connect(self, member: str) -> None:
        self._SyncObj__onNodeConnected(self._members[member])

    def disconnect(self, member: str) -> None:
        self._SyncObj__onNodeDisconnected(self._members[member])

    def set_voters(self, members: Collection[str]) -> None:
        """Replace the set of voters, which includes this member. New voters start out disconnected."""
        for member in members:
            self._members.setdefault(member, _Member(member))
        other_voters = {node for member, node in self._members.items() if member in members and node is not self._me}
        # Give each new voter the initial replication state that a leader keeps for a follower.
        for node in other_voters - self._SyncObj__otherNodes:
            self._SyncObj__raftNextIndex[node] = self.log_end.index + 1
            self._SyncObj__raftMatchIndex[node] = 0
            self._SyncObj__lastResponseTime[node] = 0.0
        self._SyncObj__connectedNodes &= other_voters
        self._SyncObj__otherNodes = other_voters

    def propose(self, delta: bytes) -> None:
        """Append a change to the leader's log. It is sent with the next heartbeat."""
        self._log.add(REGULAR + delta, self.log_end.index + 1, self.term)

    # -------------------------------------------------------------------------------------------------------- elections

    def campaign(self, *, transfer: bool = False) -> None:
        """Become a candidate for the next term. Set `transfer` if the leader asked for this."""
        self._counted_voters.clear()
        self._is_transfer_campaign = transfer
        self._SyncObj__raftElectionDeadline = 0.0  # An expired deadline makes the tick start an election.
        self.tick()

    def vote(self, candidate: str, request: RequestVote) -> bool:
        """Handle a vote request, granting one vote per term, and return True if this candidate has our vote.

        Standard Raft rejects a candidate with a shorter log. Our log is not the source of truth, so we treat every log
        as up to date.
        """
        # Claim that the candidate's log ends where ours does, so that pysyncobj's comparison always passes.
        own_log_end = {"last_log_index": self.log_end.index, "last_log_term": self.log_end.term}
        self._deliver(candidate, {"type": "request_vote", "term": request.term, **own_log_end})
        return self._term_vote == TermVote(request.term, candidate)

    def count_vote(self, member: str, vote: GrantVote) -> None:
        """Count a vote for the current term, at most once per member (audit finding S12)."""
        if vote.term == self.term and member not in self._counted_voters:
            self._counted_voters.add(member)
            self._deliver(member, {"type": "response_vote", "term": vote.term})

    def step_down(self, term: int) -> None:
        """Become a follower in a newer term, without having voted in it."""
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__raftLeader = None
        self._SyncObj__setState(_RAFT_STATE.FOLLOWER)
        self._store_vote()

    # -------------------------------------------------------------------------------------------------------------- log

    def follow(self, leader: str, message: AppendEntries | InstallView) -> None:
        """Handle and acknowledge entries or a view from the leader of the current or a newer term."""
        if isinstance(message, InstallView):
            message = self._install(message)
        elif self._is_plain_heartbeat(leader, message):
            self._send_message(
                leader, Acknowledge(message.term, message.sent, self.log_end.index + 1, reset=False, success=True)
            )
            return
        # pysyncobj drops all entries after `previous_index`, even if it has applied them (audit finding S4). Move its
        # last applied index back, so that their replacements get applied. Applying a change twice is harmless.
        last_kept_index = max(message.previous_index, self._first_index)
        self._SyncObj__raftLastApplied = min(self.raftLastApplied, last_kept_index)
        indexed_entries = enumerate(message.entries, message.previous_index + 1)
        self._message_to_acknowledge = message
        self._deliver(
            leader,
            {
                "type": "append_entries",
                "term": message.term,
                "commit_index": message.commit_index,
                "prevLogIdx": message.previous_index,
                "prevLogTerm": message.previous_term,
                "entries": [(entry.command, index, entry.term) for index, entry in indexed_entries],
            },
        )

    def _is_plain_heartbeat(self, leader: str, message: AppendEntries) -> bool:
        """Return True for a heartbeat that changes nothing and only needs to be acknowledged."""
        return (
            not message.entries
            and (message.previous_term, message.previous_index) == (self.log_end.term, self.log_end.index)
            and (message.term, message.commit_index) == (self.term, self.raftCommitIndex)
            and self.leader == leader
        )

    def acknowledged(self, member: str, message: Acknowledge) -> None:
        """Handle an acknowledgment, ignoring any from another term (audit finding S11)."""
        if message.term != self.term or not self.leads:
            return
        acknowledges_unknown_entries = message.next_index > self.log_end.index + 1
        if message.success and acknowledges_unknown_entries:
            return
        # `reset` means that the follower's log does not match ours, as after a restart. Rewinding it to our first entry
        # makes pysyncobj send it the full view.
        next_index = self._first_index if message.reset else message.next_index
        fields = {"next_node_idx": next_index, "reset": message.reset, "success": message.success}
        self._deliver(member, {"type": "next_node_idx", **fields})

    def _install(self, message: InstallView) -> AppendEntries:
        """Merge a view snapshot and restart the log. Return the heartbeat that continues from it."""
        self._view.merge(message.view)
        second_index = message.first_index + 1
        self._log.clear()
        self._log.add(message.first.command, message.first_index, message.first.term)
        self._log.add(message.second.command, second_index, message.second.term)
        self._SyncObj__raftLastApplied = second_index
        return AppendEntries(
            message.term,
            message.sent,
            message.commit_index,
            previous_index=second_index,
            previous_term=message.second.term,
            entries=(),
        )

    # -------------------------------------------------------------------------------------------------------- pysyncobj

    @property
    def _log(self) -> Journal:
        return self._SyncObj__raftLog

    @property
    def _first_index(self) -> int:
        return self._log[0][1]

    @property
    def _term_vote(self) -> TermVote:
        return TermVote(self.term, self._SyncObj__votedForNodeId)

    def _store_vote(self) -> None:
        """Persist the term and vote if they changed. This must happen before anything is sent."""
        if self._term_vote != self._stored_term_vote:
            self._stored_term_vote = self._term_vote
            self._terms.store(self._stored_term_vote)

    def _deliver(self, member: str, message: dict[str, Any]) -> None:
        self._SyncObj__onMessageReceived(self._members[member], message)
        self._store_vote()

    def _send_for_library(self, node: Node, message: dict[str, Any]) -> bool:
        """Send a message on behalf of pysyncobj. Only the messages defined in `codec.py` can be encoded."""
        self._store_vote()
        return self._send_message(node.id, self._translate(message))

    def _translate(self, message: dict[str, Any]) -> Message:
        """Convert a message that pysyncobj wants to send into its equivalent in `codec.py`."""
        match message:
            case {"type": "append_entries", "term": term, "serialized": (view, _, _)}:
                # This is a snapshot. pysyncobj's log entries are tuples of (command, index, term).
                first, second = (LogEntry(entry_term, command) for command, _, entry_term in self._log[:2])
                return InstallView(term, self._clock(), message["commit_index"], self._first_index, first, second, view)
            case {"type": "append_entries", "term": term, "prevLogIdx": int(previous_index), "entries": entries}:
                # Entries beyond the limit are sent later, because the follower acknowledges only those it received.
                included = tuple(LogEntry(entry_term, command) for command, _, entry_term in entries[:MAX_ENTRIES])
                commit_index = message["commit_index"]
                previous_term = message["prevLogTerm"]
                return AppendEntries(term, self._clock(), commit_index, previous_index, previous_term, included)
            case {"type": "next_node_idx", "next_node_idx": index, "reset": reset, "success": success}:
                if self._message_to_acknowledge is None:
                    raise BrokenInvariantError("pysyncobj acknowledged a message that was never sent")
                return Acknowledge(
                    self._message_to_acknowledge.term, self._message_to_acknowledge.sent, index, reset, success
                )
            case {"type": "request_vote", "term": term}:
                return RequestVote(term, self.log_end, self._is_transfer_campaign)
            case {"type": "response_vote", "term": term}:
                return GrantVote(term)
            case _:
                raise BrokenInvariantError(f"pysyncobj tried to send {message.get('type')}, which cannot be encoded")

    def _on_state_changed(self, before: int, after: int) -> None:
        if _RAFT_STATE.LEADER in {before, after}:
            self._on_leadership(after == _RAFT_STATE.LEADER)

    def _SyncObj__doApplyCommand(self, command: bytes) -> None:  # noqa: N802
        """Apply a committed entry, overriding pysyncobj's implementation, which would unpickle it."""
        if command[:1] == REGULAR:
            self._apply(command[1:])

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Drop applied entries, which the view already contains. A leader keeps at least two entries."""
        if len(self._log) > _COMPACT_BEYOND:
            self._SyncObj__deleteEntriesTo(self.raftLastApplied - 1)

    def getTransmissionData(self, transmissionID: Node) -> tuple[bytes, bool, bool]:  # noqa: N802, N803, ARG002
        """Return the snapshot in a single chunk, acting as pysyncobj's serializer.

        Merging is idempotent, so the current view can stand in for any earlier state.
        """
        is_first_chunk = True
        is_last_chunk = True
        return self._view.encode(), is_first_chunk, is_last_chunk

    def cancelTransmisstion(self, id: Node) -> None:  # noqa: N802, A002
        """Do nothing. pysyncobj requires this method, but we never have a partial transmission."""


def _settings(changed: Callable[[int, int], None]) -> SyncObjConf:
    """Return pysyncobj settings that disable automatic elections and all file access."""
    return SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=True,
        appendEntriesPeriod=_AT_EACH_TICK,
        dynamicMembershipChange=False,
        leaderFallbackTimeout=_NEVER,
        raftMinTimeout=_NEVER,
        raftMaxTimeout=2 * _NEVER,
        connectionTimeout=2 * _NEVER,  # must not be below raftMaxTimeout; otherwise unused
        journalFile=None,
        fullDumpFile=None,
        onStateChanged=changed,
    )
