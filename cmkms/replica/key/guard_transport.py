"""Deliver the leader's requests to a key's guards and respond on behalf of the local guard.

With key shares, each request also asks for a FROST signature share, which the response carries. See
`signing/shares/shared_key.py`.
"""

from collections.abc import Mapping
from typing import Final

from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.names import key_id_of
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Environment, Send
from cmkms.signing.quorum import MajorityQuorum
from cmkms.signing.raw_bytes import RawBytes
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosigningGuard
from cmkms.signing.shares.shared_key import SharedKey
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.signing_key import SigningKey, UnsharedKey


class GuardTransport:
    """Carries requests and responses between one key's quorum and its guards."""

    def __init__(
        self,
        loaded: LoadedKey,
        guards: GuardSet,
        local_guard: GuardService,
        sharing: Sharing | None,
        environment: Environment,
        send: Send,
    ) -> None:
        config = loaded.config
        files = loaded.files
        self._me = files.member_id
        self._identity = files.identity
        self._key_id = files.key_id
        self._environment = environment
        self._send_to = send
        self._local_guard = local_guard
        self._queued_for_own_guard = 0
        self.quorum: MajorityQuorum | None = None
        """Counts the current members' responses. None until the key is active."""
        self._shared_key: SharedKey | None = None
        if sharing is not None:
            self._shared_key = SharedKey(
                self._me,
                sharing,
                files.verify,
                self._send,
                self._guards_fastest_first,
                environment.timer,
                self._log_invalid_share,
            )
        self.key: Final[SigningKey] = self._shared_key or UnsharedKey(loaded.key)
        """Produces the signature once a quorum of guards has accepted the vote."""
        # A request for raw bytes carries the node's chain ID, which is the ID of the chain's first key.
        first_key_id = key_id_of(config.chain_id, 1) if config.is_rotated else config.id
        self.raw_bytes: Final = RawBytes(first_key_id, config.raw_bytes, self.key)
        self._cosigning: CosigningGuard | None = None
        if sharing is not None:
            refuses_raw_bytes = self.raw_bytes.refuses
            self._cosigning = CosigningGuard(
                local_guard, sharing, files.verify, environment.timer, refuses_raw_bytes, guards.local
            )

    def _log_invalid_share(self, member: str) -> None:
        self._environment.log.error("a replica sent an invalid signature share", chain=self._key_id, peer=member)

    def _guards_fastest_first(self) -> tuple[str, ...]:
        return () if self.quorum is None else self.quorum.order

    def unresponsive_guards(self) -> Mapping[str, str]:
        """Return the reason why each failing guard is not responding. Empty unless this replica is the leader."""
        return {} if self.quorum is None or self.quorum.term is None else self.quorum.problems

    def ask(self, member: str, request: Accept | Peek) -> bool:
        """Send a request to a member's guard, which may be the local one. The response is never synchronous."""
        if self._shared_key is None:
            return self._send(member, request)
        return self._send(member, self._shared_key.with_share_request(member, request))

    def _send(self, member: str, request: Accept | Peek | Cosign) -> bool:
        """Send a request to a guard. Return False if it is already known that the member is not connected.

        The local guard's disk write blocks the event loop, so it is deferred until the requests sent so far have gone
        out. A request that follows it is deferred too. This keeps the order, and delays only guards that the quorum
        can do without.
        """
        if member == self._me:
            self._queued_for_own_guard += 1
            self._environment.call_soon(lambda: self._ask_own_guard(request))
            return True
        if not self._queued_for_own_guard:
            return self._send_to(member, request)

        def send() -> None:
            self._send_to(member, request)

        self._environment.call_soon(send)
        return True

    def _ask_own_guard(self, request: Accept | Peek | Cosign) -> None:
        self._queued_for_own_guard -= 1
        answer = self.answer(self._me, request)
        if answer is not None:
            self.answered(self._me, self._identity, answer)

    def answer(self, leader: str, request: Accept | Peek | Cosign) -> Answered | Peeked | Cosigned | None:
        """Return the local guard's response to a leader's request.

        Raises:
            SignBytesError: If the sign-bytes are not a vote or a proposal.
        """
        if self._cosigning is not None:
            return self._cosigning.answer(leader, request)
        match request:
            case Accept():
                return self._local_guard.accept(request)
            case Peek():
                return self._local_guard.peek(request)
            case Cosign():
                return None  # This replica holds the whole key.

    def answered(self, member: str, identity: bytes, answer: Answered | Peeked | Cosigned) -> None:
        """Pass a guard's response to the quorum. The connection has authenticated `member` and `identity`."""
        if isinstance(answer, Cosigned):
            guard_response = None if self._shared_key is None else self._shared_key.handle_response(member, answer)
        else:
            guard_response = answer
        if self.quorum is not None and guard_response is not None:
            self.quorum.answered(member, identity, guard_response)

    def peer_up(self, member: str) -> None:
        if self._shared_key is not None:
            self._shared_key.peer_up(member)
        if self.quorum is not None:
            self.quorum.peer_up(member)

    def peer_down(self, member: str) -> None:
        """Handle a peer's disconnection by dropping its requests and letting other members take its place."""
        if self.quorum is not None:
            self.quorum.peer_down(member)
        if self._cosigning is not None:
            self._cosigning.peer_down(member)
        if self._shared_key is not None:
            self._shared_key.peer_down(member)
