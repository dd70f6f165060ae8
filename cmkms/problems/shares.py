"""Conditions that delay or prevent a DKG or resharing session.

An objection is also sent to the replica that proposed the session, so its text refers to the local replica as "it" and
"there".
"""

import shlex

from cmkms.problems.problem import Problem, Remedy


class SharesWait(Problem, frozen=True):
    """A condition that delays or prevents the next set of shares."""

    code = "shares-wait"


class _WaitsForReplicas(SharesWait, frozen=True):
    replicas: tuple[str, ...]


# ---------------------------------------------------------------------------------------------------- the approved list


class FingerprintMissing(_WaitsForReplicas, frozen=True):
    message = (
        "{replicas} cannot receive a share without a fingerprint in {me}'s peer list; add the entry that `cmkms "
        "identity show` prints there"
    )

    me: str


class IdentityMismatch(_WaitsForReplicas, frozen=True):
    message = "{replicas} cannot receive a share because its identity key does not match {me}'s peer list"

    me: str


class SingleHolder(SharesWait, frozen=True):
    message = "a single host would hold the whole key"


class OtherListsDiffer(_WaitsForReplicas, frozen=True):
    message = (
        "resharing is on hold until you run the same command on {replicas}. This replica's list is {members}, with a "
        "threshold of {threshold}"
    )

    members: tuple[str, ...]
    threshold: int


class MembersNotListed(_WaitsForReplicas, frozen=True):
    message = "{replicas} is a member but is not in {me}'s peer list; run {run} there"
    command = "cmkms cluster add LINE"
    run_on = "{me}"

    me: str


class FormerMembersListed(_WaitsForReplicas, frozen=True):
    message = "{replicas} is no longer a member; run {run} on {me}"

    me: str

    @property
    def remedy(self) -> Remedy:
        # A template cannot expand a tuple into several arguments.
        return Remedy(("cmkms", "cluster", "remove", *self.replicas), self.me)


class ListOutdated(SharesWait, frozen=True):
    message = "the shares cannot be renewed: {differences}"

    differences: tuple[Problem, ...]


# --------------------------------------------------------------------------------------------------- planning a session


class PublicKeyNeeded(SharesWait, frozen=True):
    message = "run this on {me}: {command_line}"
    command = "cmkms init --shares --chain-id {chain_id} --public-key KEY"
    run_on = "{me}"

    me: str
    chain_id: str

    @property
    def command_line(self) -> str:
        return shlex.join(self.remedy.command if self.remedy else ())


class KeyExistsElsewhere(SharesWait, frozen=True):
    message = "the other replicas already have a key; {how_to_join}"

    how_to_join: Problem


class FoundersOffline(_WaitsForReplicas, frozen=True):
    message = "the key will be generated once all holders are connected; still missing: {replicas}"


class RecipientsOffline(_WaitsForReplicas, frozen=True):
    message = "the shares cannot be renewed while these replicas are offline: {replicas}"


class HoldersOffline(_WaitsForReplicas, frozen=True):
    message = "too few share holders are connected; missing: {replicas}"


class TooFewDealers(SharesWait, frozen=True):
    message = (
        "{threshold} share holders are needed, but only {count} are connected ({connected}). The key is lost unless "
        "you bring back more of {holders}"
    )

    threshold: int
    connected: tuple[str, ...]
    holders: tuple[str, ...]

    @property
    def count(self) -> int:
        return len(self.connected)


class NoLocalShare(SharesWait, frozen=True):
    message = "this replica has no share to reshare; run this on another replica"


class NotAParty(SharesWait, frozen=True):
    message = "the remaining members are generating new shares"


# ---------------------------------------------------------------------------------------------- objections to a session


class RecipientsNotListed(SharesWait, frozen=True):
    message = "its peer list is {listed}, not {proposed}; run the same command there"

    listed: tuple[str, ...]
    proposed: tuple[str, ...]


class ThresholdDiffers(SharesWait, frozen=True):
    message = "its approved threshold is {typed}, not {proposed}; run the same command there"

    typed: int
    proposed: int


class RecipientsLeftOut(_WaitsForReplicas, frozen=True):
    message = "{replicas} would not receive a share"


class SplitNotOrdered(SharesWait, frozen=True):
    message = "it is keeping the whole key; run {run} there too"
    command = "cmkms cluster change --shares"


class SharesAreNewer(SharesWait, frozen=True):
    message = "it already has newer shares"


class ShareSetLimitReached(SharesWait, frozen=True):
    message = "too many share sets were generated that not every holder has stored; run {run} there to accept more"
    command = "cmkms shares renew"


class DifferentKey(SharesWait, frozen=True):
    message = "it has a different key"


class UnknownPublicKey(SharesWait, frozen=True):
    message = "it does not know this public key; {how_to_join}"

    how_to_join: Problem


class SourceSharesMissing(SharesWait, frozen=True):
    message = "it does not have the share set to be renewed"


class LeavingDealers(SharesWait, frozen=True):
    message = "only the remaining members may act as dealers"


class UnexpectedPlan(SharesWait, frozen=True):
    message = "the plan does not match its own state"


# ----------------------------------------------------------------------------------------------------- during a session


class DealingUnderWay(SharesWait, frozen=True):
    message = "new shares are being generated"


class PartyRefused(SharesWait, frozen=True):
    message = "{replica} declined to take part: {quoted_reason}"

    replica: str
    quoted_reason: str


class PartyReportsFailure(SharesWait, frozen=True):
    message = "{replica} reports: {quoted_reason}"

    replica: str
    quoted_reason: str


class PartyReplaced(SharesWait, frozen=True):
    message = "{replica}'s identity changed during the session"

    replica: str


class PartiesTimedOut(_WaitsForReplicas, frozen=True):
    message = "timed out waiting for {replicas}"


class ListChanged(SharesWait, frozen=True):
    message = "the operator changed this replica's peer list"
