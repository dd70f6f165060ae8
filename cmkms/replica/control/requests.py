"""Request types of the control protocol.

A command may be newer than the running replica, so the tags and JSON field names must not change. Unknown fields are
ignored, and fields set to their default are omitted.
"""

from typing import Final, cast, get_args

from msgspec import Struct, field

from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.replies import (
    AbortRotationReply,
    AccessReply,
    ConfirmationReply,
    Done,
    ExportStatus,
    KeyHistory,
    KeysReply,
    MachinesReply,
    MaintenanceReply,
    PlanReply,
    PrecommitReply,
    Progress,
    RenewGuardReply,
    RotationPlanReply,
    RotationProgress,
    SetPeersReply,
    SettingsReply,
    SharesReply,
    SigningState,
    StatusReply,
)


class Request[ReplyT: Struct](Struct, tag_field="do", frozen=True, kw_only=True, omit_defaults=True):
    """A control request, generic in its reply type."""

    chain: str | None = None
    """The chain whose current key the request applies to. Optional if the replica serves only one chain."""
    is_exact: bool = field(name="exact", default=False)
    """Whether `chain` is a key ID, which selects that key even if it is not the current key."""

    @classmethod
    def reply_type(cls) -> type[ReplyT]:
        """Return the type parameter of the base class, such as `StatusReply` for a `Request[StatusReply]`."""
        (base,) = vars(cls)["__orig_bases__"]
        return cast("type[ReplyT]", get_args(base)[0])


AnyRequest = Request[Struct]


# -------------------------------------------------------------------------------------------------------------- process


class GetStatus(Request[StatusReply], tag="status", frozen=True, kw_only=True):
    """Fetch the status document."""


class GetSettings(Request[SettingsReply], tag="settings", frozen=True, kw_only=True):
    """Fetch the settings that the replica received from outside `config.toml`."""


class Reload(Request[Done], tag="load", frozen=True, kw_only=True):
    """Reload `config.toml` immediately. `removed` names a chain that the operator deliberately removed."""

    removed: str | None = None


class Reopen(Request[Done], tag="reopen", frozen=True, kw_only=True):
    """Perform an in-process restart, which reopens all keys."""


class SetPeers(Request[SetPeersReply], tag="list replicas", frozen=True, kw_only=True):
    """Replace the peer list, and restart if it has changed."""

    lines: list[str]


class AnnounceMaintenance(Request[MaintenanceReply], tag="maintenance", frozen=True, kw_only=True):
    """Start a maintenance window that lasts `seconds`, or end the current window if `seconds` is 0."""

    seconds: int


class HandOver(Request[Done], tag="hand over", frozen=True, kw_only=True):
    """Transfer leadership to the given replica or, by default, to the best candidate."""

    to: str | None = None


# ----------------------------------------------------------------------------------------------------------------- keys


class GetKeys(Request[KeysReply], tag="keys", frozen=True, kw_only=True):
    """List a chain's live keys."""


class GetKeyHistory(Request[KeyHistory], tag="known", frozen=True, kw_only=True):
    """Fetch the replica's record of how a key has been used."""


class Activate(Request[KeyHistory], tag="begin", frozen=True, kw_only=True):
    """Activate the guards of `members` at the watermark `initial`."""

    initial: InitialWatermark
    members: list[str]
    may_be_restored: bool = False
    """Whether `initial` was read from a machine that may have been restored since the key signed above it."""


class FindPrecommit(Request[PrecommitReply], tag="precommit", frozen=True, kw_only=True):
    """Report whether the cluster has recently issued the precommit with these sign-bytes."""

    sign_bytes: bytes


class GetConfirmation(Request[ConfirmationReply], tag="confirmation", frozen=True, kw_only=True):
    """Report whether a height can be confirmed, and whether a quorum of guards has that confirmation."""

    height: int


class OpenHeight(Request[ConfirmationReply], tag="open", frozen=True, kw_only=True):
    """Allow signing at a height that the guards skip, because the operator confirms that it is unsigned."""

    height: int


class GetExportStatus(Request[ExportStatus], tag="export status", frozen=True, kw_only=True):
    """Report what an export of a chain's keys would contain, without changing anything."""


class ExportKey(Request[ExportStatus], tag="export", frozen=True, kw_only=True):
    """Stop signing with all of a chain's keys, unless the reply has an obstacle or a doubt. It predates the stop."""

    despite_doubt: bool = False
    """Whether the operator has named a height above which nothing is signed."""


class ReclaimKey(Request[SigningState], tag="come back", frozen=True, kw_only=True):
    """Resume signing after an export, or after another signer was detected."""


# ----------------------------------------------------------------------------------------------------------- membership


class GetMachines(Request[MachinesReply], tag="machines", frozen=True, kw_only=True):
    """List the cluster's replicas and each key's members."""


class GetProgress(Request[Progress], tag="progress", frozen=True, kw_only=True):
    """Fetch a key's membership and the progress of any change to it."""


class GetAccess(Request[AccessReply], tag="access", frozen=True, kw_only=True):
    """Ask every replica about its access to a chain. The answers take a moment, so repeat this until they suffice."""


class RenewGuard(Request[RenewGuardReply], tag="renew guard", frozen=True, kw_only=True):
    """Replace the local guard if it is lost. `member` must be the replica that receives the request."""

    member: str
    other_keys: list[KeyId] = []
    """Further keys whose guards are to be replaced if they are lost, so that one restart covers them all."""


class CheckApprovals(Request[Done], tag="check approvals", frozen=True, kw_only=True):
    """Check that a key's members are approved to hold its shares, and fail with a remedy if not.

    A membership change rewrites the local approved list, so it passes the replicas that it adds or removes in
    `changing`. In that case, only this host's approval of the remaining members is checked.
    """

    changing: list[str] | None = None


class PlanChange(Request[PlanReply], tag="plan", frozen=True, kw_only=True):
    """Compute the effect of a membership change without approving it."""

    members: list[str] | None = None
    """The new members, or `+ID` and `!ID` entries that add to and remove from the current members. Defaults to the
    current members plus every replica in the peer list that has never been removed."""
    identities: dict[str, str] | None = None
    """Hex-encoded identities entered by the operator, by replica ID."""
    threshold: int | None = None
    """The number of guards that must accept a vote after the change."""
    lower_to: int | None = None
    """Reset all watermarks to this height instead of changing the members."""
    allow_no_effect: bool = field(name="may_be_done", default=False)
    """Return a plan that changes nothing instead of refusing it."""


class ApproveChange(Request[Progress], tag="change", frozen=True, kw_only=True):
    """Approve a planned change if the roster is still at `generation`. See `PlanChange` for the other fields."""

    members: list[str] | None = None
    identities: dict[str, str] | None = None
    threshold: int | None = None
    lower_to: int | None = None
    generation: int | None = field(name="from", default=None)

    @classmethod
    def approving(cls, plan: PlanChange, generation: int) -> ApproveChange:
        return cls(
            members=plan.members,
            identities=plan.identities,
            threshold=plan.threshold,
            lower_to=plan.lower_to,
            generation=generation,
        )

    def as_plan(self) -> PlanChange:
        return PlanChange(
            members=self.members, identities=self.identities, threshold=self.threshold, lower_to=self.lower_to
        )


# -------------------------------------------------------------------------------------------------- shares and rotation


class GetShares(Request[SharesReply], tag="shares", frozen=True, kw_only=True):
    """Fetch the state of a key's shares."""


class RenewShares(Request[SharesReply], tag="renew shares", frozen=True, kw_only=True):
    """Start a resharing immediately."""


class SetThreshold(Request[SharesReply], tag="set threshold", frozen=True, kw_only=True):
    """Set the threshold for the next share set. A value of 0 selects the default."""

    threshold: int
    reason: str = field(name="why")


class SplitKey(Request[SharesReply], tag="share the key", frozen=True, kw_only=True):
    """Tell this replica to split its whole key into shares."""


class DeleteOldShares(Request[SharesReply], tag="delete old shares", frozen=True, kw_only=True):
    """Delete the share that this replica retained from before the last change."""


class PlanRotation(Request[RotationPlanReply], tag="plan rotation", frozen=True, kw_only=True):
    """Determine which key a rotation would use, without creating it."""

    in_shares: bool = field(name="shares", default=False)


class RotateKey(Request[RotationProgress], tag="rotate key", frozen=True, kw_only=True):
    """Create and distribute a new key. Clients repeat the request until the key is ready.

    `key_id` pins the planned key, so that a retry never acts on a later key.
    """

    key_id: KeyId | None = field(name="key", default=None)
    in_shares: bool = field(name="shares", default=False)


class AbortRotation(Request[AbortRotationReply], tag="abort rotation", frozen=True, kw_only=True):
    """Discard a pending key. Without `key_id`, only report which key is pending."""

    key_id: KeyId | None = field(name="key", default=None)


REQUEST_TYPES: Final = frozendict(
    {str(request.__struct_config__.tag): cast("type[AnyRequest]", request) for request in Request.__subclasses__()}
)
"""All request types, by tag."""
