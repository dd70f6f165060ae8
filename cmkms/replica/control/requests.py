"""The requests of the control protocol.

The tags and JSON names are shared with earlier releases and must not change. Unknown fields are ignored, and fields at
their default are omitted.
"""

from __future__ import annotations

from types import MappingProxyType
from typing import Final, Generic, TypeVar, cast, get_args

from msgspec import Struct, field

from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.replies import (
    AbortRotationReply,
    Done,
    ExportReply,
    KeyHistory,
    KeysReply,
    MachinesReply,
    MaintenanceReply,
    PlanReply,
    Progress,
    ReloadReply,
    RenewGuardReply,
    RotationPlanReply,
    RotationProgress,
    SetPeersReply,
    SettingsReply,
    SharesReply,
    SigningState,
    StatusReply,
)

ReplyT_co = TypeVar("ReplyT_co", bound=Struct, covariant=True)


class Request(Struct, Generic[ReplyT_co], tag_field="do", frozen=True, kw_only=True, omit_defaults=True):
    """A control request, generic in the type of its reply.

    Attributes:
        chain: The chain whose key in use is addressed. May be omitted if the replica serves only one.
        is_exact: Whether `chain` is a key id, and addresses that key even if another one is in use.
    """

    chain: str | None = None
    is_exact: bool = field(name="exact", default=False)

    @classmethod
    def reply_type(cls) -> type[ReplyT_co]:
        (base,) = vars(cls)["__orig_bases__"]
        return cast("type[ReplyT_co]", get_args(base)[0])


AnyRequest = Request[Struct]


# ---------------------------------------------------------------------------------------------------------- the process


class GetStatus(Request[StatusReply], tag="status", frozen=True, kw_only=True):
    """Fetch the status document."""


class GetSettings(Request[SettingsReply], tag="settings", frozen=True, kw_only=True):
    """Fetch the settings that the replica was given outside `config.toml`."""


class Reload(Request[ReloadReply], tag="load", frozen=True, kw_only=True):
    """Reload `config.toml` now. `removed` names a chain that the operator removed on purpose."""

    removed: str | None = None


class Reopen(Request[Done], tag="reopen", frozen=True, kw_only=True):
    """Restart within the process, which reopens all keys."""


class SetPeers(Request[SetPeersReply], tag="list replicas", frozen=True, kw_only=True):
    """Replace the peer list, and restart if it has changed."""

    lines: list[str]


class AnnounceMaintenance(Request[MaintenanceReply], tag="maintenance", frozen=True, kw_only=True):
    """Start a maintenance window of this length, or end the current one with 0."""

    seconds: int


class HandOver(Request[Done], tag="hand over", frozen=True, kw_only=True):
    """Transfer the leadership to a replica; by default to the best one."""

    to: str | None = None


# ------------------------------------------------------------------------------------------------------------- the keys


class GetKeys(Request[KeysReply], tag="keys", frozen=True, kw_only=True):
    """List the live keys of a chain."""


class GetKeyHistory(Request[KeyHistory], tag="known", frozen=True, kw_only=True):
    """Fetch what is known about the past use of a key."""


class Activate(Request[KeyHistory], tag="begin", frozen=True, kw_only=True):
    """Activate the guards of `members` at the watermark `initial`."""

    initial: InitialWatermark
    members: list[str]


class OpenHeight(Request[SigningState], tag="open", frozen=True, kw_only=True):
    """Allow a height that the guards skip, because the operator confirms that nothing was signed there."""

    height: int


class ExportKey(Request[ExportReply], tag="leave", frozen=True, kw_only=True):
    """Stop signing with all keys of a chain, so that another signer can take over."""


class ReclaimKey(Request[SigningState], tag="come back", frozen=True, kw_only=True):
    """Resume signing after an export."""


# ------------------------------------------------------------------------------------------------------- the membership


class GetMachines(Request[MachinesReply], tag="machines", frozen=True, kw_only=True):
    """List the replicas of the cluster, and the members of each key."""


class GetProgress(Request[Progress], tag="progress", frozen=True, kw_only=True):
    """Fetch the membership of a key, and the state of a change to it."""


class RenewGuard(Request[RenewGuardReply], tag="renew guard", frozen=True, kw_only=True):
    """Replace the local guard if it is lost. `member` must be the replica that receives the request."""

    member: str


class CheckApprovals(Request[Done], tag="check approvals", frozen=True, kw_only=True):
    """Fail, with the remedy, unless the members of a key are approved to hold its shares.

    A membership change rewrites the local list, and names in `changing` the replicas that it adds or removes. It only
    needs this machine's approval of the other members.
    """

    changing: list[str] | None = None


class Plan(Request[PlanReply], tag="plan", frozen=True, kw_only=True):
    """Compute the effect of a membership change without approving it.

    Attributes:
        members: The members afterwards, or `+ID` and `!ID` to add to and remove from the current ones. By default, the
            current members and every replica in the peer list that was never removed.
        identities: Identities in hex that the operator entered, by replica id.
        threshold: How many guards must accept a vote afterwards.
        lower_to: Reset all watermarks to this height, instead of changing the members.
        allow_no_effect: Return a plan that changes nothing, instead of refusing it.
    """

    members: list[str] | None = None
    identities: dict[str, str] | None = None
    threshold: int | None = None
    lower_to: int | None = None
    allow_no_effect: bool = field(name="may_be_done", default=False)


class Change(Request[Progress], tag="change", frozen=True, kw_only=True):
    """Approve a planned change, provided that the roster is still at `generation`. See `Plan` for the other fields."""

    members: list[str] | None = None
    identities: dict[str, str] | None = None
    threshold: int | None = None
    lower_to: int | None = None
    generation: int | None = field(name="from", default=None)

    @classmethod
    def approving(cls, plan: Plan, generation: int) -> Change:
        return cls(
            members=plan.members,
            identities=plan.identities,
            threshold=plan.threshold,
            lower_to=plan.lower_to,
            generation=generation,
        )

    def as_plan(self) -> Plan:
        return Plan(members=self.members, identities=self.identities, threshold=self.threshold, lower_to=self.lower_to)


# -------------------------------------------------------------------------------------------------- shares and rotation


class GetShares(Request[SharesReply], tag="shares", frozen=True, kw_only=True):
    """Fetch the state of a key's shares."""


class RenewShares(Request[SharesReply], tag="renew shares", frozen=True, kw_only=True):
    """Start dealing new shares now."""


class SetThreshold(Request[SharesReply], tag="set threshold", frozen=True, kw_only=True):
    """Set the threshold of the next shares; 0 selects the default."""

    threshold: int
    reason: str = field(name="why")


class SplitKey(Request[SharesReply], tag="share the key", frozen=True, kw_only=True):
    """Order this replica to split its whole key into shares."""


class DeleteOldShares(Request[SharesReply], tag="delete old shares", frozen=True, kw_only=True):
    """Delete the share that this replica has retained from before the last change."""


class PlanRotation(Request[RotationPlanReply], tag="plan rotation", frozen=True, kw_only=True):
    """Choose the key that a rotation would offer, without creating it."""

    in_shares: bool = field(name="shares", default=False)


class RotateKey(Request[RotationProgress], tag="rotate key", frozen=True, kw_only=True):
    """Create and distribute a new key. Clients repeat the request until the key is ready.

    `key_id` pins the planned key, so that a repetition never acts on a later one.
    """

    key_id: KeyId | None = field(name="key", default=None)
    in_shares: bool = field(name="shares", default=False)


class AbortRotation(Request[AbortRotationReply], tag="abort rotation", frozen=True, kw_only=True):
    """Discard a pending key. Without `key_id`, only report which key is pending."""

    key_id: KeyId | None = field(name="key", default=None)


REQUEST_TYPES: Final = MappingProxyType(
    {str(request.__struct_config__.tag): cast("type[AnyRequest]", request) for request in Request.__subclasses__()}
)
"""The requests of this module by tag."""
