"""Messages of the membership change protocol. A leader sends its requests in the order listed here."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct, field

from cmkms.core.guard.roster import Roster
from cmkms.core.membership.rules import Choice
from cmkms.core.membership.signed_statements import ApprovedPlan, MembershipProof, OnePerMember, SignedStatement

MAX_REASON_LENGTH: Final = 300
"""Maximum length of a rejection reason, in characters."""


class News(Struct, frozen=True, tag="news"):
    """The sender's current roster, if any, and its own signed statements about a change.

    `wants_reply` asks for the receiver's `News`.
    """

    roster: Roster | None
    approvals: OnePerMember = ()
    joins: OnePerMember = ()
    wants_reply: bool = False


class Prepare(Struct, frozen=True, tag="prepare"):
    """The leader asks whether a member is ready to take part. Members keep signing."""

    roster: bytes
    ballot: int
    approved: ApprovedPlan | None


class Ready(Struct, frozen=True, tag="ready"):
    """The member is ready. It also tells whether the plan's approval is recent by its own clock."""

    ballot: int
    is_approval_recent: bool = field(default=True, name="agrees")


class AskToClose(Struct, frozen=True, tag="close"):
    """The leader asks a member to stop accepting votes and promise a ballot for the approved plan."""

    roster: bytes
    ballot: int
    approved: ApprovedPlan | None


class AskToAgree(Struct, frozen=True, tag="agree"):
    """The leader proposes a roster, with evidence that it may follow. `signed` is `(sign_bytes, signature)`."""

    choice: Choice
    statements: OnePerMember
    approved: ApprovedPlan | None
    signed: tuple[bytes, bytes] | None


class AskToVote(Struct, frozen=True, tag="vote"):
    """The leader asks for a vote, with proof that enough members have agreed."""

    choice: Choice
    agreements: OnePerMember


class BallotResponse(Struct, frozen=True, tag="said"):
    """A member's signed response."""

    signed: SignedStatement


class BallotRejected(Struct, frozen=True, tag="behind"):
    """A member declines, either because it has already promised `ballot` or for the reason in `why`."""

    ballot: int
    why: Annotated[str, Meta(max_length=MAX_REASON_LENGTH)]


class Install(Struct, frozen=True, tag="install"):
    """Proofs of chosen rosters that the receiver is missing, oldest first."""

    rosters: Annotated[tuple[MembershipProof, ...], Meta(max_length=256)]


Message = News | Prepare | Ready | AskToClose | AskToAgree | AskToVote | BallotResponse | BallotRejected | Install
MESSAGE: Final = msgspec.msgpack.Decoder(Message)
