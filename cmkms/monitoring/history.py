"""The cluster's event history as seen by this replica: leader changes, missed votes and guard changes.

We compare each status with the previous one, and keep human-readable entries in a small file. Signing never waits for
this. Each entry gets a topic according to who can cause it, and `history_log.py` limits each topic separately.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import Struct, json
from msgspec.structs import replace

from cmkms.common.reports import Maintenance, RejectedBecause, SignResult
from cmkms.core.errors import OperatorError
from cmkms.core.files import PRIVATE_FILE_MODE, read_bounded
from cmkms.core.json_text import read_json_as
from cmkms.monitoring.chain_status import ChainStatus, GuardState
from cmkms.monitoring.history_log import (
    BLOCKS,
    HEALTH,
    LEADERSHIP,
    LOCAL,
    MAINTENANCE,
    MAX_ENTRIES,
    MEMBERSHIP,
    REQUESTS,
    HistoryEntry,
    HistoryLog,
    Topic,
    WriteBudget,
    connection_to,
    reports_of,
)
from cmkms.monitoring.missed_blocks import STREAK, MissRun
from cmkms.monitoring.recent_writes import SLOW_SYNC_SECONDS
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.status import NodeStatus, PeerStatus, describe_guard
from cmkms.monitoring.summaries import mask_chain_id, mask_variable_parts, name_some
from cmkms.monitoring.timeline import LATE_SECONDS, CompletedRequest
from cmkms.monitoring.times import duration, rfc3339, short_duration, to_minute, unix
from cmkms.monitoring.verdict import Severity

_SHOWN_ENTRIES: Final = 12
"""Entries shown on the status page."""
_SHOWN_SECONDS: Final = 24 * 3600
"""How long a topic's latest entry stays on the status page, however busy the other topics are."""

_MAX_CHARS: Final = 1000
"""Maximum length of an entry, which may quote a peer."""

MAX_FILE_BYTES: Final = MAX_ENTRIES * (6 * _MAX_CHARS + 256)
"""A size that no text can make the file exceed, since JSON needs at most six bytes per character."""

_SEVERITIES: Final[dict[str, Severity]] = {GuardState.ACTIVE: Severity.GOOD, GuardState.ACTIVATING: Severity.NOTE}
"""The severity of an entry about a guard's new state. Any other state is a warning."""

MAINTENANCE_SECONDS: Final = 24 * 3600
"""Upper bound on a maintenance window. A longer window could mask a real outage."""

_CLOCKS_DIFFER_SECONDS: Final = 60
"""Tolerated clock skew. An announcement from further in the future could not be withdrawn."""

_LAG_REPEAT_SECONDS: Final = 600.0
"""Minimum time without a refusal before a lagging node gets a new entry."""

_SERIES: Final = frozenset({RejectedBecause.BLOCKED, RejectedBecause.REGRESSION})
"""The reasons for a refusal that share one entry, whatever the vote."""
_COPY_SECONDS: Final = 60.0
"""How far apart two replicas' reports of one request can be."""
_MAX_REQUEST_ENTRIES: Final = 1000

_MAX_MERGED: Final = 100
"""The number of a topic's recent entries that remain open for merging events from other chains."""
_MERGE_SECONDS: Final = 10.0
"""Window for merging entries. An event that affects all chains reaches them within this time."""

_MISSES_MERGE_SECONDS: Final = 600.0
"""Scattered misses with one cause share an entry if they are this close, so that they cannot flood the history."""

_UNABLE_CHECKS: Final = 2
"""Consecutive checks, two seconds apart, before an outage is recorded. An election ends within one interval."""
_NO_NODE_CHECKS: Final = 5
"""Consecutive checks before a missing node is recorded, enough for it to restart or switch replicas."""


class _MergedEntry(Struct):
    """An entry that covers the same event on several chains. `subjects` holds each chain's text."""

    when: float
    position: int
    entry: HistoryEntry
    subjects: dict[str, str]
    suffix: str

    def is_open_to(self, chain_id: str, now: float) -> bool:
        """Return True if the entry is recent, and does not cover this chain yet."""
        return now - self.when <= _MERGE_SECONDS and chain_id not in self.subjects


class _RequestText(NamedTuple):
    """The severity and the parts of an entry about a request, as `History._note_chain` takes them."""

    kind: Severity
    prefix: str
    subject: str
    suffix: str = ""


class _Misses(NamedTuple):
    """A chain's latest entry about missed blocks. It covers `blocks` of those in `run`, as of `when`."""

    when: float
    blocks: int
    run: MissRun
    position: int

    def is_continued_by(self, miss: MissRun, now: float) -> bool:
        """Return True if a new miss belongs in this entry."""
        if miss.cause is not self.run.cause or miss.first <= self.run.last:
            return False
        is_next_block = miss.first == self.run.last + 1
        is_soon_after = now - self.when < _MISSES_MERGE_SECONDS
        return is_next_block or is_soon_after


class History:
    """Detects changes in the status and records them as entries."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.time) -> None:
        """Initialize the history. `clock` returns the Unix time."""
        self.path: Final = path
        self._clock = clock
        self._previous_status: NodeStatus | None = None
        self._repeat_filters = defaultdict[tuple[Topic, str], RepeatFilter](RepeatFilter)
        self._merged = defaultdict[Topic, dict[tuple[Severity, str, str], _MergedEntry]](dict)
        self._log = HistoryLog()
        self._misses: dict[str, _Misses] = {}
        self._slow_disks: set[str] = set()
        self._jails: dict[str, str] = {}
        self._checks_without_node: dict[str, int] = {}
        """The number of consecutive checks without a connected node, by chain."""
        self._failed_checks: dict[str, int] = {}
        """The number of consecutive checks at which the cluster could not sign, by chain."""
        self._last_regression: dict[tuple[Topic, str], float] = {}
        """When a lagging node was last refused, by topic and chain."""
        self._request_entries: dict[object, _MergedEntry] = {}
        """The latest entries about requests, by what they are about."""
        self._unwritten_topics: set[Topic] = set()
        self._writes = WriteBudget()
        self._announced = Maintenance()

    @property
    def is_written(self) -> bool:
        """Whether the file has all entries, apart from those whose topic must wait for its next write."""
        return not self._writes.allows(tuple(self._unwritten_topics), self._clock())

    @property
    def maintenance(self) -> Maintenance:
        """The latest maintenance window from any replica. Future-dated announcements are ignored as clock errors."""
        return Maintenance() if self._is_future(self._announced) else self._announced

    def _is_future(self, window: Maintenance) -> bool:
        return window.said > self._clock() + _CLOCKS_DIFFER_SECONDS

    @property
    def latest(self) -> tuple[HistoryEntry, ...]:
        return self._log.latest(_SHOWN_ENTRIES, rfc3339(self._clock() - _SHOWN_SECONDS))

    def note(self, kind: Severity, text: str, topic: Topic = LOCAL) -> None:
        """Add an entry. An event that a peer can cause needs a topic other than the default."""
        self._add(HistoryEntry(rfc3339(self._clock()), kind, text[:_MAX_CHARS], topic=topic))

    def _add(self, entry: HistoryEntry) -> int:
        position = self._log.add(entry)
        self._unwritten_topics.add(entry.topic)
        return position

    def _revise(self, position: int, entry: HistoryEntry) -> bool:
        """Replace an entry, or return False if it has been evicted."""
        is_kept = self._log.revise(position, entry)
        self._unwritten_topics.add(entry.topic)
        return is_kept

    def _note_chain(
        self, topic: Topic, chain_id: str, kind: Severity, prefix: str, suffix: str = "", *, subject: str = ""
    ) -> _MergedEntry:
        """Add an entry about one chain, or merge the chain into a recent entry for the same event, and return it.

        The text is the `subject`, which defaults to the chain ID, between `prefix` and `suffix`.
        """
        subject = subject or chain_id
        now = self._clock()
        recent = self._merged[topic]
        general_suffix = mask_chain_id(chain_id, suffix)
        # Two entries are about the same event if they differ only in the chain, heights and addresses.
        event = kind, prefix, mask_variable_parts(general_suffix)

        merged = recent.get(event)
        if merged is not None and merged.is_open_to(chain_id, now):
            merged.subjects[chain_id] = subject
            if merged.suffix != general_suffix:  # The chains differ in a height or an address.
                merged.suffix = mask_variable_parts(general_suffix)
            text = f"{prefix}{name_some([*merged.subjects.values()])}{merged.suffix}"
            if self._revise(merged.position, replace(merged.entry, text=text[:_MAX_CHARS])):
                return merged

        entry = HistoryEntry(rfc3339(now), kind, (prefix + subject + suffix)[:_MAX_CHARS], topic=topic)
        position = self._add(entry)
        recent.pop(event, None)  # Reinserting it keeps the oldest event first.
        recent[event] = _MergedEntry(now, position, entry, {chain_id: subject}, general_suffix)
        if len(recent) > _MAX_MERGED:  # Peers can report any number of events.
            del recent[next(iter(recent))]
        return recent[event]

    def _topic_of(self, member: str, if_local: Topic) -> Topic:
        """Return the topic for an event on `member`: `if_local` if that is this replica, or else that peer's own."""
        is_local = self._previous_status is not None and member == self._previous_status.id
        return if_local if is_local else reports_of(member)

    def announce(self, seconds: int) -> None:
        """Announce a maintenance window that starts now, or end the current window if `seconds` is 0."""
        # The newest announcement wins, so date this one after the current one, even if that came from a faster clock.
        announced_at = max(int(self._clock()), self.maintenance.said + 1)
        self.maintain(Maintenance(announced_at, announced_at + seconds), LOCAL)

    def maintain(self, window: Maintenance, topic: Topic = MAINTENANCE) -> None:
        """Apply a maintenance announcement from any replica, if it is the newest one."""
        if window <= self.maintenance or self._is_future(window):
            return
        announced_at = window.said
        seconds = window.until - announced_at
        if seconds > MAINTENANCE_SECONDS:
            return
        self._announced = window
        ends = f"until {to_minute(rfc3339(window.until))} UTC" if seconds > 0 else "ended"
        self._add(HistoryEntry(rfc3339(announced_at), Severity.NOTE, f"Maintenance {ends}", window.until, topic))

    @property
    def maintained_until(self) -> str:
        """The end of the current maintenance window as an RFC 3339 timestamp, or empty if there is none."""
        window = self.maintenance
        # An announcement that ends a window has `until == said`, which may be slightly ahead of our clock.
        return rfc3339(window.until) if window.until > max(window.said, self._clock()) else ""

    @property
    def is_steady(self) -> bool:
        """Whether every chain could sign at the last check, and either had a node or was recorded as having none."""
        if self._previous_status is None:
            return False
        chains = self._previous_status.chains
        is_losing_node = any(0 < self._checks_without_node[chain.chain_id] < _NO_NODE_CHECKS for chain in chains)
        return not is_losing_node and all(chain.can_sign for chain in chains)

    def check_disks(self, disks: Mapping[str, float]) -> None:
        """Add an entry when a disk becomes slow or recovers. `disks` maps replicas to write latency in seconds."""
        for member, seconds in disks.items():
            topic = self._topic_of(member, LOCAL)
            if seconds >= SLOW_SYNC_SECONDS and member not in self._slow_disks:
                self._slow_disks.add(member)
                self.note(
                    Severity.WARNING, f"The disk on {member} is slow: writes take {short_duration(seconds)}", topic
                )
            elif seconds < SLOW_SYNC_SECONDS / 2 and member in self._slow_disks:
                self._slow_disks.remove(member)
                self.note(
                    Severity.GOOD, f"The disk on {member} has recovered: writes take {short_duration(seconds)}", topic
                )

    def record_changes(self, status: NodeStatus, disks: Mapping[str, float]) -> None:
        """Record the differences from the previous status. `disks` is as for `check_disks`."""
        before = self._previous_status
        self._previous_status = status
        self.check_disks(disks)
        if before is not None:
            for kind, text, topic in _changes(before, status):
                self.note(kind, text, topic)
            self._compare_chains(before, status)
            if not status.leader_id:
                # During an election, remember the last leader so that the next status is compared with it.
                self._previous_status = replace(status, leader_id=before.leader_id, term=before.term)
        for chain in status.chains:
            self._check_outage(chain)
            self._check_node(chain, has_node=chain.served > 0)
            self._check_jail(chain)

    def _check_jail(self, chain: ChainStatus) -> None:
        """Add an entry when the validator is jailed, tombstoned or unjailed, including a jailing before startup."""
        name = chain.chain_id
        if chain.on_chain is None or not chain.on_chain.shows_jail:
            return
        if chain.jail == self._jails.get(name, ""):
            return
        self._jails[name] = chain.jail
        if chain.jail:
            self._note_chain(LOCAL, name, Severity.ERROR, f"{chain.jail.upper()} on ", f": {chain.notice}")
        else:
            self._note_chain(LOCAL, name, Severity.GOOD, "Unjailed on ")

    def _check_outage(self, chain: ChainStatus) -> None:
        """Add an entry when a signing outage persists for several checks, and when it ends."""
        name = chain.chain_id
        checks_before = self._failed_checks.get(name, 0)
        was_recorded = checks_before >= _UNABLE_CHECKS
        is_outage = not chain.can_sign
        checks = checks_before + 1 if is_outage else 0
        if checks == _UNABLE_CHECKS:
            self._note_chain(HEALTH, name, Severity.ERROR, "Cannot sign for ", f": {chain.verdict.explanation}")
        elif was_recorded and not is_outage:
            self._note_chain(HEALTH, name, Severity.GOOD, "Signing resumed for ")
        self._failed_checks[name] = checks

    def _check_node(self, chain: ChainStatus, *, has_node: bool) -> None:
        """Add an entry when no node has been connected for several checks, and when one connects again."""
        name = chain.chain_id
        checks_before = self._checks_without_node.get(name, 0)
        was_recorded = checks_before >= _NO_NODE_CHECKS
        # A partitioned replica cannot sign or see its peers' nodes, so do not report a missing node as well.
        lacks_node = chain.can_sign and not has_node
        checks = checks_before + 1 if lacks_node else 0
        if checks == _NO_NODE_CHECKS:
            self._note_chain(HEALTH, name, Severity.WARNING, "No node is connected, so nothing is being signed for ")
        elif was_recorded and has_node:
            self._note_chain(HEALTH, name, Severity.GOOD, "A node is connected for ")
        self._checks_without_node[name] = checks

    def _compare_chains(self, before: NodeStatus, after: NodeStatus) -> None:
        replicas = {replica.id: replica for replica in before.replicas}
        for replica in after.replicas:
            if replica.connected and replica.id in replicas:
                self._compare_guards(replicas[replica.id], replica, {*after.chain_ids})
        chains = {chain.chain_id: chain for chain in before.chains}
        for chain in after.chains:
            if chain.chain_id in chains:
                self._compare_chain(chains[chain.chain_id], chain)

    def _compare_guards(self, before: PeerStatus, after: PeerStatus, configured: set[str]) -> None:
        """Add an entry for each of a replica's guards that has changed its state, on the `configured` chains."""
        old_states = {guard.chain_id: guard.state for guard in before.guards if guard.chain_id in configured}
        for guard in after.guards:
            if guard.chain_id not in old_states or guard.state == old_states[guard.chain_id]:
                continue
            reason = f": {guard.reason}" if guard.reason else ""
            state = describe_guard(guard.state)
            kind = _SEVERITIES.get(guard.state, Severity.WARNING)
            # A peer cannot disable the local guard, but its membership changes cause the other states.
            is_disabled = guard.state == GuardState.DISABLED
            topic = self._topic_of(after.id, if_local=LOCAL if is_disabled else MEMBERSHIP)
            self._note_chain(topic, guard.chain_id, kind, f"Guard on {after.id} for ", f": {state}{reason}")

    def _compare_chain(self, before: ChainStatus, after: ChainStatus) -> None:
        """Add an entry for each change in a chain's notice, warnings or members."""
        name = after.chain_id
        if before.jail or after.jail:
            pass  # `_check_jail` records these.
        elif after.notice and not before.notice:
            self._note_chain(HEALTH, name, Severity.WARNING, "", f": {after.notice}")
        elif before.notice and not after.notice and not _lost_sight_of_set(before, after):
            self._note_chain(HEALTH, name, Severity.GOOD, "", f": resolved: {before.notice}")
        old = _warnings(before)
        new = _warnings(after)
        changed_codes = old.keys() ^ new.keys()
        for code in sorted(changed_codes):
            if code in new:
                self._note_chain(HEALTH, name, Severity.WARNING, "", f": {new[code]}")
            else:
                self._note_chain(HEALTH, name, Severity.NOTE, "", f": no longer reported: {old[code]}")
        if after.guard.generation > before.guard.generation:
            signers = f"{', '.join(after.guard.members)} (membership version {after.guard.generation})"
            self._note_chain(MEMBERSHIP, name, Severity.NOTE, "", f": the members are now {signers}")

    def request(self, request: CompletedRequest) -> None:
        """Add an entry for a request, on any replica, that was refused, answered late or not answered."""
        event = request.event
        is_on_time = request.waited < LATE_SECONDS or request.awaited_other_node
        if event.is_routine_refusal or (event.is_signed and is_on_time):
            return
        chain_id = event.chain_id
        topic = self._topic_of(request.at, if_local=REQUESTS)
        if event.result == SignResult.REFUSED and event.reason == RejectedBecause.REGRESSION:
            # One of two nodes may lag permanently, which is harmless, so record only the start of a series.
            previous_at = self._last_regression.get((topic, chain_id), -_LAG_REPEAT_SECONDS)
            self._last_regression[topic, chain_id] = request.when
            if request.when - previous_at < _LAG_REPEAT_SECONDS:
                return
        # A node retries unanswered requests, so record each vote only once. Blocked heights share a single entry.
        vote = None if event.reason == RejectedBecause.BLOCKED else (event.kind, event.height, event.round)
        occurrences = self._repeat_filters[topic, chain_id].should_log((event.result, event.reason, vote), request.when)
        if occurrences == 1:
            self._note_request(request, topic)

    def _note_request(self, request: CompletedRequest, topic: Topic) -> None:
        """Give a request one entry, although a relay sends it to every replica, and a node repeats it at the next one.

        This replica's own report replaces a peer's, so that no peer can suppress it.
        """
        event = request.event
        result = SignResult.SIGNED if event.is_signed else event.result
        about = event.chain_id, result, event.reason, None if event.reason in _SERIES else event.hrs
        earlier = self._request_entries.get(about)
        if earlier and earlier.entry.topic != topic and self._clock() - earlier.when < _COPY_SECONDS:
            if topic != REQUESTS:
                return
            if len(earlier.subjects) == 1:  # Otherwise, it is about other chains too.
                self._log.remove(earlier.position, earlier.entry.topic)
        text = _describe_request(request)
        self._request_entries.pop(about, None)  # Reinserting it keeps the oldest request first.
        self._request_entries[about] = self._note_chain(
            topic, event.chain_id, text.kind, text.prefix, text.suffix, subject=text.subject
        )
        if len(self._request_entries) > _MAX_REQUEST_ENTRIES:
            del self._request_entries[next(iter(self._request_entries))]

    def missed(self, chain_id: str, miss: MissRun) -> None:
        """Add a missed block to the chain's latest entry if that is recent and has the same cause, or start one."""
        now = self._clock()
        before = self._misses.get(chain_id)
        count = 1
        run = miss
        position = None
        if before is not None and before.is_continued_by(miss, now):
            count = before.blocks + 1
            run = replace(before.run, last=miss.last, detail=miss.detail or before.run.detail)
            position = before.position
        is_consecutive = count == run.count
        heights = run.heights if is_consecutive else f"{count} of the blocks from {run.first} to {run.last}"
        text = f"Missed {heights} on {chain_id}: {run.why}"
        entry = HistoryEntry(
            run.since, Severity.ERROR if count >= STREAK else Severity.WARNING, text[:_MAX_CHARS], topic=BLOCKS
        )
        if position is None or not self._revise(position, entry):  # The earlier entry may have been evicted.
            position = self._add(entry)
        self._misses[chain_id] = _Misses(now, count, run, position)

    def load(self) -> None:
        """Load the history file. This call blocks."""
        # Entries recorded since startup go after those from the file.
        kept: list[HistoryEntry] = []
        with suppress(OperatorError):
            kept = read_history(self.path)
        self._log.prepend(kept)
        # Resume the latest maintenance window. Only an entry about one has `until`.
        windows = (Maintenance(int(unix(entry.time) or 0), entry.until) for entry in kept if entry.until)
        valid_windows = [window for window in windows if not self._is_future(window)]
        self._announced = max([self.maintenance, *valid_windows])

    def write(self) -> None:
        """Write the history file. This call blocks, and may raise `OSError`."""
        changed = self._unwritten_topics
        self._unwritten_topics = set()
        temporary = self.path.with_name(f"{self.path.name}.new")
        try:
            temporary.write_bytes(json.Encoder().encode_lines(self._log.entries()))
            temporary.chmod(PRIVATE_FILE_MODE)
            temporary.replace(self.path)
        except OSError:
            self._unwritten_topics.update(changed)
            raise
        self._writes.spend(tuple(changed), self._clock())


def read_history(path: Path, last: int = MAX_ENTRIES) -> list[HistoryEntry]:
    """Read the `last` entries, oldest first. Raises `OperatorError` if the file has no valid line."""
    try:
        lines = read_bounded(path, MAX_FILE_BYTES).splitlines()
    except FileNotFoundError:
        return []
    found: list[HistoryEntry] = []
    for line in reversed(lines):
        if len(found) == last:
            break
        with suppress(ValueError):
            found.append(read_json_as(line, HistoryEntry))
    if lines and not found:
        raise OperatorError(f"{path} is corrupt; it holds only the event history, so it is safe to delete")
    return found[::-1]


# -------------------------------------------------------------------------------------------------------------- changes


def _describe_request(request: CompletedRequest) -> _RequestText:
    """Return the text for a request that was refused, not answered or answered late."""
    event = request.event
    vote = f"{event.kind} {event.height}/{event.round} on {event.chain_id}"
    if event.result == SignResult.REFUSED and event.reason == RejectedBecause.BLOCKED:
        # These heights are blocked on purpose.
        return _RequestText(Severity.NOTE, "Refused for ", event.chain_id, f": {event.detail}")
    if event.result == SignResult.REFUSED:
        kind = Severity.WARNING if event.reason == RejectedBecause.REGRESSION else Severity.ERROR
        return _RequestText(kind, "Refused: ", vote, f": {event.detail or event.reason}")
    if event.result == SignResult.ABANDONED:
        reason = event.detail or "the node hung up"
        return _RequestText(Severity.ERROR, "No signature: ", f"{vote} within {event.seconds:.1f} s", f": {reason}")
    return _RequestText(Severity.WARNING, "Late: ", f"{vote} was signed after {duration(request.waited)}")


def _changes(before: NodeStatus, after: NodeStatus) -> Iterator[tuple[Severity, str, Topic]]:
    """Yield an entry for a change of leader, and for each peer that has connected or disconnected."""
    for kind, text in _leader_change(before, after):
        yield kind, text, LEADERSHIP
    replicas = {replica.id: replica for replica in before.replicas}
    for replica in after.replicas:
        was_connected = replicas.get(replica.id, replica).connected  # A new member counts as unchanged.
        topic = connection_to(replica.id)
        if was_connected and not replica.connected:
            yield Severity.WARNING, f"{replica.id} is offline: {replica.detail or 'the connection was closed'}", topic
        elif replica.connected and not was_connected:
            yield Severity.GOOD, f"{replica.id} is connected", topic


def _warnings(chain: ChainStatus) -> Mapping[str, str]:
    """Return a chain's warnings by code, together with the reason that votes are overdue."""
    if not chain.can_sign:  # The outage has an entry of its own.
        return {code: text for code, text in chain.warnings.items() if code != chain.verdict.code}
    inclusion = chain.inclusion
    if inclusion.code and inclusion.is_overdue and not chain.missing:
        return {**chain.warnings, inclusion.code: inclusion.text}
    return chain.warnings


def _lost_sight_of_set(before: ChainStatus, after: ChainStatus) -> bool:
    """Return True if the key was outside the validator set, and RPC no longer shows whether it still is."""
    was_outside = before.on_chain is not None and before.on_chain.is_outside
    shows_set = after.on_chain is not None and after.on_chain.shows_set
    return was_outside and not shows_set


def _leader_change(before: NodeStatus, after: NodeStatus) -> Iterator[tuple[Severity, str]]:
    old = before.leader_id
    new = after.leader_id
    is_standalone = not after.peers
    is_unchanged = new == old and after.term == before.term
    if is_standalone or not new or is_unchanged:
        return
    if not old:
        yield Severity.NOTE, f"{new} is the leader (term {after.term})"
    elif old != new:
        yield Severity.NOTE, f"{new} is the leader (term {after.term}) {after.handover or f'in place of {old}'}"
    elif after.lease is None or after.lease.epoch == after.term:  # A lease from an earlier term is about to end.
        yield Severity.NOTE, f"{new} was re-elected leader (term {after.term}, previously {before.term})"
