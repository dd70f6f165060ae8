"""The state of one chain at one replica, which the parts of `replica/chain/chain.py` share: guard, key and members."""

from __future__ import annotations

from typing import Final

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.expected_guard import ExpectedGuard
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.membership.voting import VotingGuard
from cmkms.keys.state_file import SignState
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.ports import ReplicaInfo
from cmkms.signing.quorum import MajorityQuorum
from cmkms.signing.released_signatures import Signatures
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.signer import Signer


class OpenedChain(LoadedKey, frozen=True, kw_only=True):
    """A chain as it was opened: its guard, which may be refused, and the content of its marker.

    `never_signed`: the operator's statement for this start.
    """

    guard: VotingGuard
    disk: Disk
    released: SignState | None = None
    marker: ExpectedGuard | None = None
    never_signed: bool = False


class ChainState:
    """The state that all parts of a chain use. `ReplicaChain` connects these parts."""

    signer: Signer
    """Signs requests, or holds them."""

    def __init__(self, info: ReplicaInfo, opened: OpenedChain, others: OtherReplicas, sharing: Sharing | None) -> None:
        """`sharing`: the key shares, if the key is split."""
        self._info = info
        self.others: Final = others
        self.opened: Final = opened
        self.key_id: Final = opened.files.key_id
        self.chain_id: Final = opened.files.chain_id
        self.config: Final = opened.config
        self.files: Final = opened.files
        self.disk: Final = opened.disk
        self.key: Final = opened.key
        self.guard: Final = opened.guard
        self.sharing: Final = sharing
        self.signatures: Final = Signatures(opened.released)
        self.roster: Roster | None = None
        """The member list in force; None while the chain is not active."""
        self.majority: MajorityQuorum | None = None
        """Counts the answers of the members' guards."""

    @property
    def claim(self) -> GuardStatus:
        """The guard's status, as the others receive it."""
        raise NotImplementedError

    @property
    def own_guard(self) -> ObservedGuard:
        """This replica's guard, as the others receive it."""
        return ObservedGuard(self._info.me, self._info.identity, self.claim)

    @property
    def peer_guards(self) -> dict[str, ObservedGuard]:
        """The guards of the connected replicas, as they report them."""
        return self.others.guards(self.key_id)

    @property
    def all_guards(self) -> dict[str, ObservedGuard]:
        """The guards of all connected replicas, the own one first."""
        return {self._info.me: self.own_guard, **self.peer_guards}

    def verify(self, sign_bytes: bytes, signature: bytes) -> bool:
        """Return whether this chain's key made `signature`."""
        return self.files.verify(sign_bytes, signature)

    @property
    def phase(self) -> GuardPhase:
        """The phase of the own guard."""
        return self.guard.phase

    @property
    def is_closed(self) -> bool:
        """Whether the own guard accepts nothing until the next member list is in force."""
        return self.guard.closed is not None and self.roster is not None and self.roster.has(self.own_guard.member)

    @property
    def is_active(self) -> bool:
        """Whether the members are known."""
        return self.majority is not None

    def activated(self) -> None:
        """The own guard is armed. Ask it and the other members from now on."""
        raise NotImplementedError

    def follow(self, roster: Roster) -> None:
        """Ask the members of this list from now on."""
        raise NotImplementedError
