"""Decide when a key has been permanently replaced, and retire it.

We require two independent sources, because either source alone could be wrong. The guards must show that another key
has voted at a later height, which a malicious replica could arrange. This replica's own RPC endpoint must also show
that key in a block and the old key outside the validator set, which a faulty node could misreport.

Blocks and votes stop when the chain halts or the validator is down. A replica that was not watching before then would
keep the key indefinitely, so it may follow the other members instead, once its own endpoint shows that the key has left
the set.
"""

from contextlib import suppress
from typing import Final

from cmkms.common.reports import KeyState
from cmkms.core.errors import DiskError
from cmkms.core.votes.names import KeyId, number_of
from cmkms.nodes.key_choice import KeyStanding
from cmkms.problems.keys import ForeignKey
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import LATEST_BLOCKS, KeyHome
from cmkms.replica.rotation.validator_keys import ValidatorKeys, last_vote, watermark_height

RETIRED_AFTER_HEIGHTS: Final = 10
"""Heights to wait before retiring a key. Another of the validator's nodes may lag and still need the old key."""
_MIN_MEMBERS_TO_FOLLOW: Final = 2
"""A jailed validator's key is outside the set too, so following a single member would let it retire the working key."""


class Retirement:
    """Tracks and retires the replaced keys of all chains."""

    def __init__(self, home: KeyHome) -> None:
        self._home = home
        self._replaced: set[KeyId] = set()
        self._retired_by_peers: set[KeyId] = set()
        """The keys that the other members have retired. That alone only keeps them from being offered to a node."""

    def is_replaced(self, key_id: KeyId) -> bool:
        """Return True if the key's successor has signed a block."""
        return key_id in self._replaced

    def standing(self, key: OpenKey) -> KeyStanding:
        """Return the facts that decide whether a node is offered this key."""
        entry = self._home.stored.get(key.key_id)
        is_foreign = entry is not None and entry.is_foreign
        last_vote_height = 0 if is_foreign else last_vote(key)  # Another validator's votes do not count as ours.
        is_withheld = self.is_replaced(key.key_id) or key.key_id in self._retired_by_peers
        return KeyStanding(key.address, last_vote_height, is_withheld, is_foreign)

    def follow_members(self, keys: ValidatorKeys) -> None:
        """Note which of a chain's older keys the other members have retired."""
        current_number = number_of(keys.in_use.key_id)
        older_keys = [key_id for key_id in keys.served if number_of(key_id) < current_number]
        # The set covers all chains, so replace only this chain's entries.
        self._retired_by_peers -= keys.served.keys()
        self._retired_by_peers |= {key_id for key_id in older_keys if _members_have_retired(keys, key_id)}

    def step(self, keys: ValidatorKeys) -> None:
        """Retire the keys that the current key has replaced for good."""
        self._discard_foreign(keys)
        successor = keys.in_use.key_id
        for key_id in keys.in_state(KeyState.SIGNING):
            old = keys.served.get(key_id)
            if old is None or keys.last_vote_heights[key_id] >= keys.last_vote_heights[successor]:
                continue  # The current key has not voted later than this one, so it has not replaced it.

            # The chain must confirm the replacement, once. If the members have already retired the key, it only has to
            # show that the key has left the validator set.
            is_retired_by_peers = _members_have_retired(keys, key_id)
            needs_block = not is_retired_by_peers
            is_replaced = key_id in self._replaced or _confirm_with_chain(old, keys.in_use, needs_block=needs_block)
            if not is_replaced:
                continue
            self._replaced.add(key_id)

            # Keep the key for a few more heights, in case one of the validator's nodes lags and still needs it.
            if (
                is_retired_by_peers
                or keys.last_vote_heights[successor] >= keys.last_vote_heights[key_id] + RETIRED_AFTER_HEIGHTS
            ):
                _stop_guard(old)
                self._home.retire(old.loaded, _last_height(keys, key_id), successor)

    def _discard_foreign(self, keys: ValidatorKeys) -> None:
        """Discard candidate keys that belong to another validator.

        A real successor starts signing only after its predecessor's last vote, so a key is not ours if one of our own
        keys appears in the same block or a later one. The finding is permanent, so both signatures must be on chain.
        """
        candidates = [key_id for key_id in keys.served if keys.entry(key_id).is_candidate]
        own_keys = [key for key_id, key in keys.served.items() if key_id not in candidates]
        # Find the last block that one of our own keys has signed. A signature above the key's watermark is from before
        # a reset, and says nothing about the heights after it.
        own_blocks = [_last_block(key) for key in own_keys if _last_block(key) <= watermark_height(key)]
        last_own_block = max(own_blocks, default=0)
        for key_id in candidates:
            candidate_block = _last_block(keys.served[key_id])
            if not candidate_block or keys.entry(key_id).is_foreign:
                continue  # The candidate has signed no block, or has been discarded as foreign already.
            if candidate_block <= last_own_block:
                self._home.discard(key_id, ForeignKey(candidate_block), is_foreign=True)
            elif last_own_block:
                # The keys are polled separately, so our own keys' reports may just be older. Refresh them.
                for key in own_keys:
                    key.rpc.ask(LATEST_BLOCKS)


def _stop_guard(key: OpenKey) -> None:
    """Make a retired key's guard refuse all votes, unless it already does."""
    record = key.guard.record
    if record is None or not record.armed:
        return
    if record.is_exported or key.guard.disabled:
        return
    with suppress(DiskError):  # This disables the guard, which has the same effect.
        key.guard.mark_exported()


def _last_block(key: OpenKey) -> int:
    """Return the latest of the recent blocks in which RPC shows a signature by this key, or 0."""
    report = key.on_chain.newest_report
    return 0 if report is None else report.signed


def _last_height(keys: ValidatorKeys, key_id: KeyId) -> int:
    """Return a replaced key's last height, using the peers' reports if this replica missed its last votes."""
    own_height = keys.last_height(key_id)
    others = keys.served[key_id].guards.others
    if any(key_id in other.guards for other in others):
        return own_height  # This already takes the reports of the peers' guards into account.
    # No peer has a guard for the key anymore, so use the heights at which they retired it.
    reported_heights = (other.key_table(keys.chain).retired_at for other in others)
    successor_height = keys.last_vote_heights[keys.in_use.key_id]
    plausible_heights = [height for height in reported_heights if height < successor_height]
    return max([own_height, *plausible_heights])


def _members_have_retired(keys: ValidatorKeys, key_id: KeyId) -> bool:
    """Return True if a majority of the other members sign with the current key and no longer have this one."""
    retired_count = 0
    for other in keys.member_peers:
        states = {report.key_id: report.state for report in other.key_table(keys.chain).keys}
        if key_id not in states and states.get(keys.in_use.key_id) is KeyState.SIGNING:
            retired_count += 1
    return retired_count >= max(keys.peer_majority, _MIN_MEMBERS_TO_FOLLOW)


def _confirm_with_chain(old: OpenKey, new: OpenKey, *, needs_block: bool) -> bool:
    """Return True if RPC shows the old key outside the set and, with `needs_block`, the new key in a block.

    Otherwise, have both keys polled again, so that a later call can succeed.
    """
    report = old.on_chain.newest_report
    has_left_set = report is not None and report.is_outside
    lacks_block = needs_block and _last_block(new) <= last_vote(old)
    if has_left_set and not lacks_block:
        return True
    old.rpc.ask(LATEST_BLOCKS)
    new.rpc.ask(LATEST_BLOCKS)
    return False
