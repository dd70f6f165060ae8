"""The replies of the control protocol.

The JSON names are shared with earlier releases and must not change. A new field needs an entry in `compat.py`, unless
it has a default and is omitted with it.
"""

from __future__ import annotations

from msgspec import Struct, field

from cmkms.common.reports import KeyState
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.signing.shares.status import SharesStatus


class Refusal(Struct, frozen=True, omit_defaults=True):
    """Sent in place of any reply when a request fails. `code` identifies the failures that clients act on."""

    reason: str = field(name="why", default="the replica refused, and gave no reason")
    code: str | None = None


class Done(Struct, frozen=True):
    """Acknowledges a request that has no result."""


# ---------------------------------------------------------------------------------------------------------- the process


class StatusReply(Struct, frozen=True):
    """The document that `/status` serves, as JSON text."""

    document: str = field(name="status")


class ReloadReply(Struct, frozen=True):
    """Acknowledges a reload. `reason` is always empty, and remains part of the wire format."""

    reason: str = field(name="why", default="")


class SettingsReply(Struct, frozen=True):
    """The settings that came from flags or the environment: the value and its source, by variable name."""

    settings: dict[str, tuple[str, str]]


class MaintenanceReply(Struct, frozen=True):
    """The end of the maintenance window in RFC 3339; empty if there is no window."""

    until: str


class SetPeersReply(Struct, frozen=True):
    """Whether the replica restarts to load the new peer list."""

    is_restarting: bool = field(name="anew")


# ------------------------------------------------------------------------------------------------------------- the keys


class ServedKey(Struct, frozen=True):
    """One live key, as the control socket reports it.

    Attributes:
        id: The key id.
        is_outgoing: Whether the key is on its way out, so that no command waits for it.
        is_active: Whether it has members.
        in_shares: Whether it is in key shares.
        is_exported: Whether a member has stopped signing with it for another signer.
        height: The highest height that a guard reports for it.
    """

    id: KeyId
    is_outgoing: bool = False
    is_active: bool = True
    in_shares: bool = False
    is_exported: bool = False
    height: int = 0

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.id)

    @property
    def is_current(self) -> bool:
        """Whether the key signs now, or will as soon as its transaction is in a block."""
        return self.is_active and not self.is_outgoing


class KeysReply(Struct, frozen=True):
    """The live keys of a chain, starting with the one in use."""

    keys: list[ServedKey]


class KeyHistory(Struct, frozen=True, kw_only=True):
    """What a replica knows about the past use of a key, and how far its activation has come.

    Attributes:
        key_id: The key.
        is_active: Whether any guard has been activated.
        signers: The members, once the key is active.
        waiting_for: What keeps the key from signing, for display; empty if nothing does.
        pub_key: The public key in hex.
        members: The replicas that would activate the key.
        peer_list_error: Why the peer lists cannot activate a further chain, with the remedy; empty if they can.
        absent: The reason for each replica whose guard is unknown.
        node_count: The connected nodes of all chains.
        chain_node_count: The connected nodes of this chain.
        foreign_node: The address of a node that accepts connections but uses no replica; empty if there is none.
        requested_height: A height that the chain has reached: a node requested it, or the key signed the one below.
        is_requesting: Whether a node is waiting for a vote. Only then is `requested_height` the current height.
        latest_block: The latest block according to the RPC. It can raise the starting height, but cannot set it.
        rpc_responds: Whether an RPC endpoint responds, so that the guards can query what the key has signed.
        has_rpc: Whether `rpc` is configured at all.
        rpc_lag: Why the RPC node lacks the latest blocks; empty if it is current.
        request_age: Seconds since a node first requested `requested_height`.
        initial_watermarks: The initial watermark that each replica found in its home.
        guard_errors: The reason for each guard that refuses to start.
        highest_vote: The highest vote that a guard has accepted.
        state_file: Where this replica looks for another signer's state.
        skipped_height: The last height that the guards skip because another signer may have signed it; 0 for none.
        is_exported: Whether the key was exported to another signer, so that the replicas sign nothing.
        node_problems: The reason for each node of this chain that this replica is not connected to.
        rpc_problems: The cause and remedy for each failing RPC endpoint.
    """

    key_id: KeyId = field(name="chain")
    is_active: bool = field(name="begun")
    signers: tuple[str, ...] = field(name="signing")
    waiting_for: str = field(name="why")
    pub_key: str
    members: tuple[str, ...]
    peer_list_error: str = field(name="outdated")
    absent: dict[str, str]
    node_count: int = field(name="nodes")
    chain_node_count: int = field(name="served")
    foreign_node: str = field(name="elsewhere")
    requested_height: int = field(name="asked")
    is_requesting: bool = field(name="asks")
    latest_block: int = field(name="newest")
    rpc_responds: bool = field(name="rpc")
    has_rpc: bool
    rpc_lag: str = field(name="behind")
    request_age: float = field(name="asked_seconds")
    initial_watermarks: dict[str, InitialWatermark] = field(name="found")
    guard_errors: dict[str, str] = field(name="refused")
    highest_vote: HRS = field(name="stands")
    state_file: str
    skipped_height: int = field(name="skipped")
    is_exported: bool = field(name="left")
    node_problems: tuple[str, ...] = field(name="node_troubles")
    rpc_problems: tuple[str, ...]

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)

    @property
    def states(self) -> dict[str, InitialWatermark]:
        """The state files that replicas have in their homes."""
        found = self.initial_watermarks.items()
        return {member: state for member, state in found if state.kind is WatermarkKind.STATE}


class SigningState(Struct, frozen=True, kw_only=True):
    """Whether the guards of a chain still sign, after a request to export, to reclaim or to open a height.

    Attributes:
        stopped: How many members have stopped signing with the key in use.
        needs_second_replica: Whether the request takes effect only once it is repeated on another replica.
        can_sign: Whether enough members remain to sign with any current key.
        highest_vote: The highest vote that a guard has accepted for any key of the chain.
    """

    stopped: int = field(name="left")
    needs_second_replica: bool
    can_sign: bool
    highest_vote: HRS = field(name="stands")


class ExportReply(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields of `SigningState` after an export. If the export is postponed, only `stopped` and the cause are set.

    Attributes:
        serving: The replicas that a node is still connected to, for display.
        is_returning: Whether a member still announces the last reclaim, which would undo the export.
    """

    stopped: int = field(name="left")
    needs_second_replica: bool | None = None
    can_sign: bool | None = None
    highest_vote: HRS | None = field(name="stands", default=None)
    serving: str | None = field(name="served", default=None)
    is_returning: bool = False


# ------------------------------------------------------------------------------------------------------- the membership


class MachinesReply(Struct, frozen=True, kw_only=True):
    """The replicas of the cluster, as one of them sees them.

    Attributes:
        me: The replica that replies.
        members: For each active key, the identity of each member in hex.
        guard_problems: For each key, the problem of each member whose guard is unusable.
        peers: The lines of the local peer list.
        lines: The peer line of every known replica.
        outdated: The replicas that run a release too old for membership changes.
        is_catching_up: Whether this replica is still connecting, or fetching keys.
        is_cut_off: Whether it reaches too few replicas to know the current membership.
        others_sign: Whether another replica has an active guard.
        unreachable: The reason for each replica that is not connected.
    """

    me: str
    members: dict[KeyId, dict[str, str]] = field(name="signing")
    guard_problems: dict[KeyId, dict[str, str]] = field(name="troubles")
    peers: list[str] = field(name="listed")
    lines: dict[str, str]
    outdated: list[str] = field(name="older")
    is_catching_up: bool = field(name="catching_up")
    is_cut_off: bool = field(name="cut_off")
    others_sign: bool
    unreachable: dict[str, str] = field(name="unreached")


class RenewGuardReply(Struct, frozen=True):
    """Whether the local guard was lost, and is now being replaced."""

    is_renewing: bool = field(name="asked")


class PlanReply(Struct, frozen=True, kw_only=True):
    """The effect that a membership change would have.

    Attributes:
        key_id: The key.
        has_effect: Whether anything would change.
        generation: The number of the roster that the plan is based on.
        members: The members afterwards.
        identities: Their identities in hex.
        former_members: The members before.
        new: The members that get a new guard.
        away: The members that stay, although they are offline or their guard is unusable.
        dropped: The members that leave.
        quorum_size: How many guards must accept a vote afterwards.
        approvals: On how many replicas an operator has to approve the change.
        lowers_to: The watermark after a reset, for display; None for any other change.
        watermark: The highest watermark of any guard, for display.
    """

    key_id: KeyId = field(name="chain")
    has_effect: bool = field(name="changes")
    generation: int = field(name="from")
    members: list[str]
    identities: dict[str, str]
    former_members: list[str] = field(name="before")
    new: list[str]
    away: list[str]
    dropped: list[str]
    quorum_size: int = field(name="together")
    approvals: int
    lowers_to: str | None
    watermark: str = field(name="at")


class Progress(Struct, frozen=True, kw_only=True):
    """The current membership of a key, and the state of a change to it.

    Attributes:
        key_id: The key.
        is_under_way: Whether a change has been approved or is being voted on.
        waiting_for: What delays the change, for display; empty if nothing does.
        generation: The number of the current roster; 0 if the key is inactive.
        members: The current members.
        quorum_size: How many guards must accept a vote.
        lagging: The members that have not adopted the roster, and former members that still hold a share.
        in_shares: Whether the key is in key shares.
        guards: The state of each connected guard, for display.
        lower_to: The height of an approved watermark reset.
        approved_by: The replicas on which the pending change has been approved.
    """

    key_id: KeyId = field(name="chain")
    is_under_way: bool = field(name="under_way")
    waiting_for: str = field(name="why")
    generation: int
    members: list[str]
    quorum_size: int = field(name="together")
    lagging: list[str] = field(name="left_behind")
    in_shares: bool
    guards: dict[str, str]
    lower_to: int | None
    approved_by: list[str] = field(name="approved")


# -------------------------------------------------------------------------------------------------- shares and rotation


class SharesReply(SharesStatus, frozen=True, kw_only=True, omit_defaults=True):
    """The state of a key's shares and, for a whole key, what prevents a split.

    Attributes:
        needs_reopening: Whether the replica has to reopen its keys first.
        is_external: Whether the key is in a store or device that gives the replica no copy.
    """

    needs_reopening: bool = False
    is_external: bool = False


class RotationPlan(Struct, frozen=True):
    """What `cmkms key rotate` is about to do.

    Attributes:
        key_id: The key to offer, which is created unless it is pending already.
        in_shares: Whether a key that is created will be in shares.
        signing: The id of the key in use, with its `address` and the `height` of its last vote.
        rpc: The nodes that this replica asks which key votes.
        states: The states of the keys that exist.
    """

    key_id: KeyId
    in_shares: bool
    signing: KeyId
    address: str
    height: int
    rpc: tuple[str, ...]
    states: dict[KeyId, KeyState]


class RotationPlanReply(Struct, frozen=True):
    """Carries a `RotationPlan`."""

    plan: RotationPlan


class RotationProgress(Struct, frozen=True, kw_only=True):
    """How far the new key of a rotation has come.

    Attributes:
        key_id: The new key.
        pub_key: Its public key in hex; empty until it has been generated.
        waiting_for: Why it is not ready, for display; empty once it is.
        needs_operator: Whether waiting will not help.
    """

    key_id: KeyId = field(name="chain")
    pub_key: str
    waiting_for: str = field(name="waiting")
    needs_operator: bool


class AbortRotationReply(Struct, frozen=True):
    """The key to discard, and the connected members on which it is still pending."""

    key_id: KeyId = field(name="key")
    pending_on: list[str]
