"""Sends the leader's questions to the guards of one chain, and answers for the own guard.

With key shares each question also requests signature shares, and the answers contain them
(`signing/shares/signing.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cmkms.core.guard.rpc import Accept, Answered, Peek, Peeked
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.names import key_id_of
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Environment, Send
from cmkms.signing.keys import SigningKey, UnsharedKey
from cmkms.signing.quorum import MajorityQuorum
from cmkms.signing.raw_bytes import RawBytes
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosigningGuard
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.shares.signing import SharedKey


class GuardTransport:
    """Carries requests and answers between the quorum of one key and its guards."""

    def __init__(
        self,
        loaded: LoadedKey,
        guards: GuardSet,
        own: GuardService,
        sharing: Sharing | None,
        environment: Environment,
        send: Send,
    ) -> None:
        config, files = loaded.config, loaded.files
        self._me, self._identity, self._key_id = files.member_id, files.identity, files.key_id
        self._environment = environment
        self._send_to = send
        self._own = own
        self._queued_for_own_guard = 0
        self.quorum: MajorityQuorum | None = None
        """Counts the answers of the current members; None until the key is active."""
        self._shared: SharedKey | None = None
        if sharing is not None:
            self._shared = SharedKey(
                self._me, sharing, files.verify, self._send, self._order, environment.timer, self._blame
            )
        self.key: Final[SigningKey] = self._shared or UnsharedKey(loaded.key)
        """Makes the signature after a majority of the guards has accepted."""
        key_id = key_id_of(config.chain_id, 1) if config.is_rotated else config.id
        self.raw_bytes: Final = RawBytes(key_id, config.raw_bytes, self.key)
        self._cosigning: CosigningGuard | None = None
        if sharing is not None:
            objection = self.raw_bytes.refuses
            self._cosigning = CosigningGuard(own, sharing, files.verify, environment.timer, objection, guards.local)

    def _blame(self, member: str) -> None:
        self._environment.log.error("a replica gave a wrong signature share", chain=self._key_id, peer=member)

    def _order(self) -> tuple[str, ...]:
        return () if self.quorum is None else self.quorum.order

    def unanswered(self) -> Mapping[str, str]:
        """Return why guards do not answer, while this replica leads."""
        return {} if self.quorum is None or self.quorum.term is None else self.quorum.troubles

    def ask(self, member: str, question: Accept | Peek) -> bool:
        """Ask the guard of a replica, or the own one. It never answers before this returns."""
        return self._send(member, question if self._shared is None else self._shared.question(member, question))

    def _send(self, member: str, question: Accept | Peek | Cosign) -> bool:
        """Send a question to a guard. The own guard answers after the messages before it have left.

        Later ones are sent after the own guard has written. A majority does not need them, and the own disk is the
        slowest part.
        """
        if member == self._me:
            self._queued_for_own_guard += 1
            self._environment.call_soon(lambda: self._ask_own_guard(question))
            return True
        if not self._queued_for_own_guard:
            return self._send_to(member, question)

        def send() -> None:
            self._send_to(member, question)

        self._environment.call_soon(send)
        return True

    def _ask_own_guard(self, question: Accept | Peek | Cosign) -> None:
        self._queued_for_own_guard -= 1
        answer = self.answer(self._me, question)
        if answer is not None:
            self.answered(self._me, self._identity, answer)

    def answer(self, leader: str, question: Accept | Peek | Cosign) -> Answered | Peeked | Cosigned | None:
        """Let the own guard answer a leader. Raises SignBytesError for bytes that are no vote or proposal."""
        if self._cosigning is not None:
            return self._cosigning.answer(leader, question)
        match question:
            case Accept():
                return self._own.accept(question)
            case Peek():
                return self._own.peek(question)
            case Cosign():
                return None  # This replica has the whole key.

    def answered(self, member: str, identity: bytes, answer: Answered | Peeked | Cosigned) -> None:
        """Pass on the answer of a guard. The connection has proven `member` and `identity`."""
        if isinstance(answer, Cosigned):
            reported = None if self._shared is None else self._shared.take(member, answer)
        else:
            reported = answer
        if self.quorum is not None and reported is not None:
            self.quorum.answered(member, identity, reported)

    def peer_up(self, member: str) -> None:
        if self._shared is not None:
            self._shared.peer_up(member)
        if self.quorum is not None:
            self.quorum.peer_up(member)

    def peer_down(self, member: str) -> None:
        """A replica is disconnected. Its questions are void, and others replace it."""
        if self.quorum is not None:
            self.quorum.peer_down(member)
        if self._cosigning is not None:
            self._cosigning.peer_down(member)
        if self._shared is not None:
            self._shared.peer_down(member)
