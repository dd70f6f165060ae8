"""Decide which replicas the relay lists, from its `replica` setting and the members that those replicas report.

The list is the result of whichever came last: an operator's edit of the setting, or a change of the membership.

- A membership is *agreed* once a majority of the current list reports the same members. One replica's word therefore
  changes nothing, unless it is the only one listed.
- The relay switches to the agreed members when they differ from the previous ones. The first agreement only sets that
  baseline, because the setting may leave out a compromised member on purpose.
- A report of other members counts only if it has a key in common with the agreed membership, and no lower number for
  any. Hosts that are restored from old snapshots therefore cannot take the list back with them, even as a majority.

This module performs no I/O. `list_keeper.py` stores the state.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.roster_id import majority
from cmkms.privval.member_report import MemberReport, NamedIdentity, identity_of
from cmkms.privval.memberships import KeyMembership

Replicas = frozenset[NamedIdentity]


class ListState(Struct, frozen=True):
    """What a relay remembers about its list across a restart or a handover."""

    setting: Replicas
    """The `replica` setting when the relay last read it, against which an edit is detected."""
    listed: Replicas
    """The replicas that may connect."""
    agreed: MemberReport | None = None
    """The membership that was last agreed, or None if there has been none."""


def from_setting(replicas: Mapping[bytes, str]) -> Replicas:
    """Convert the `replica` setting, which maps each public identity key to a name."""
    return frozenset(NamedIdentity(name, identity_of(public_key)) for public_key, name in replicas.items())


class ReplicaList:
    """The relay's list, and the latest report of each replica in it."""

    def __init__(self, setting: Replicas) -> None:
        self.state = ListState(setting, listed=setting)
        self._reports: dict[bytes, MemberReport] = {}

    @property
    def names(self) -> dict[bytes, str]:
        """The names of the listed replicas, by identity."""
        return {replica.identity: replica.name for replica in self.state.listed}

    def resume(self, saved: ListState) -> None:
        """Continue from an earlier relay's state. If that had another setting, the difference counts as an edit."""
        setting = self.state.setting
        self.state = saved
        self.edit(setting)

    def edit(self, setting: Replicas) -> None:
        """List exactly the replicas in the setting if it has changed, until the membership next changes."""
        if setting == self.state.setting:
            return
        # Forget the numbers, because the edit may introduce a new cluster whose numbers start again at 1.
        agreed = None if self.state.agreed is None else replace(self.state.agreed, keys=())
        self.state = ListState(setting, setting, agreed)
        self._reports.clear()

    def record(self, replica: bytes, report: MemberReport) -> None:
        """Note the report of the replica with this identity, and follow it if it completes a majority."""
        listed = self.names
        if replica not in listed:
            return
        self._reports[replica] = report
        current_reports = [other for sender, other in self._reports.items() if sender in listed]
        supporting = [other for other in current_reports if other.members == report.members and self._counts(other)]
        needed = majority(len(listed))
        if len(supporting) < needed:
            return
        previous = self.state.agreed
        self.state = replace(self.state, agreed=MemberReport(report.members, _numbers_reached(supporting, needed)))
        if previous is not None and previous.members != report.members:
            self.state = replace(self.state, listed=report.members)
            self._reports.clear()  # The next change needs a majority of the new list.

    def _counts(self, report: MemberReport) -> bool:
        """Return True if a report names the agreed members, or shows that it is not older than they are."""
        agreed = self.state.agreed
        if agreed is None or not agreed.keys or report.members == agreed.members:
            return True
        numbers = {(key.chain_id, key.address): key.number for key in agreed.keys}
        common = [key for key in report.keys if (key.chain_id, key.address) in numbers]
        return bool(common) and all(key.number >= numbers[key.chain_id, key.address] for key in common)


def _numbers_reached(reports: Sequence[MemberReport], needed: int) -> tuple[KeyMembership, ...]:
    """Return each key's highest number that `needed` reports have reached, so that no single replica can inflate it."""
    numbers_by_key = defaultdict[tuple[str, bytes], list[int]](list)
    for report in reports:
        # A replica has one vote for each key, however often it lists that key.
        for key, number in {(entry.chain_id, entry.address): entry.number for entry in report.keys}.items():
            numbers_by_key[key].append(number)
    return tuple(
        KeyMembership(chain_id, address, sorted(numbers)[-needed])
        for (chain_id, address), numbers in sorted(numbers_by_key.items())
        if len(numbers) >= needed
    )
