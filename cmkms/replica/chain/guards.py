"""Sends the leader's questions to the guards of one chain, and answers for the own guard.

With key shares each question also requests signature shares, and the answers contain them
(`signing/shares/signing.py`).
"""

from __future__ import annotations

from cmkms.core.guard.rpc import Accept, Answered, Peek, Peeked
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.names import key_id_of
from cmkms.replica.chain_state import ChainState
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.signing.keys import SigningKey, UnsharedKey
from cmkms.signing.raw_bytes import RawBytes
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosigningGuard
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.shares.signing import SharedKey


class Guards:
    """The guards of the own replica and of the others. `ChainState.majority` counts their answers."""

    def __init__(self, chain: ChainState, info: ReplicaInfo, environment: Environment, own: GuardService) -> None:
        self._chain = chain
        self._info = info
        self._environment = environment
        self._queued_for_own_guard = 0
        self._shared = None if chain.sharing is None else self._key_in_shares(chain.sharing)
        self.key: SigningKey = self._shared or UnsharedKey(chain.key)
        """Makes the signature after a majority of the guards has accepted."""
        key_id = key_id_of(chain.chain_id, 1) if chain.config.is_rotated else chain.key_id
        self.raw_bytes = RawBytes(key_id, chain.config.raw_bytes, self.key)
        self._own = own
        self._cosigning: CosigningGuard | None = None
        if chain.sharing is not None:
            objection = self.raw_bytes.objection
            self._cosigning = CosigningGuard(
                own, chain.sharing, chain.verify, environment.timer, objection, chain.guard
            )

    def _key_in_shares(self, sharing: Sharing) -> SharedKey:
        chain, log = self._chain, self._environment.log

        def blame(member: str) -> None:
            log.error("a replica gave a wrong signature share", chain=chain.key_id, peer=member)

        def order() -> tuple[str, ...]:
            return () if chain.majority is None else chain.majority.order

        return SharedKey(self._info.me, sharing, chain.verify, self._send, order, self._environment.timer, blame)

    def ask(self, member: str, question: Accept | Peek) -> bool:
        """Ask the guard of a replica, or the own one. It never answers before this returns."""
        return self._send(member, question if self._shared is None else self._shared.question(member, question))

    def _send(self, member: str, question: Accept | Peek | Cosign) -> bool:
        """Send a question to a guard. The own guard answers after the messages before it have left.

        Later ones are sent after the own guard has written. A majority does not need them, and the own disk is the
        slowest part.
        """
        if member == self._info.me:
            self._queued_for_own_guard += 1
            self._environment.call_soon(lambda: self._ask_own_guard(question))
            return True
        if not self._queued_for_own_guard:
            return self._environment.send(member, question)

        def send() -> None:
            self._environment.send(member, question)

        self._environment.call_soon(send)
        return True

    def _ask_own_guard(self, question: Accept | Peek | Cosign) -> None:
        self._queued_for_own_guard -= 1
        answer = self.answer(self._info.me, question)
        if answer is not None:
            self.answered(self._info.me, self._info.identity, answer)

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
        if self._chain.majority is not None and reported is not None:
            self._chain.majority.answered(member, identity, reported)

    def peer_up(self, member: str) -> None:
        if self._shared is not None:
            self._shared.peer_up(member)
        if self._chain.majority is not None:
            self._chain.majority.peer_up(member)

    def peer_down(self, member: str) -> None:
        """A replica is disconnected. Its questions are void, and others replace it."""
        if self._chain.majority is not None:
            self._chain.majority.peer_down(member)
        if self._cosigning is not None:
            self._cosigning.peer_down(member)
        if self._shared is not None:
            self._shared.peer_down(member)
