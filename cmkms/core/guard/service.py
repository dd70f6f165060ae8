"""Answers a leader's requests to one guard: accept and peek.

After a peek of a higher term it ignores lower terms, because another replica leads then. That is only stored in memory,
and safety does not need it. Pure: the guard is passed in.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from cmkms.core.guard.decide import AcceptRequest, Decision, Refused, RefusedBecause
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.rpc import Accept, Answered, Outranked, Peek, Peeked, digest_of
from cmkms.core.guard.status import NO_NONCE
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId


class ServiceGuard(Protocol):
    """A guard, as this service needs it; `cmkms.core.guard.guard.Guard` is one."""

    def accept(self, request: AcceptRequest, /) -> Decision: ...  # ACCEPTED means durable
    @property
    def record(self) -> GuardRecord | None: ...  # the durable one; None if nothing is readable
    @property
    def disabled(self) -> object | None: ...  # why the guard is disabled, if it is


class GuardService:
    """Answers for the guard of one chain."""

    def __init__(
        self,
        chain_id: KeyId,
        guard: ServiceGuard,
        newest_term: Callable[[], int],
        objection: Callable[[], Refused | None],
    ) -> None:
        """`newest_term` returns the newest term that this replica knows. A higher one in a request does not count.

        `objection` returns the answer to give without asking the guard, if there is one.
        """
        self._objection = objection
        self._chain_id = chain_id
        self._guard = guard
        self._newest_term = newest_term
        self._term = 0

    def accept(self, request: Accept) -> Answered:
        """ACCEPTED means that it is durable. Raises SignBytesError for bytes that are no vote or proposal."""
        asked = AcceptRequest(request.key_hash, request.roster_id, request.sign_bytes)
        verdict: Decision | Outranked
        if request.term < self._term and request.term < (newest := self._newest_term()):
            verdict = Outranked(min(self._term, newest))
        elif request.chain_id != self._chain_id:
            verdict = Refused(RefusedBecause.CHAIN)
        elif (refused := self._objection()) is not None:
            verdict = refused
        else:
            verdict = self._guard.accept(asked)
        record = self._guard.record
        return Answered(
            request.rpc,
            request.chain_id,
            request.roster_id,
            asked.hrs,
            digest_of(request.sign_bytes),
            record.nonce if record is not None else NO_NONCE,
            record.sequence if record is not None else 0,
            verdict,
        )

    @property
    def sequence(self) -> int:
        """The number of writes of the guard."""
        return 0 if self._guard.record is None else self._guard.record.sequence

    def peek(self, request: Peek) -> Peeked:
        """Return the durable watermark, and remember the term of the leader that asked."""
        self._term = max(self._term, request.term)
        record = self._guard.record
        answer = partial(Peeked, request.rpc, request.term, self._chain_id)
        if record is None:
            return answer(NO_ROSTER, NO_NONCE, 0, usable=False, hrs=NEVER, sign_bytes=None)
        usable = record.armed and not self._guard.disabled
        return answer(record.roster_id, record.nonce, record.sequence, usable, record.hrs, record.sign_bytes)
