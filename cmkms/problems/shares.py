"""Why new key shares are not dealt.

The text of an objection is also sent to the replica that proposed the session, so it speaks of the local replica as
"it" and "there".
"""

from __future__ import annotations

import shlex

from cmkms.problems.problem import Problem, Remedy


class SharesWait(Problem, frozen=True):
    """A condition that delays or prevents the next set of shares."""

    code = "shares-wait"


# ---------------------------------------------------------------------------------------------------- the approved list


class FingerprintMissing(SharesWait, frozen=True):
    message = (
        "{replicas} has no fingerprint in the peer list of {me}, and gets no share: write its line there as `cmkms "
        "identity show` prints it"
    )

    replicas: tuple[str, ...]
    me: str


class IdentityMismatch(SharesWait, frozen=True):
    message = "{replicas} has another identity key than the list of {me}, and gets no share"

    replicas: tuple[str, ...]
    me: str


class SingleHolder(SharesWait, frozen=True):
    message = "one machine alone would have the whole key"


class OtherListsDiffer(SharesWait, frozen=True):
    message = (
        "new shares wait: run the same command on {replicas}. Here it is {members}, of whom {threshold} sign together"
    )

    replicas: tuple[str, ...]
    members: tuple[str, ...]
    threshold: int


class MembersNotListed(SharesWait, frozen=True):
    message = "{replicas} signs, and is not in the list of {me}: {run} there"
    command = "cmkms cluster add LINE"
    run_on = "{me}"

    replicas: tuple[str, ...]
    me: str


class FormerMembersListed(SharesWait, frozen=True):
    message = "{replicas} does not sign: {run} on {me}"

    replicas: tuple[str, ...]
    me: str

    @property
    def remedy(self) -> Remedy:
        # A template cannot expand a tuple to several words.
        return Remedy(("cmkms", "cluster", "remove", *self.replicas), self.me)


class ListOutdated(SharesWait, frozen=True):
    message = "the shares are not renewed: {differences}"

    differences: tuple[Problem, ...]


# --------------------------------------------------------------------------------------------------- planning a session


class PublicKeyNeeded(SharesWait, frozen=True):
    message = "type it on {me}: {command_line}"
    command = "cmkms init --shares --chain-id {chain_id} --public-key KEY"
    run_on = "{me}"

    me: str
    chain_id: str

    @property
    def command_line(self) -> str:
        return shlex.join(self.remedy.command if self.remedy else ())


class KeyExistsElsewhere(SharesWait, frozen=True):
    message = "the others have a key already: {how_to_join}"

    how_to_join: Problem


class FoundersOffline(SharesWait, frozen=True):
    message = "the key is made when all who are to hold it have met; not connected: {replicas}"

    replicas: tuple[str, ...]


class RecipientsOffline(SharesWait, frozen=True):
    message = "the shares are not renewed: {replicas} not connected"

    replicas: tuple[str, ...]


class HoldersOffline(SharesWait, frozen=True):
    message = "too few holders of a share are connected; missing: {replicas}"

    replicas: tuple[str, ...]


class TooFewDealers(SharesWait, frozen=True):
    message = (
        "{threshold} holders of a share are needed, and {count} are connected ({connected}): with fewer the key is "
        "lost. Bring back others of {holders}"
    )

    threshold: int
    connected: tuple[str, ...]
    holders: tuple[str, ...]

    @property
    def count(self) -> int:
        return len(self.connected)


class NoLocalShare(SharesWait, frozen=True):
    message = "this replica has no share to deal from: run this on another one"


class NotAParty(SharesWait, frozen=True):
    message = "those who stay make new shares"


# ---------------------------------------------------------------------------------------------- objections to a session


class RecipientsNotListed(SharesWait, frozen=True):
    message = "its list is {listed}, not {proposed}: run the same command there"

    listed: tuple[str, ...]
    proposed: tuple[str, ...]


class ThresholdDiffers(SharesWait, frozen=True):
    message = "{typed} sign together by what was typed there, not {proposed}: run the same command there"

    typed: int
    proposed: int


class RecipientsLeftOut(SharesWait, frozen=True):
    message = "{replicas} would get no share"

    replicas: tuple[str, ...]


class SplitNotOrdered(SharesWait, frozen=True):
    message = "it keeps the whole key: run {run} there, too"
    command = "cmkms cluster change --shares"


class SharesAreNewer(SharesWait, frozen=True):
    message = "it has newer shares already"


class TooManyUnconfirmed(SharesWait, frozen=True):
    message = "too many new shares were made that not all have stored; {run} there takes others"
    command = "cmkms shares renew"


class DifferentKey(SharesWait, frozen=True):
    message = "it has another key"


class UnknownPublicKey(SharesWait, frozen=True):
    message = "it does not know this public key: {how_to_join}"

    how_to_join: Problem


class SourceSharesMissing(SharesWait, frozen=True):
    message = "it does not have the shares that are to be renewed"


class LeavingDealers(SharesWait, frozen=True):
    message = "those who stay deal"


class UnexpectedPlan(SharesWait, frozen=True):
    message = "the plan does not fit what it knows"


# ----------------------------------------------------------------------------------------------------- during a session


class DealingUnderWay(SharesWait, frozen=True):
    message = "new shares are being made"


class PartyRefused(SharesWait, frozen=True):
    message = "{replica} takes no part: {quoted_reason}"

    replica: str
    quoted_reason: str


class PartyReportsFailure(SharesWait, frozen=True):
    message = "{replica} says: {quoted_reason}"

    replica: str
    quoted_reason: str


class PartyReplaced(SharesWait, frozen=True):
    message = "{replica} is another machine than a moment ago"

    replica: str


class PartiesTimedOut(SharesWait, frozen=True):
    message = "nothing was heard in time from {replicas}"

    replicas: tuple[str, ...]


class ListChanged(SharesWait, frozen=True):
    message = "another list was typed here"
