"""Reply types of the control protocol.

A command may be newer than the running replica, so the JSON field names must not change, and a new field needs a
default.
"""

from collections.abc import Collection
from enum import StrEnum
from typing import Final

from msgspec import Struct, field

from cmkms.common.access import ChainAccess
from cmkms.common.reports import UNUSED_STATE, KeyState
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.keys.state_file import SignState
from cmkms.signing.shares.status import SharesStatus

BUSY: Final = "busy"
"""The `Refusal.code` for a request that was not read because too many are waiting."""
TRY_AGAIN: Final = "try-again"
"""The `Refusal.code` for a request that may be repeated."""
UNKNOWN_REQUEST: Final = "unknown-request"
"""The `Refusal.code` for a request of an unknown type."""


class Refusal(Struct, frozen=True, omit_defaults=True):
    """The reply to any request that fails. `code` identifies the failures that clients handle specially."""

    reason: str = field(name="why", default="the replica refused the request without giving a reason")
    code: str | None = None


class Done(Struct, frozen=True):
    """Acknowledges a request that has no result."""


# -------------------------------------------------------------------------------------------------------------- process


class StatusReply(Struct, frozen=True):
    """The status document served at `/status`, as JSON text."""

    document: str = field(name="status")


class SettingsReply(Struct, frozen=True):
    """Settings from flags or the environment, as `(value, source)` pairs keyed by variable name."""

    settings: dict[str, tuple[str, str]]


class MaintenanceReply(Struct, frozen=True):
    """The end of the maintenance window as an RFC 3339 timestamp, or empty if there is no window."""

    until: str


class SetPeersReply(Struct, frozen=True):
    """Whether the replica is restarting to load the new peer list."""

    is_restarting: bool = field(name="anew")


# ----------------------------------------------------------------------------------------------------------------- keys


class ServedKey(Struct, frozen=True):
    """A live key, as reported over the control socket."""

    id: KeyId
    """The key ID."""
    is_outgoing: bool = False
    """Whether the key is being phased out, in which case commands do not wait for it."""
    is_active: bool = True
    """Whether the key has been activated."""
    in_shares: bool = False
    """Whether the key is split into shares."""
    is_exported: bool = False
    """Whether any member has stopped signing because another signer has the key."""
    is_taken: bool = False
    """Whether that signer was detected, as opposed to given the key by an operator."""
    height: int = 0
    """The highest height reported by any of the key's guards."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.id)

    @property
    def is_current(self) -> bool:
        """Whether the key is signing, or will be as soon as its rotation transaction is included in a block."""
        return self.is_active and not self.is_outgoing


class KeysReply(Struct, frozen=True):
    """A chain's live keys, starting with the current one."""

    keys: list[ServedKey]


class KeyHistory(Struct, frozen=True, kw_only=True):
    """A replica's record of how a key has been used, and the progress of the key's activation."""

    key_id: KeyId = field(name="chain")
    """The key ID."""
    is_active: bool = field(name="begun")
    """Whether any guard has been activated."""
    signers: tuple[str, ...] = field(name="signing")
    """The members, once the key is active."""
    waiting_for: str = field(name="why")
    """Why the key cannot sign, for display. Empty if it can."""
    pub_key: str
    """The hex-encoded public key."""
    members: tuple[str, ...]
    """The replicas that would take part in the activation."""
    peer_list_error: str = field(name="outdated")
    """Why the peer lists prevent activating another chain, with the remedy. Empty if they do not."""
    absent: dict[str, str]
    """The replicas whose guard status is unknown, each with the reason."""
    node_count: int = field(name="nodes")
    """The number of connected nodes across all chains."""
    chain_node_count: int = field(name="served")
    """The number of connected nodes for this chain."""
    foreign_node: str = field(name="elsewhere")
    """The address of a node that accepts connections but uses none of our replicas, if any."""
    may_be_retrying: bool = False
    """Whether that has been so only briefly. The node may then be moving to another of our replicas."""
    requested_height: int = field(name="asked")
    """A height that the chain has reached, because a node requested it or the key signed the previous height."""
    is_requesting: bool = field(name="asks")
    """Whether a node is waiting for a vote. Only then is `requested_height` the current height."""
    latest_block: int = field(name="newest")
    """The latest block according to RPC. It can raise the starting height but cannot establish it."""
    rpc_responds: bool = field(name="rpc")
    """Whether an RPC endpoint is responding, so that the guards can check the key's past signatures."""
    has_rpc: bool
    """Whether `rpc` is configured at all."""
    rpc_lag: str = field(name="behind")
    """Why the RPC node is considered to be behind. Empty if it is up to date."""
    lacks_block_source: bool = False
    """Whether only an operator could supply proof, because nothing shows the chain's blocks."""
    lacks_needed_sentry: bool = False
    """Whether the chain needs the key, and no sentry can waive proof for it."""
    awaits_confirmation: bool = False
    """Whether a vote is being held, and the status advises confirming its height."""
    initial_watermarks: dict[str, InitialWatermark] = field(name="found")
    """The initial watermark that each replica found in its home directory."""
    guard_errors: dict[str, str] = field(name="refused")
    """The guards that refuse to start, each with the reason."""
    highest_vote: HRS = field(name="stands")
    """The highest vote that any guard has accepted."""
    state_file: str
    """The path at which this replica looks for another signer's state file."""
    skipped_height: int = field(name="skipped")
    """The last height that the guards skip because another signer may have signed it, or 0."""
    is_exported: bool = field(name="left")
    """Whether any member has stopped signing because another signer has the key."""
    is_taken: bool = False
    """Whether that signer was detected, as opposed to given the key by an operator."""
    node_problems: tuple[str, ...] = field(name="node_troubles")
    """Why this replica is not connected, for each of this chain's disconnected nodes."""
    rpc_problems: tuple[str, ...]
    """The cause and remedy for each failing RPC endpoint."""
    running_instead: str = ""
    """The other side of a hard fork, if the chain's nodes are running it."""
    requested_vote: HRS = NEVER
    """The highest vote for which a node is waiting, or `NEVER`."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)

    @property
    def states(self) -> dict[str, InitialWatermark]:
        """The initial watermarks that come from state files, by replica."""
        watermarks = self.initial_watermarks.items()
        return {member: state for member, state in watermarks if state.kind is WatermarkKind.STATE}

    @property
    def unused_states(self) -> list[str]:
        """The replicas whose state file is at height 0."""
        return [member for member, state in self.initial_watermarks.items() if state == UNUSED_STATE]


class PrecommitReply(Struct, frozen=True):
    """Whether the replica remembers that the cluster has issued a precommit."""

    is_issued: bool


class ConfirmationReply(Struct, frozen=True, kw_only=True):
    """How far the confirmation of a height has got."""

    obstacle: str
    """Why the replica would refuse the confirmation now. Empty if it would accept it."""
    needs_second_replica: bool
    """Whether it must be repeated on another replica to take effect."""
    has_quorum: bool
    """Whether enough guards to sign have it, or need none."""


class SigningState(Struct, frozen=True, kw_only=True):
    """Whether a chain's guards are signing, after a request to reclaim a key."""

    stopped: int = field(name="left")
    """The number of members that have stopped signing with the current key."""
    needs_second_replica: bool
    """Whether the request must be repeated on another replica to take effect."""
    highest_vote: HRS = field(name="stands")
    """The highest vote that any guard has accepted, across all of the chain's keys."""


class ExportDoubt(StrEnum):
    """Why the guards cannot rule out a vote above the state that they would export. The gravest reason comes first."""

    TAKEN = "taken"
    EXPORTED = "exported"
    OTHER_SIGNER = "other-signer"
    LOST_VOTES = "lost-votes"

    @classmethod
    def gravest(cls, doubts: Collection[ExportDoubt | None]) -> ExportDoubt | None:
        return next((doubt for doubt in cls if doubt in doubts), None)


class ExportStatus(Struct, frozen=True, kw_only=True):
    """What the guards know about all of a chain's keys, and how far an export has come."""

    last: SignState
    """The state that covers every vote that the guards know of."""
    doubt: ExportDoubt | None = None
    """Why the keys may have signed more than that, or None if they cannot have."""
    obstacle: str | None = None
    """For display, what keeps the guards from stopping for now, or None."""
    has_stopped: bool = False
    """Whether a majority of the guards have recorded this replica's export."""


# ----------------------------------------------------------------------------------------------------------- membership


class MachinesReply(Struct, frozen=True, kw_only=True):
    """One replica's view of the cluster."""

    me: str
    """The ID of the responding replica."""
    members: dict[KeyId, dict[str, str]] = field(name="signing")
    """The hex-encoded identity of each member, for each active key."""
    guard_problems: dict[KeyId, dict[str, str]] = field(name="troubles")
    """The problem with each unusable guard, by key and member. Every open key has an entry."""
    peers: list[str] = field(name="listed")
    """The entries of the local peer list."""
    lines: dict[str, str]
    """The peer line of every known replica."""
    is_catching_up: bool = field(name="catching_up")
    """Whether this replica is still connecting or fetching keys."""
    is_cut_off: bool = field(name="cut_off")
    """Whether this replica reaches too few peers to be sure of the current membership."""
    others_sign: bool
    """Whether another replica has an active guard."""
    unreachable: dict[str, str] = field(name="unreached")
    """The disconnected replicas, each with the reason."""
    load_errors: dict[KeyId, str]
    """The keys that this replica failed to open, each with the reason."""


class AccessReply(Struct, frozen=True, kw_only=True):
    """The replicas' access to a chain's nodes and blocks, and whether the members can sign with its key in use."""

    me: str
    """The ID of the responding replica."""
    members: dict[str, str]
    """The hex-encoded identity of each member."""
    fingerprints: dict[str, str]
    """The fingerprint of each member for which it is known."""
    is_served: bool
    """Whether a member is serving one of the chain's nodes."""
    access: dict[str, ChainAccess]
    """The answer of each replica that has sent one, whether or not it is a member."""
    older_peers: list[str]
    """The connected replicas that do not answer, because they run an older release."""
    obstacles: dict[str, str]
    """Why a member cannot take part in the next signature, for each one that cannot."""
    needs_confirmation: bool
    """Whether a guard needs proof, and only an operator can supply it."""


class RenewGuardReply(Struct, frozen=True):
    """Whether the local guard was lost and is being replaced."""

    is_renewing: bool = field(name="asked")


class PlanReply(Struct, frozen=True, kw_only=True):
    """The effect that a membership change would have."""

    key_id: KeyId = field(name="chain")
    """The key ID."""
    has_effect: bool = field(name="changes")
    """Whether anything would change."""
    generation: int = field(name="from")
    """The number of the roster that the plan is based on."""
    members: list[str]
    """The members after the change."""
    identities: dict[str, str]
    """Their hex-encoded identities."""
    former_members: list[str] = field(name="before")
    """The members before the change."""
    new: list[str]
    """The members that get a new guard."""
    unavailable: list[str] = field(name="away")
    """The members that are kept even though they are offline or their guard is unusable."""
    dropped: list[str]
    """The members that are removed."""
    quorum_size: int = field(name="together")
    """The number of guards that must accept a vote after the change."""
    approvals: int
    """The number of replicas on which an operator must approve the change."""
    lowers_to: str | None
    """The watermark after a reset, for display. None for any other change."""
    watermark: str = field(name="at")
    """The highest watermark of any guard, for display."""


class Progress(Struct, frozen=True, kw_only=True):
    """A key's current membership and the progress of any change to it."""

    key_id: KeyId = field(name="chain")
    """The key ID."""
    is_under_way: bool = field(name="under_way")
    """Whether a change has been approved or is being voted on."""
    waiting_for: str = field(name="why")
    """Why the change is delayed, for display. Empty if it is not."""
    generation: int
    """The number of the current roster, or 0 if the key is inactive."""
    members: list[str]
    """The current members."""
    quorum_size: int = field(name="together")
    """The number of guards that must accept a vote."""
    lagging: list[str] = field(name="left_behind")
    """Members that have not adopted the roster, and former members that still hold a share."""
    in_shares: bool
    """Whether the key is split into shares."""
    guards: dict[str, str]
    """The state of each connected guard, for display."""
    lower_to: int | None
    """The target height of an approved watermark reset."""
    approved_by: list[str] = field(name="approved")
    """The replicas on which the pending change has been approved."""


# -------------------------------------------------------------------------------------------------- shares and rotation


class SharesReply(SharesStatus, frozen=True, kw_only=True, omit_defaults=True):
    """The state of a key's shares or, for an unsplit key, any obstacle to splitting it."""

    needs_reopening: bool = False
    """Whether the replica must reopen its keys first."""
    is_external: bool = False
    """Whether the key is in a key store or HSM that does not give the replica a copy."""


class RotationPlan(Struct, frozen=True):
    """The rotation that `cmkms key rotate` is about to perform."""

    key_id: KeyId
    """The new key, which is created unless it is already pending."""
    in_shares: bool
    """Whether a newly created key will be generated as shares."""
    signing: KeyId
    """The ID of the current key."""
    address: str
    """The address of the current key."""
    height: int
    """The height of the current key's last vote."""
    rpc: tuple[str, ...]
    """The RPC endpoints that this replica queries to find out which key is voting."""
    states: dict[KeyId, KeyState]
    """The state of each existing key."""


class RotationPlanReply(Struct, frozen=True):
    """The reply to `PlanRotation`."""

    plan: RotationPlan


class RotationProgress(Struct, frozen=True, kw_only=True):
    """The progress of a key rotation."""

    key_id: KeyId = field(name="chain")
    """The ID of the new key."""
    pub_key: str
    """The hex-encoded public key. Empty until the key has been generated."""
    waiting_for: str = field(name="waiting")
    """Why the key is not ready, for display. Empty once it is."""
    needs_operator: bool
    """Whether an operator must intervene, so that waiting will not help."""


class AbortRotationReply(Struct, frozen=True):
    """The key being discarded, and the connected members on which it is still pending."""

    key_id: KeyId = field(name="key")
    pending_on: list[str]
