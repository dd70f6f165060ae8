"""Read a membership change that was stored by a release that predates rosters.

In those releases, each guard adopted a change once, independently of the others. We treat that as a vote in
`LEGACY_BALLOT` (`rules.py`).
"""

from msgspec import Struct

from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import Member, RosterId, lowered_link, majority, roster_hash
from cmkms.core.membership.rules import LEGACY_BALLOT, Choice
from cmkms.core.membership.signed_statements import LastVote, PromiseRecord
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId


class LegacyChange(Struct, frozen=True):
    """A membership change as an older release represented it."""

    key_id: KeyId
    key_hash: bytes
    number: int
    previous: bytes
    """The link in the old roster's hash."""
    leaving: tuple[Member, ...]
    """The members of the old roster."""
    members: tuple[Member, ...]
    """The members of the next roster."""
    lowers_to: HRS | None = None
    """The HRS at which all guards restart after a watermark reset."""

    @property
    def before(self) -> RosterId:
        """The ID of the old roster."""
        return RosterId(self.number, roster_hash(self.key_id, self.key_hash, self.previous, self.leaving))

    @property
    def link(self) -> bytes:
        """The link in the next roster's hash."""
        return self.before.hash if self.lowers_to is None else lowered_link(self.before, self.lowers_to)

    @property
    def after(self) -> RosterId:
        """The ID of the next roster."""
        return RosterId(self.number + 1, roster_hash(self.key_id, self.key_hash, self.link, self.members))

    @property
    def closed(self) -> PromiseRecord:
        """The equivalent promise record for a guard that adopted this change but never became active."""
        outgoing = Roster(
            key_id=self.key_id,
            key_hash=self.key_hash,
            number=self.number,
            previous=self.previous,
            members=self.leaving,
            needed=majority(len(self.leaving)),
        )
        successor = Roster(
            key_id=self.key_id,
            key_hash=self.key_hash,
            number=self.number + 1,
            previous=outgoing.id.hash,
            members=self.members,
            needed=majority(len(self.members)),
            begins=None if self.lowers_to is None else Watermark(self.lowers_to),
            lowered=self.lowers_to is not None,
        )
        adopted = Choice(LEGACY_BALLOT, successor)
        return PromiseRecord(outgoing, voted=LastVote(adopted))
