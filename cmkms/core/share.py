"""Guard enforcement for threshold signing: a key share signs a vote only after the local guard has accepted it.

The threshold is at least a majority, so signing two votes at one HRS would require a guard that accepted both. This
module performs no I/O.
"""

from collections.abc import Callable
from typing import Final, Protocol

from msgspec.structs import replace

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Accepted, Regression
from cmkms.core.guard.messages import Accept, Answered
from cmkms.core.guard.roster_id import Member
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.signbytes import is_vote

_MAX_RECENT_VOTES: Final = 16
"""How many recently accepted votes are remembered, which is enough for five rounds."""


class Electorate(Protocol):
    """The local guard's view of its roster. `VotingGuard` implements this."""

    @property
    def members(self) -> tuple[Member, ...]:
        """The roster's members, or empty if they are unknown."""

    @property
    def elected(self) -> bytes:
        """The hash that shares are bound to, so that shares from two elected rosters cannot form a signature.

        It is empty if the guard has no proof that its roster was elected, as for the first roster.
        """


class GuardedShare[Input]:
    """The only path through which a replica produces signature shares. `_Input` is whatever else signing needs."""

    def __init__(
        self,
        service: GuardService,
        guards: Electorate,
        sign: Callable[[tuple[bytes, ...], bytes, Input], tuple[bytes, ...]],
    ) -> None:
        """Wrap `sign`, which returns one share per message, bound to the given hash, or no shares at all."""
        self._service = service
        self._sign = sign
        self._guards = guards
        self._accepted: dict[HRS, bytes] = {}
        """The sign-bytes of the votes that the guard accepted most recently, oldest first."""
        self._sequence = 0
        """The guard's sequence number when `_accepted` was last known to be valid."""

    def sign(self, messages: tuple[bytes, ...], needed: int, using: Input) -> tuple[bytes, ...]:
        """Return signature shares for messages that the guard has accepted or that are not votes.

        `needed` is the threshold; no shares are returned unless it is at least a majority. Raises
        `BrokenInvariantError` for a vote that `accept` has not recorded, or that has since been forgotten.
        """
        self._forget_if_written(self._service.sequence)
        accepted = self._accepted.values()
        if any(message not in accepted and is_vote(message) for message in messages):
            raise BrokenInvariantError("attempt to sign a vote that the guard has not accepted")
        roster_size = len(self._guards.members)  # This is zero if the roster is unknown.
        is_majority = roster_size > 0 and 2 * needed > roster_size
        if not is_majority:
            return ()
        return self._sign(messages, self._guards.elected, using)

    def accept(self, request: Accept) -> Answered:
        """Pass a request to the guard. A recently accepted vote is accepted again even if the guard has moved past it.

        Otherwise a leader that is short of shares could not finish signing a vote that a majority has accepted. Each
        accepted vote is remembered, which allows `sign` to sign it. Raises `SignBytesError` if the bytes are not a vote
        or proposal.
        """
        answer = self._service.accept(request)
        match answer.decision:
            case Accepted(advances=advances):
                # The sequence number counts the guard's writes. Any write but the one for this vote is unexpected.
                sequence_before = answer.sequence - 1 if advances else answer.sequence
                self._forget_if_written(sequence_before)
                self._sequence = answer.sequence
                self._remember(answer.hrs, request.sign_bytes)
            case Regression() if answer.sequence == self._sequence:  # Nothing else has written to the guard.
                if self._accepted.get(answer.hrs) == request.sign_bytes:
                    return replace(answer, decision=Accepted(advances=False))
            case _:
                pass
        return answer

    def _remember(self, hrs: HRS, sign_bytes: bytes) -> None:
        self._accepted[hrs] = sign_bytes
        if len(self._accepted) > _MAX_RECENT_VOTES:
            oldest = next(iter(self._accepted))
            del self._accepted[oldest]

    def _forget_if_written(self, sequence: int) -> None:
        """Discard the remembered votes if the guard's `sequence` has changed since they were last known to be valid.

        An unexpected write may have raised the guard past another signer's signatures or moved it to another roster.
        """
        if sequence != self._sequence:
            self._accepted.clear()
            self._sequence = sequence
