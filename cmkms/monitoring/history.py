"""The history of this cluster as this replica saw it: new leaders and why, lost votes, changed guards.

It compares each status with the last one, and keeps entries in a small file for people. No signature waits for it.
"""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct, json
from msgspec.structs import replace

from cmkms.common.reports import Maintenance
from cmkms.core.errors import OperatorError
from cmkms.core.files import PRIVATE_FILE_MODE, read_bounded
from cmkms.core.json_text import read_json_as
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.recent_requests import SLOW_SYNC_SECONDS, Request
from cmkms.monitoring.status import (
    ChainStatus,
    NodeStatus,
    describe_guard,
    mask_chain_id,
    mask_variable_parts,
    name_some,
)
from cmkms.monitoring.times import duration, rfc3339, short_duration, to_minute, unix

Kind = Literal["good", "note", "doubt", "bad"]
"""`bad`: something was not signed, or could not be. `doubt`: something is missing that may be needed."""

_MAX_ENTRIES: Final = 1000
"""Entries in the file: years of a quiet cluster, days of one with troubles."""

_SHOWN: Final = 12
"""Entries on the status page."""

_MAX_CHARS: Final = 1000
"""Characters of one entry, which may quote another replica."""

MAX_FILE_BYTES: Final = 4 * _MAX_ENTRIES * _MAX_CHARS

_KINDS: Final[dict[str, Kind]] = {"armed": "good", "bound": "note"}
"""The kind of an entry about a guard's new state; else `doubt`."""

MAINTENANCE_SECONDS: Final = 24 * 3600
"""A longer maintenance would hide a fault."""

_CLOCKS_DIFFER_SECONDS: Final = 60
"""An announcement from further in the future could not be withdrawn."""

_LATE_SECONDS: Final = 1.0
"""CometBFT's default time to wait for votes."""

_LAG_REPEAT_SECONDS: Final = 600.0
"""An entry about a node that is behind is repeated after this time without a refusal."""

_MAX_MERGED: Final = 100
"""Entries to which further chains can be added."""
_MERGE_SECONDS: Final = 10.0
"""An event of all chains reaches them within this time."""

_UNABLE_CHECKS: Final = 2
"""A check is made every two seconds. An election is over by the next one."""
_NO_NODE_CHECKS: Final = 5
"""A node that changes its replica or restarts is back by then."""

_REFUSALS: Final = {
    "conflict": "cmkms has signed another block there. Do two nodes disagree?",
    "regression": "the key has signed later heights. Is that node behind, or restored from a backup?",
    "held": "cmkms has signed it with another time",
}


class Entry(Struct, frozen=True):
    """One event. `time` is as in the status; `until`: the end of a maintenance, in Unix seconds."""

    time: str
    kind: Kind
    text: str
    until: int = 0


class _MergedEntry(Struct):
    """An entry about several chains with the same event. `subjects`: the text for each chain."""

    when: float
    entry: Entry
    subjects: dict[str, str]
    after: str


class History:
    """Detects changes, and keeps them."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.time) -> None:
        """`clock`: Unix seconds."""
        self._path = path
        self._clock = clock
        self._before: NodeStatus | None = None
        self._requests: defaultdict[str, RepeatFilter] = defaultdict(RepeatFilter)
        self._merged: dict[tuple[Kind, str, str], _MergedEntry] = {}
        self._entries: deque[Entry] = deque(maxlen=_MAX_ENTRIES)
        self._slow: set[str] = set()
        self._jails: dict[str, str] = {}
        self._no_node: dict[str, int] = {}
        """For how many checks in a row no node was connected, by chain."""
        self._unable: dict[str, int] = {}
        """For how many checks in a row nothing could be signed, by chain."""
        self._last_regression: dict[str, float] = {}
        """When a node that is behind was last refused, by chain."""
        self.is_written = True
        """Whether all entries are in the file."""
        self._announced = Maintenance()

    @property
    def maintenance(self) -> Maintenance:
        """The last announcement at any replica. One from the future does not count, because a clock was wrong."""
        return Maintenance() if self._is_future(self._announced) else self._announced

    def _is_future(self, window: Maintenance) -> bool:
        return window.said > self._clock() + _CLOCKS_DIFFER_SECONDS

    @property
    def latest(self) -> tuple[Entry, ...]:
        return tuple(self._entries)[: -_SHOWN - 1 : -1]

    def note(self, kind: Kind, text: str, when: float | None = None, until: int = 0) -> None:
        self._entries.append(Entry(rfc3339(self._clock() if when is None else when), kind, text[:_MAX_CHARS], until))
        self.is_written = False

    def _note_chain(self, chain_id: str, kind: Kind, before: str, after: str = "", *, what: str = "") -> None:
        """Add an entry about one chain, or add the chain to a recent entry with the same event."""
        what, now = what or chain_id, self._clock()
        of_any_chain = mask_chain_id(chain_id, after)
        key = kind, before, mask_variable_parts(of_any_chain)
        merged = self._merged.get(key)
        is_over = merged is None or now - merged.when > _MERGE_SECONDS or chain_id in merged.subjects
        if merged is None or is_over or merged.entry not in self._entries:
            self.note(kind, before + what + after)
            if len(self._merged) >= _MAX_MERGED:  # Other replicas can report any number of events.
                del self._merged[next(iter(self._merged))]
            self._merged.pop(key, None)
            self._merged[key] = _MergedEntry(now, self._entries[-1], {chain_id: what}, of_any_chain)
            return
        merged.subjects[chain_id] = what
        if merged.after != of_any_chain:
            merged.after = mask_variable_parts(of_any_chain)
        text = f"{before}{name_some([*merged.subjects.values()])}{merged.after}"
        index = self._entries.index(merged.entry)
        merged.entry = self._entries[index] = replace(merged.entry, text=text[:_MAX_CHARS])
        self.is_written = False

    def announce(self, seconds: int) -> None:
        """Announce a maintenance from now on, or its end with 0 `seconds`."""
        announced_at = max(int(self._clock()), self.maintenance.said + 1)
        self.maintain(Maintenance(announced_at, announced_at + seconds))

    def maintain(self, window: Maintenance) -> None:
        """Apply an announcement of this or another replica, if it is the newest."""
        if window <= self.maintenance or self._is_future(window) or window.until > window.said + MAINTENANCE_SECONDS:
            return
        self._announced = window
        ends = f"until {to_minute(rfc3339(window.until))} UTC" if window.until > window.said else "is over"
        self.note("note", f"Maintenance {ends}", window.said, window.until)

    @property
    def maintained_until(self) -> str:
        window = self.maintenance
        return rfc3339(window.until) if window.until > max(window.said, self._clock()) else ""

    @property
    def is_steady(self) -> bool:
        """Whether every chain of the last status can sign, and either has a node or an entry that says it has none."""
        return self._before is not None and all(
            chain.can_sign and not 0 < self._no_node[chain.chain_id] < _NO_NODE_CHECKS for chain in self._before.chains
        )

    def check_disks(self, disks: Mapping[str, float]) -> None:
        """Add an entry when a disk becomes slow or recovers. `disks`: the time of a write at each replica (s)."""
        for member, seconds in disks.items():
            if seconds >= SLOW_SYNC_SECONDS and member not in self._slow:
                self._slow.add(member)
                self.note("doubt", f"The disk of {member} is slow: a write takes {short_duration(seconds)}")
            elif seconds < SLOW_SYNC_SECONDS / 2 and member in self._slow:
                self._slow.remove(member)
                self.note("good", f"The disk of {member} is fast again: a write takes {short_duration(seconds)}")

    def record_changes(self, status: NodeStatus, disks: Mapping[str, float]) -> None:
        """Compare a status with the last one. `disks`: as for `check_disks`."""
        self.check_disks(disks)
        before, self._before = self._before, status
        if before is not None:
            for kind, text in _changes(before, status):
                self.note(kind, text)
            self._compare_chains(before, status)
            if not status.leader_id:
                # During an election, compare the next status with the last leader.
                self._before = replace(status, leader_id=before.leader_id, term=before.term)
        for chain in status.chains:
            self._check_chain(chain, served=status.served(chain))
            self._check_jail(chain)

    def _check_jail(self, chain: ChainStatus) -> None:
        """Add an entry when the validator is jailed, tombstoned or released, also if that was before this start."""
        name = chain.chain_id
        if chain.on_chain is None or chain.jail == self._jails.get(name, ""):
            return
        self._jails[name] = chain.jail
        if chain.jail:
            self._note_chain(name, "bad", f"{chain.jail.upper()} on ", f": {chain.notice}")
        else:
            self._note_chain(name, "good", "No longer jailed on ")

    def _check_chain(self, chain: ChainStatus, *, served: int) -> None:
        """Add an entry if nothing can be signed, or no node is connected, for some checks, and when that is over."""
        name = chain.chain_id
        checks = 0 if chain.can_sign else self._unable.get(name, 0) + 1
        if checks == _UNABLE_CHECKS:
            self._note_chain(name, "bad", "Nothing can be signed for ", f": {chain.waiting_for}")
        elif not checks and self._unable.get(name, 0) >= _UNABLE_CHECKS:
            self._note_chain(name, "good", "Signing works again for ")
        self._unable[name] = checks
        # A replica that is cut off cannot sign, and does not see the nodes of the others.
        without_node = 0 if served or not chain.can_sign else self._no_node.get(name, 0) + 1
        if without_node == _NO_NODE_CHECKS:
            self._note_chain(name, "doubt", "No node is connected, so nothing is signed for ")
        elif served and self._no_node.get(name, 0) >= _NO_NODE_CHECKS:
            self._note_chain(name, "good", "A node is connected for ")
        self._no_node[name] = without_node

    def _compare_chains(self, before: NodeStatus, after: NodeStatus) -> None:
        replicas = {replica.id: replica for replica in before.replicas}
        for replica in after.replicas:
            states = {guard.chain_id: guard.state for guard in replicas.get(replica.id, replica).guards}
            for guard in replica.guards if replica.connected else ():
                if guard.state != states.get(guard.chain_id, guard.state):
                    why = f": {guard.reason}" if guard.reason else ""
                    state = describe_guard(guard.state)
                    kind = _KINDS.get(guard.state, "doubt")
                    self._note_chain(guard.chain_id, kind, f"The guard of {replica.id} for ", f": {state}{why}")
        chains = {chain.chain_id: chain for chain in before.chains}
        for chain in after.chains:
            self._compare_chain(chains.get(chain.chain_id, chain), chain)

    def _compare_chain(self, before: ChainStatus, after: ChainStatus) -> None:
        name = after.chain_id
        if before.jail or after.jail:
            pass  # `_check_jail` has its own entries.
        elif after.notice and not before.notice:
            self._note_chain(name, "doubt", "", f": {after.notice}")
        elif before.notice and not after.notice:
            self._note_chain(name, "good", "", f": this is over: {before.notice}")
        if after.guard.generation > before.guard.generation:
            signers = f"{', '.join(after.guard.members)} (member list {after.guard.generation})"
            self._note_chain(name, "note", "", f": now signed by {signers}")

    def request(self, request: Request) -> None:
        """Add an entry for a request that was answered late or not, here or at another replica."""
        event = request.event
        if event.label == "proposal" or (event.is_signed and request.waited < _LATE_SECONDS):
            return
        name, what = event.chain_id, f"{event.kind} {event.height}/{event.round} of {event.chain_id}"
        kind: Kind = "bad"
        if event.result == "refused" and event.reason == "sealed":
            # The operator has blocked these heights.
            kind, what, before, after = "note", name, "Refused for ", f": {event.detail}"
        elif event.result == "refused":
            before, after = "Refused: ", f": {_REFUSALS.get(event.reason, event.detail or event.reason)}"
            if event.reason == "regression":
                # One of two nodes may always be behind, and does no harm.
                last, self._last_regression[name] = self._last_regression.get(name, 0.0), request.when
                if request.when - last < _LAG_REPEAT_SECONDS:
                    return
                kind = "doubt"
        elif event.result == "gone":
            before, after = "No signature: ", f": {event.detail or 'the node hung up'}"
            what += f" in {event.seconds:.1f} s"
        else:
            kind, before, after = "doubt", "Late: ", ""
            what += f" was signed after {duration(request.waited)}"
        # A node repeats a request that was not answered.
        place = None if event.reason == "sealed" else (event.kind, event.height, event.round)
        if self._requests[name].should_log((event.result, event.reason, place), request.when) == 1:
            self._note_chain(name, kind, before, after, what=what)

    def load(self) -> None:
        """Read the file. Blocks."""
        # Entries since the start come after those in the file.
        kept: list[Entry] = []
        with suppress(OperatorError):
            kept = read_history(self._path)
        self._entries = deque([*kept, *self._entries], maxlen=_MAX_ENTRIES)
        windows = (Maintenance(int(unix(entry.time) or 0), entry.until) for entry in kept if entry.until)
        self._announced = max([self.maintenance, *(window for window in windows if not self._is_future(window))])

    def write(self) -> None:
        """Write the file. Blocks. Raises OSError."""
        self.is_written = True
        temporary = self._path.with_name(f"{self._path.name}.new")
        temporary.write_bytes(b"".join(json.encode(entry) + b"\n" for entry in tuple(self._entries)))
        temporary.chmod(PRIVATE_FILE_MODE)
        temporary.replace(self._path)


def read_history(path: Path) -> list[Entry]:
    """Read the entries, the oldest first. Raises OperatorError if no line of the file is valid."""
    try:
        lines = read_bounded(path, MAX_FILE_BYTES).splitlines()
    except FileNotFoundError:
        return []
    found: list[Entry] = []
    for line in lines:
        with suppress(ValueError):
            found.append(read_json_as(line, Entry))
    if lines and not found:
        raise OperatorError(f"{path}: is damaged. It only has the history, so you can delete it")
    return found


# ------------------------------------------------------------------------------------------------------------- changes


def _changes(before: NodeStatus, after: NodeStatus) -> Iterator[tuple[Kind, str]]:
    yield from _leader_change(before, after)
    replicas = {replica.id: replica for replica in before.replicas}
    for replica in after.replicas:
        was_connected = replicas.get(replica.id, replica).connected
        if was_connected and not replica.connected:
            yield "doubt", f"{replica.id} is offline: {replica.detail or 'the connection ended'}"
        elif replica.connected and not was_connected:
            yield "good", f"{replica.id} is connected"


def _leader_change(before: NodeStatus, after: NodeStatus) -> Iterator[tuple[Kind, str]]:
    old, new = before.leader_id, after.leader_id
    if not after.peers or not new or (old, before.term) == (new, after.term):
        return
    if not old:
        yield "note", f"{new} is the leader (term {after.term})"
    elif old == new:
        yield "note", f"{new} is the leader again (term {after.term}, before {before.term})"
    else:
        yield "note", f"{new} is the leader (term {after.term}), {_why_leader_changed(old, new, after)}"


def _why_leader_changed(old: str, new: str, after: NodeStatus) -> str:
    replicas = {replica.id: replica for replica in after.replicas}
    former, leader = replicas.get(old), replicas.get(new)
    if former is not None and not former.connected:
        return f"because {old} is offline: {former.detail or 'the connection ended'}"
    if former is not None and any(guard.state != "armed" for guard in former.guards):
        return f"because the guard of {old} is not ready"
    if former is not None and leader is not None and leader.nodes > former.nodes:
        return f"because the node uses {new}. Before, {old} was the leader"
    return f"because {old} did not answer in time, or handed over"
