"""Serve a leader's `Accept` and `Peek` requests for one guard.

After a peek from a higher term, the service ignores lower terms, because another replica has become the leader. The
term is kept only in memory, and safety does not depend on it. All I/O is left to the guard.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from cmkms.core.guard.decide import AcceptRequest, Decision, Refused, RefusedBecause
from cmkms.core.guard.messages import Accept, Answered, Outranked, Peek, Peeked, digest_of
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import NO_FILE_ID
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId


class ServiceGuard(Protocol):
    """The part of `cmkms.core.guard.guard.Guard` that this service needs."""

    def accept(self, request: AcceptRequest, /) -> Decision: ...  # accepted bytes are durable
    @property
    def record(self) -> GuardRecord | None: ...  # the durable record, or None if none is readable
    @property
    def disabled(self) -> object | None: ...  # the reason the guard is disabled, or None


class GuardService:
    """Handles the requests for one key's guard."""

    def __init__(
        self,
        key_id: KeyId,
        guard: ServiceGuard,
        newest_term: Callable[[], int],
        objection: Callable[[int], Refused | None],
    ) -> None:
        """Create the service.

        `newest_term` returns the latest term known to this replica, which limits the term that a peek can claim.
        `objection` takes a request's height, and returns a refusal to send without consulting the guard, or None.
        """
        self._objection = objection
        self._key_id = key_id
        self._guard = guard
        self._newest_term = newest_term
        self._term = 0
        """The highest term of any peek so far."""

    def accept(self, request: Accept) -> Answered:
        """Pass a request to the guard, unless it is outranked, is for another key ID or meets an objection.

        Raises `SignBytesError` if the bytes are not a vote or proposal.
        """
        parsed = AcceptRequest(request.key_hash, request.roster_id, request.sign_bytes)
        # A peek's term counts only up to the newest known term, so that a made-up one cannot lock out the real leader.
        required_term = self._term
        if request.term < required_term:  # Otherwise the limit cannot matter, so the hot path skips the call.
            required_term = min(required_term, self._newest_term())
        decision: Decision | Outranked
        if request.term < required_term:
            decision = Outranked(required_term)
        elif request.key_id != self._key_id:
            decision = Refused(RefusedBecause.CHAIN)
        elif (refused := self._objection(parsed.hrs.height)) is not None:
            decision = refused
        else:
            decision = self._guard.accept(parsed)
        record = self._guard.record  # Read this last, so that the sequence number includes the write for this vote.
        return Answered(
            request.rpc,
            request.key_id,
            request.roster_id,
            parsed.hrs,
            digest_of(request.sign_bytes),
            record.file_id if record is not None else NO_FILE_ID,
            record.sequence if record is not None else 0,
            decision,
        )

    @property
    def sequence(self) -> int:
        """The guard's sequence number, which counts its writes."""
        return 0 if self._guard.record is None else self._guard.record.sequence

    def peek(self, request: Peek) -> Peeked:
        """Return the durable watermark, and record the requesting leader's term."""
        self._term = max(self._term, request.term)
        record = self._guard.record
        answer = partial(Peeked, request.rpc, request.term, self._key_id)
        if record is None:
            return answer(NO_ROSTER, NO_FILE_ID, sequence=0, usable=False, hrs=NEVER, sign_bytes=None)
        usable = record.armed and not self._guard.disabled
        return answer(record.roster_id, record.file_id, record.sequence, usable, record.hrs, record.sign_bytes)
