"""Compares the signatures of this key in the chain's blocks with those that the replicas made.

Each signature is verified, whichever replica reports it. If the replicas did not make it, the guard is raised. Another
signer uses the key if the replicas signed something else there, or if most guards are still below and in no doubt.
After two such heights this replica signs nothing until an operator decides.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.cluster.peers.messages import ObservedPrecommit
from cmkms.core.errors import DiskError
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, place_of
from cmkms.core.votes.names import signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.chain.handover_to_other_signer import KeyHandover
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Environment, Send
from cmkms.signing.released_signatures import Signatures

WARNING_SECONDS: Final = 600.0
"""How long the warning about another signer lasts after its last signature. The RPC is polled every minute or less."""
SETTLED_SECONDS: Final = 1.0
"""Within this time the others report the watermarks of their guards, or their silent connections are closed."""
CONFIRMING_SECONDS: Final = 10
"""After a first such height votes wait for this time, and the next blocks are checked."""
_AGAIN_SECONDS: Final = 2
_MAX_UNCHECKED: Final = 64
_JAIL_DELAY: Final = 2
"""A jailed validator stays in the set for the next block, so only a vote after that proves an unjail."""
HEIGHTS: Final = 2
"""Another signer soon makes a second signature. A false alarm would stop the validator, and would need two, too."""


class _Sighting(NamedTuple):
    """A precommit in a block, when this replica saw it, and the roster that was in force then."""

    hrs: HRS
    sign_bytes: bytes
    seen_at: float
    roster: Roster | None


class OnChainSignatures:
    """The signatures of this key on the chain, as one replica sees them."""

    def __init__(
        self,
        guards: GuardSet,
        signatures: Signatures,
        key_handover: KeyHandover,
        ask_nodes: Callable[[int], None],
        environment: Environment,
        send: Send,
        *,
        in_shares: bool,
    ) -> None:
        """`ask_nodes`: see `RpcNodes.ask`."""
        self._guards = guards
        self._signatures = signatures
        self._key_handover = key_handover
        self._ask_nodes = ask_nodes
        self._others = guards.others
        self._environment = environment
        self._send_to = send
        self._in_shares = in_shares
        self._reports: dict[str, OnChain] = {}
        self._last_record = OnChain()
        """The last report that showed whether the validator is jailed."""
        self._unchecked: deque[_Sighting] = deque(maxlen=_MAX_UNCHECKED)
        """The precommits of this key in blocks that have not been compared with the guards yet, the lowest first."""
        self._elsewhere: set[int] = set()
        """Heights at which another signer has signed."""
        self._seen_at = 0.0
        self._stopped_at = 0
        self._confirming_until = 0.0

    @property
    def newest_report(self) -> OnChain | None:
        """The report of the node with the highest block; None if no node is asked."""
        newest = max(self._reports.values(), key=lambda reported: (not reported.trouble, reported.height), default=None)
        if newest is None or not (newest.trouble or newest.is_outside):
            return newest
        voted, last = self._guards.own.claim.hrs.height, self._last_record
        if newest.is_outside and voted > newest.height:
            newest = replace(newest, is_outside=False)  # Its node has asked for votes since, so the key is in the set.
        # A node that cannot tell does not release the validator from jail. A later vote does, or a reset of the chain.
        was_reset = not newest.trouble and newest.height < last.height
        if newest.has_record or was_reset or voted >= last.height + _JAIL_DELAY:
            return newest
        return replace(
            newest, is_jailed=last.is_jailed, jailed_until=last.jailed_until, is_tombstoned=last.is_tombstoned
        )

    @property
    def penalties(self) -> tuple[bool, bool]:
        """Whether the validator was jailed, and tombstoned, when a node last knew. Cheaper than `newest_report`."""
        return self._last_record.is_jailed, self._last_record.is_tombstoned

    def observe_node(self, node: str, reported: OnChain, precommits: Iterable[tuple[bytes, bytes]]) -> None:
        """Store a node's report, with the sign-bytes and signatures of this key's precommits in the last blocks."""
        self._reports[node] = reported
        if reported.has_record:
            self._last_record = reported
        for sign_bytes, signature in precommits:
            if self._guards.files.verify(sign_bytes, signature):
                self._observe_verified(sign_bytes)
                for other in self._others:
                    self._send_to(other.member, ObservedPrecommit(self._guards.key_id, sign_bytes, signature))

    def observe(self, sign_bytes: bytes, signature: bytes) -> None:
        """Handle such a precommit, from another replica."""
        if self._guards.files.verify(sign_bytes, signature):
            self._observe_verified(sign_bytes)

    def _observe_verified(self, sign_bytes: bytes) -> None:
        try:
            chain_id, hrs = place_of(sign_bytes)
        except SignBytesError:
            return
        if not signs_for(self._guards.key_id, chain_id):
            return
        ours = self._signatures.precommits.get(hrs)
        if self._is_from_before(hrs) or self._was_reset(sign_bytes):
            return
        if ours is not None and ours != sign_bytes:
            self._found_elsewhere(hrs)
        elif ours is None and (not self._unchecked or hrs > self._unchecked[-1].hrs):
            self._unchecked.append(_Sighting(hrs, sign_bytes, self._others.clock(), self._guards.roster))

    def _is_from_before(self, hrs: HRS) -> bool:
        """Whether it is from before the current member list. All guards may have been lowered since."""
        signatures = self._signatures
        last = signatures.last
        return last is not None and last.hrs >= hrs and last.roster_number < signatures.roster_number

    def _was_reset(self, sign_bytes: bytes) -> bool:
        """Whether it is from the chain before a reset, for which the guards were lowered."""
        roster, record = self._guards.roster, self._guards.local.record
        if roster is None or not roster.lowered or record is None:
            return False
        return parse_sign_bytes(sign_bytes).timestamp.seconds <= record.accepted_at

    def recheck(self) -> None:
        """Check whether the guards know the newest signature about which they have had time to report."""
        guards, roster, now = self._guards, self._guards.roster, self._others.clock()
        settled = [sighting for sighting in self._unchecked if now >= sighting.seen_at + SETTLED_SECONDS]
        if not settled or roster is None:
            return
        hrs, sign_bytes, _, seen_under = settled[-1]
        claims = [guard.claim for guard in guards.all.values() if guard.claim.answers_for(roster.id)]
        sure, needed = [claim for claim in claims if claim.is_sure], majority(len(roster.members))
        # If so many guards have not accepted it, the others are too few. With key shares one of them may lie.
        denying = len(roster.members) - roster.needed + (2 if self._in_shares else 1)
        if len(claims) < needed:
            return
        for _ in settled:
            self._unchecked.popleft()
        was_reset_since = roster.lowered and roster != seen_under
        if was_reset_since or sum(claim.hrs >= hrs for claim in sure) >= needed or self._is_from_before(hrs):
            return
        if sum(claim.hrs < hrs for claim in sure) >= denying:
            self._found_elsewhere(hrs)
        record = guards.local.record
        if record is not None and record.armed and hrs > record.hrs:
            with suppress(DiskError):  # The guard is disabled then, and reports it.
                guards.local.raise_to(hrs, sign_bytes, elsewhere=True)

    def _found_elsewhere(self, hrs: HRS) -> None:
        now = self._others.clock()
        if hrs.height not in self._elsewhere:
            self._environment.log.critical(
                "another signer uses this key", chain=self._guards.key_id, signed_at=str(hrs)
            )
        if not self.signed_elsewhere:
            self._confirming_until = now + CONFIRMING_SECONDS
            for seconds in range(_AGAIN_SECONDS, CONFIRMING_SECONDS, _AGAIN_SECONDS):
                self._environment.timer(seconds, lambda: self._ask_nodes(0))
        self._elsewhere.add(hrs.height)
        self._seen_at = now
        if sum(height > self._stopped_at for height in self._elsewhere) >= HEIGHTS:
            self._stopped_at, self._confirming_until = max(self._elsewhere), 0.0
            self._key_handover.try_give_away()

    @property
    def is_confirming(self) -> bool:
        """Whether votes wait, because the next block may show another signature by another signer."""
        return self._confirming_until > 0 and self._others.clock() < self._confirming_until

    @property
    def signed_elsewhere(self) -> int:
        """The height of the last signature that another signer made; 0 if there was none lately."""
        is_recent = self._others.clock() < self._seen_at + WARNING_SECONDS
        return max(self._elsewhere, default=0) if is_recent else 0
