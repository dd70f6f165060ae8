"""What the filters have learned since a guard's last interruption. None of it is proof."""

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ByNode, VoteObservation, with_node
from cmkms.core.votes.hrs import HRS


class Inquiry(Struct, frozen=True, kw_only=True):
    """The state of the filters while a guard is unverified. Times are monotonic, or None if there is none yet."""

    positions: ByNode[tuple[int, int] | None] = ()
    """Each sentry's latest `VoteObservation.position`."""
    shown_vote: HRS | None = None
    """The latest vote by this key that a node has shown."""
    first_requested_at: tuple[tuple[int, float], ...] = ()
    """When each of the most recent heights was first requested."""
    timed_out_sentries: frozenset[str] = frozenset()
    """The sentries for which a vote's wait has expired. Later heights do not wait for them."""
    confirmed_height: int | None = None
    """The last height that an operator has confirmed, even if the node was lost since. It counts as the next height."""
    skipped: int | None = None
    """The height that the guard gave up, so that it can sign the next one."""
    height_to_confirm: int | None = None
    """What an operator would have to confirm, if a vote was held or refused for lack of proof."""

    def interrupted(self) -> Inquiry:
        """Return the inquiry after an interruption. It keeps any vote that was shown, since that stays signed."""
        return Inquiry(shown_vote=self.shown_vote, height_to_confirm=self.height_to_confirm)

    def reconnected(self) -> Inquiry:
        """Return the inquiry after the node was lost or has returned. This interruption keeps the confirmed height."""
        return replace(self.interrupted(), confirmed_height=self.confirmed_height)

    def with_votes(self, name: str, shown: VoteObservation) -> Inquiry:
        """Return the inquiry updated with the votes that the sentry `name` has shown."""
        inquiry = replace(self, positions=with_node(self.positions, name, shown.position))
        if shown.voted is not None and (self.shown_vote is None or shown.voted > self.shown_vote):
            # A sentry that shows a new vote has evidently recovered, and may show more.
            return replace(inquiry, shown_vote=shown.voted, timed_out_sentries=frozenset())
        return inquiry
