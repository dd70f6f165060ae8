"""A validator's next key: one replica makes it, and gives it to those that have the whole key of today.

The chain does not know a new key yet, so nothing can be signed twice with it. Nobody gets one who could not sign
already. Each replica writes it to its own home or store (`install`), and a new key's guards begin by themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from cmkms.cluster.environment import Environment
from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.messages import NewKey
from cmkms.core.errors import CmkmsError, DiskError
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER, place_of
from cmkms.core.votes.names import chain_of, next_name, number_of
from cmkms.keys.file import encode_key, generate_key, parse_key
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.replica.chain.chain import ReplicaChain
from cmkms.signing.shares.sharing import Sharing

_RECEIVED: Final = Path("the key of another replica")
RETIRED_AFTER_HEIGHTS: Final = 10
"""The chain does not return to an old key, but another node of the validator may be some blocks behind."""
_TURN_HEIGHTS: Final = 3


class Install(Protocol):
    """Stores a new key on this machine, and begins to serve it. None: the replicas make it in shares.

    `is_made`: it was made here a moment ago.
    """

    def __call__(self, name: str, key: WholeKey | None, *, is_made: bool) -> None: ...


def _install_nowhere(name: str, key: WholeKey | None, *, is_made: bool) -> None:
    """Do nothing."""


class KeyRotation:
    """The next keys of all chains, as one replica sees them."""

    def __init__(
        self,
        chains: Mapping[str, ReplicaChain],
        sharings: Mapping[str, Sharing],
        others: OtherReplicas,
        environment: Environment,
    ) -> None:
        self._chains = chains
        self.sharings = sharings
        self._others = others
        self._environment = environment
        self._made: dict[str, WholeKey] = {}
        self.install: Install = _install_nowhere
        """Called with a new key, perhaps several times."""
        self.retire: Callable[[ReplicaChain], None] = lambda _chain: None
        """Called with a key that signs nothing any more, perhaps several times."""

    # -------------------------------------------------------------------------------------------------- by the operator

    def make_next(self, chain_id: str | None, *, shares: bool = False) -> tuple[str, ReplicaChain | None]:
        """Make the next key of a chain, unless there is one; returns it with what it waits for, or why there is none.

        `shares`: all replicas make it together, and none of them has it. A key in shares gets no other successor.
        To be called repeatedly, until it waits for nothing. So an interrupted command can be repeated, too.
        """
        known = {chain_of(name) for name in self._chains}
        newest = self._newest(chain_id or (known.pop() if len(known) == 1 else ""))
        if newest is None:
            return f"which chain? This replica serves {', '.join(self._chains)}", None
        shares = shares or newest.sharing is not None
        # Another replica may have made a whole key, which it then has.
        if not _may_be_replaced(newest) and shares == (newest.sharing is not None):
            why = "" if newest.is_active else self._begin(newest)
            ready = {member for member, guard in newest.all_guards.items() if guard.claim.phase is GuardPhase.ARMED}
            late = ", ".join(member for member in self._others.members if member not in ready)
            return why or (f"the new key is not ready on {late}" if late else ""), newest
        if why := self._refusal(newest, shares=shares):
            return why, None
        if why := self._obstacle(newest):
            return why, newest
        name = next_name(newest.chain_id)
        leader, _ = self._others.leader()
        if shares:
            self.install(name, None, is_made=True)
        elif leader == self._others.me:
            # Two replicas never make one each. The key stays the same until it is stored.
            key = self._made.setdefault(name, generate_key(KEY_TYPES[newest.key.type_name]))
            self.install(name, key, is_made=True)
        elif not self._environment.send(leader, NewKey(newest.chain_id, makes=True)):
            return "no replica is the leader: run this again in a moment", None
        sharing = self.sharings.get(name)
        return f"the replicas make {name}{f': {sharing.why}' if sharing and sharing.why else ''}", newest

    def _begin(self, new: ReplicaChain) -> str:
        """Let the guards of a key begin that was made before this process started; returns why not."""
        reported = new.on_chain.newest_report
        if reported is not None and not reported.trouble and not reported.is_outside:
            return f"the chain uses {new.chain_id} already, and its guards here are lost: restore nothing, ask for help"
        return new.begin(NEVER_SIGNED, self._others.members)

    def _refusal(self, newest: ReplicaChain, *, shares: bool) -> str:
        """Return what an operator has to change before there can be a new key."""
        chain_id, record = newest.chain_id, newest.guard.record
        signed = newest.released or (record.sign_bytes if record else None)
        if signed and place_of(signed)[0] != chain_of(chain_id):
            return f"cannot rotate the key of {chain_id}: its chain id ends in the suffix that numbers rotated keys"
        if not newest.config.rpc:
            return (
                f"rpc is missing for chain {chain_id}: the replicas read there which key votes. Add the RPC of a node "
                f"to config.toml on every machine"
            )
        if shares and (why := KEY_TYPES[newest.key.type_name].why_not_in_shares):
            return why
        if shares and newest.config.raw_bytes:
            return f"{chain_id} has raw_bytes, which a new key in shares cannot sign yet"
        if not shares and not isinstance(newest.key, WholeKey):
            return (
                f"the key of {chain_id} is in {newest.config.key.store}, which gives the other replicas no copy. Run "
                f"`cmkms key rotate --shares`, and no machine has the new key"
            )
        return ""

    def _obstacle(self, newest: ReplicaChain) -> str:
        """Return what a new key waits for."""
        # A replica announces it a moment after it has connected.
        if older := [other.member for other in self._others if not other.accepts_new_keys]:
            return f"{', '.join(older)}: an earlier release of cmkms, which has one key only. Upgrade it"
        roster = newest.roster
        if roster is None or not newest.can_sign:
            return f"nothing is signed now: {newest.waiting_for}"
        here = {self._others.me, *(other.member for other in self._others if self._is_member(newest, other))}
        missing = ", ".join(member.id for member in roster.members if member.id not in here)
        return missing and f"{missing}: offline. Start it, because every replica needs the new key"

    # ------------------------------------------------------------------------------------------------ by the others

    def received(self, member: str, message: NewKey) -> None:
        """Another replica announces that it accepts new keys; or this one is to make a key, or gets it."""
        other, newest = self._others.get(member), self._newest(message.chain_id)
        if other is not None and not message.chain_id:
            other.accepts_new_keys = True
        elif other is None or newest is None or not self._is_member(newest, other):
            return
        elif message.makes and _may_be_replaced(newest):
            self.make_next(message.chain_id)
        elif message.chain_id == next_name(newest.chain_id):
            # Who sends a whole key has it. So it replaces no key in shares, and one in shares replaces it before its
            # first vote.
            is_whole = newest.sharing is None
            with suppress(CmkmsError):
                if not message.key and (is_whole or _may_be_replaced(newest)):
                    self.install(message.chain_id, None, is_made=False)
                elif message.key and is_whole and _may_be_replaced(newest):
                    self.install(message.chain_id, parse_key(message.key, _RECEIVED), is_made=False)

    def hand_out(self) -> None:
        """Give a new key to the replicas that do not have it yet, or make it with them; every second."""
        for name, sharing in self.sharings.items():
            for other in self._others if number_of(name) > 1 and not sharing.key else ():
                self._environment.send(other.member, NewKey(name))
                sharing.peer_up(other.member, other.identity)  # It may not have known the name before.
        for name, chain in tuple(self._chains.items()):
            if number_of(name) == 1 or chain.is_active or not isinstance(chain.key, WholeKey):
                continue
            before = self._before(name)
            for other in self._others:
                is_missing = other.accepts_new_keys and name not in other.guards
                if is_missing and before is not None and self._is_member(before, other):
                    self._environment.send(other.member, NewKey(name, key=encode_key(chain.key)))

    def retire_old(self) -> None:
        """Retire each key whose successor has signed for the chain; every second.

        The own guards count the heights since. Only a block shows that the chain uses the new key: another replica can
        have far votes accepted before that.
        """
        for new in [chain for chain in self._chains.values() if _number(chain) > 1]:
            accepted = new.guard.record
            for old in self._keys(new.chain_id):
                record = old.guard.record
                if _number(old) >= _number(new) or record is None or accepted is None or accepted.sign_bytes is None:
                    continue
                # One replica after the other, so that they never all load their keys at once.
                turn = sum(member.id < self._others.me for member in old.roster.members) if old.roster else 0
                if accepted.hrs.height < record.hrs.height + RETIRED_AFTER_HEIGHTS + turn * _TURN_HEIGHTS:
                    continue
                if (reported := new.on_chain.newest_report) is None or not reported.newest_signed:
                    new.on_chain.ask_nodes(0)
                    continue
                if not record.is_gone:
                    with suppress(DiskError):  # Its guard is disabled then, which does the same.
                        old.guard.give_away()
                self.retire(old)

    # ----------------------------------------------------------------------------------------------------------- inside

    def _keys(self, name: str) -> list[ReplicaChain]:
        """Return the keys of a chain, the oldest first."""
        return sorted((one for one in self._chains.values() if chain_of(one.chain_id) == chain_of(name)), key=_number)

    def _newest(self, name: str) -> ReplicaChain | None:
        return next(reversed(self._keys(name)), None)

    def _before(self, name: str) -> ReplicaChain | None:
        earlier = [chain for chain in self._keys(name) if _number(chain) < number_of(name)]
        return next(reversed(earlier), None)

    @staticmethod
    def _is_member(chain: ReplicaChain, other: OtherReplica) -> bool:
        """Whether another replica signs with this key, by the identity that its connection has proven."""
        member = None if chain.roster is None else chain.roster.member(other.member)
        return member is not None and member.identity == other.identity


def _may_be_replaced(chain: ReplicaChain) -> bool:
    """Whether a key has signed. If two replicas made one each, at a change of the leader, both are replaced."""
    is_contested = any(guard.claim.key_hash != chain.files.key_hash for guard in chain.all_guards.values())
    return _number(chain) == 1 or chain.highest_vote > NEVER or is_contested


def _number(chain: ReplicaChain) -> int:
    return number_of(chain.chain_id)
