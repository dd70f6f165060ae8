"""Decide when a key has been replaced for good, and retire it.

That takes two independent sources. The guards must show that another key has voted at a later height, which a hostile
replica could arrange. And this replica's own RPC must show that key in a block and the old key outside the validator
set, which a faulty node could claim.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from cmkms.common.reports import KeyState
from cmkms.core.errors import DiskError
from cmkms.core.votes.names import KeyId
from cmkms.nodes.voting_key import KeyStanding
from cmkms.problems.keys import ForeignKey
from cmkms.replica.chain.chain import Chain
from cmkms.replica.ports import KeyHome
from cmkms.replica.rotation.keys import ValidatorKeys

RETIRED_AFTER_HEIGHTS: Final = 10
"""Another node of the validator may be a few blocks behind, and still ask for votes by the old key."""
_TURN_HEIGHTS: Final = 3
"""Replicas retire a key in turn, so that they do not all reload their keys at once."""


class Retirement:
    """The replaced keys of all chains."""

    def __init__(self, home: KeyHome, me: str) -> None:
        self._home = home
        self._me = me
        self._replaced: set[KeyId] = set()

    def is_replaced(self, key_id: KeyId) -> bool:
        """Return whether a key's successor is in a block."""
        return key_id in self._replaced

    def standing(self, key: Chain) -> KeyStanding:
        entry = self._home.stored.get(key.key_id)
        is_foreign = entry is not None and entry.is_foreign
        height = 0 if is_foreign else key.guards.voted_height
        return KeyStanding(key.key.address, height, self.is_replaced(key.key_id), is_foreign)

    def step(self, keys: ValidatorKeys) -> None:
        self._find_foreign(keys)
        successor = keys.in_use.key_id
        for key_id in keys.having(KeyState.SIGNING):
            old = keys.served.get(key_id)
            if old is None or keys.heights[key_id] >= keys.heights[successor]:
                continue
            if key_id not in self._replaced and not _chain_shows_change(old, keys.in_use):
                continue
            self._replaced.add(key_id)
            turn = sum(member.id < self._me for member in old.roster.members) if old.roster else 0
            if keys.heights[successor] >= keys.heights[key_id] + RETIRED_AFTER_HEIGHTS + turn * _TURN_HEIGHTS:
                record = old.guard.record
                if record is not None and record.armed and not record.is_exported and not old.guard.disabled:
                    with suppress(DiskError):  # That disables the guard, which has the same effect.
                        old.guard.give_away()
                self._home.retire(old.loaded, _last_height(keys, key_id), successor)

    def _find_foreign(self, keys: ValidatorKeys) -> None:
        """A true successor first signs after its predecessor's last vote. One that signs earlier is someone else's."""
        candidates = [key_id for key_id in keys.served if keys.entry(key_id).is_candidate]
        last_vote = max((height for key_id, height in keys.heights.items() if key_id not in candidates), default=0)
        for key_id in candidates:
            report = keys.served[key_id].on_chain.newest_report
            if report is not None and 0 < report.signed <= last_vote and not keys.entry(key_id).is_foreign:
                self._home.discard(key_id, ForeignKey(report.signed), is_foreign=True)


def _last_height(keys: ValidatorKeys, key_id: KeyId) -> int:
    """Return where a replaced key stopped. A replica that missed its last votes takes that from the others."""
    own, others = keys.heights[key_id], keys.served[key_id].guards.others
    if any(key_id in other.guards for other in others):
        return own
    reported = (other.key_table(keys.chain).retired_at for other in others)
    return max([own, *(height for height in reported if height < keys.in_use.guards.voted_height)])


def _chain_shows_change(old: Chain, new: Chain) -> bool:
    """Return whether the RPC shows the new key in a block and the old one outside the set; if not, ask it again."""
    of_old, of_new = old.on_chain.newest_report, new.on_chain.newest_report
    if of_old is not None and of_new is not None and of_old.is_outside and of_new.signed > old.guards.voted_height:
        return True
    old.rpc.ask(0)
    new.rpc.ask(0)
    return False
