"""Decide which history entries are kept and shown, and when they are written to disk.

A malicious peer can cause almost any event as often as it likes, either by reporting it or by making it happen. Every
entry therefore has a topic, and each topic has its own share of the history, of the status page and of the disk writes.
A flood can displace only entries of its own topic, and even there it mostly displaces itself.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NewType

from msgspec import Struct

from cmkms.common.allowance import Allowance
from cmkms.monitoring.verdict import Severity

Topic = NewType("Topic", str)

LOCAL: Final = Topic("local")
"""Events that no peer can cause, and all entries that earlier releases wrote."""
LEADERSHIP: Final = Topic("leadership")
HEALTH: Final = Topic("health")
REQUESTS: Final = Topic("requests")
"""Requests that this replica received from a node."""
BLOCKS: Final = Topic("blocks")
MEMBERSHIP: Final = Topic("membership")
KEYS: Final = Topic("keys")
MAINTENANCE: Final = Topic("maintenance")
_FIXED_TOPICS: Final = frozenset({LOCAL, LEADERSHIP, HEALTH, REQUESTS, BLOCKS, MEMBERSHIP, KEYS, MAINTENANCE})


def connection_to(member: str) -> Topic:
    return Topic(f"connection {member}")


def reports_of(member: str) -> Topic:
    return Topic(f"reports {member}")


_MAX_PER_FIXED_TOPIC: Final = 1000
"""Enough for years in a quiet cluster, or days in an unstable one."""
_MAX_PER_PEER_TOPIC: Final = 200
_MAX_ABOUT_PEERS: Final = 2000
"""Upper bound on all topics about peers together. It takes former members to reach it."""
MAX_ENTRIES: Final = len(_FIXED_TOPICS) * _MAX_PER_FIXED_TOPIC + _MAX_ABOUT_PEERS

_PROMPT_WRITES: Final = 30.0
"""The number of writes in quick succession that one topic may cause."""
_REFILL_SECONDS: Final = 600.0
"""The time that a topic takes to earn another prompt write."""
_DEFERRED_SECONDS: Final = 60.0
"""The interval between writes for topics that have no prompt writes left."""


class HistoryEntry(Struct, frozen=True):
    """One event. `time` is an RFC 3339 timestamp, and `until` is the Unix time at which maintenance ends."""

    time: str
    kind: Severity
    text: str
    until: int = 0
    topic: Topic = LOCAL


class HistoryLog:
    """The entries in the order in which they were added. Each has a position, which never changes.

    Another thread may call `entries` or `prepend`.
    """

    def __init__(self) -> None:
        self._topics = defaultdict[Topic, dict[int, HistoryEntry]](dict)
        self._first = self._next = 0

    def entries(self) -> list[HistoryEntry]:
        """Return all entries, oldest first."""
        by_position: dict[int, HistoryEntry] = {}
        for entries in tuple(self._topics.values()):
            by_position |= entries
        return [by_position[position] for position in sorted(by_position)]

    def latest(self, count: int, since: str) -> tuple[HistoryEntry, ...]:
        """Return up to `count` entries, newest first, chosen so that a busy topic cannot hide the others.

        The topics take turns: each contributes its newest entry, then its second newest, and so on. Entries from before
        the timestamp `since` only fill any remaining room.
        """
        last_turn = count
        candidates: dict[int, HistoryEntry] = {}
        turns: dict[int, int] = {}
        for entries in tuple(self._topics.values()):
            newest_first = islice(reversed(entries.items()), count)
            for turn, (position, entry) in enumerate(newest_first):
                candidates[position] = entry
                turns[position] = turn if entry.time >= since else last_turn
        # Within a turn, newer entries have priority.
        chosen = sorted(candidates, key=lambda position: (turns[position], -position))[:count]
        return tuple(candidates[position] for position in sorted(chosen, reverse=True))

    def add(self, entry: HistoryEntry) -> int:
        """Append an entry and return its position."""
        position = self._next
        self._next += 1
        self._topics[entry.topic][position] = entry
        self._trim(entry.topic)
        return position

    def revise(self, position: int, entry: HistoryEntry) -> bool:
        """Replace an entry with another of the same topic. Return False if it has been evicted."""
        entries = self._topics.get(entry.topic, {})
        if is_kept := position in entries:
            entries[position] = entry
        return is_kept

    def remove(self, position: int, topic: Topic) -> None:
        self._topics.get(topic, {}).pop(position, None)

    def prepend(self, earlier: Sequence[HistoryEntry]) -> None:
        """Insert entries before all others, leaving out the oldest ones that exceed a limit."""
        kept = _newest_within_limits(earlier)
        self._first -= len(kept)
        topics = defaultdict[Topic, dict[int, HistoryEntry]](dict)
        for position, entry in enumerate(kept, self._first):
            topics[entry.topic][position] = entry
        for topic, entries in topics.items():
            self._topics[topic] = entries | self._topics[topic]

    def _trim(self, topic: Topic) -> None:
        """Enforce this topic's limit, and then the joint limit of all topics about peers."""
        while len(self._topics[topic]) > _limit_of(topic):
            self._evict(topic)
        about_peers = {name: entries for name, entries in tuple(self._topics.items()) if name not in _FIXED_TOPICS}
        excess = sum(map(len, about_peers.values())) - _MAX_ABOUT_PEERS
        for _ in range(excess):
            largest = max(about_peers, key=lambda name: len(about_peers[name]))
            self._evict(largest)

    def _evict(self, topic: Topic) -> None:
        """Remove the last entry of the busiest day in the older half of a topic.

        This keeps the latest events and the beginning of every incident, including what preceded a flood.
        """
        entries = self._topics[topic]
        older_half = islice(entries.items(), len(entries) // 2 + 1)
        days = {position: entry.time[: len("YYYY-MM-DD")] for position, entry in older_half}
        [(busiest_day, _)] = Counter(days.values()).most_common(1)
        last_of_day = next(position for position in reversed(days) if days[position] == busiest_day)
        del entries[last_of_day]
        if not entries:
            del self._topics[topic]


def _limit_of(topic: Topic) -> int:
    return _MAX_PER_FIXED_TOPIC if topic in _FIXED_TOPICS else _MAX_PER_PEER_TOPIC


def _newest_within_limits(entries: Sequence[HistoryEntry]) -> list[HistoryEntry]:
    """Apply all limits in one pass. Each eviction scans a topic, so evicting thousands would delay votes by seconds."""
    counts = Counter[Topic]()
    about_peers = 0
    kept = []
    for entry in reversed(entries):
        if counts[entry.topic] == _limit_of(entry.topic):
            continue
        if entry.topic not in _FIXED_TOPICS:
            if about_peers == _MAX_ABOUT_PEERS:
                continue
            about_peers += 1
        counts[entry.topic] += 1
        kept.append(entry)
    return kept[::-1]


class WriteBudget:
    """Limits how often each topic has the file rewritten, because it shares a disk with the guards."""

    def __init__(self) -> None:
        self._prompt_writes = Allowance(burst=_PROMPT_WRITES, per_second=1 / _REFILL_SECONDS)
        self._written_at = 0.0

    def allows(self, changed: Iterable[Topic], now: float) -> bool:
        """Return True if changes to these topics may be written now."""
        is_overdue = abs(now - self._written_at) >= _DEFERRED_SECONDS
        return any(is_overdue or self._prompt_writes.permits(topic, self._written_at) for topic in changed)

    def spend(self, changed: Iterable[Topic], now: float) -> None:
        for topic in changed:
            self._prompt_writes.spend(topic, now)
        self._written_at = now
