"""A simulated CometBFT node that requests the public key, votes and proposals, and retries like a real one.

Every sign request, answered or not, is passed to a `Witness` callback such as a recorder or an oracle. The node itself
validates a reply no further than a real node does on receipt.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Self

from judge.endpoint import Attempt, Exchange, NodeTimings, SignerEndpoint
from judge.errors import BadReplyError, NodeSideError, RemoteSignerError
from judge.observation import Observation
from judge.values import Proposal, Vote
from judge.wire import (
    ErrorReply,
    ProposalReply,
    PubKeyReply,
    PubKeyRequest,
    Reply,
    Request,
    SignProposalRequest,
    SignVoteRequest,
    VoteReply,
    decode_reply,
    encode_request,
)

__all__ = ["SimulatedNode", "TimedReply", "Witness", "witnesses"]

Witness = Callable[[Observation], object]
"""A callback that receives every attempt at a sign request."""


@dataclass(frozen=True, slots=True)
class TimedReply[ReplyT: Reply]:
    """A successful reply and its timing, in `CLOCK_MONOTONIC` seconds.

    `asked_at` and `answered_at` refer to the successful attempt, and `first_asked_at` to the first one. `attempts` is
    the total number of attempts.
    """

    reply: ReplyT
    first_asked_at: float
    asked_at: float
    answered_at: float
    attempts: int

    @property
    def latency(self) -> float:
        """Seconds from encrypting the successful request to decrypting its reply."""
        return self.answered_at - self.asked_at

    @property
    def waited(self) -> float:
        """Seconds that consensus was blocked on this reply, including retries."""
        return self.answered_at - self.first_asked_at


def witnesses(*callbacks: Witness) -> Witness:
    """Combine several callbacks, such as a recorder and an oracle, into one."""

    def notify_all(observation: Observation) -> None:
        for witness in callbacks:
            witness(observation)

    return notify_all


class SimulatedNode:
    """A node that listens for its signer on one address.

    Requests use `chain_id` unless a call overrides it. `witness` is called after every attempt at a sign request.
    """

    def __init__(
        self,
        address: str,
        chain_id: str,
        *,
        name: str = "node",
        timings: NodeTimings | None = None,
        witness: Witness | None = None,
    ) -> None:
        self.chain_id = chain_id
        self.name = name
        self.timings = timings or NodeTimings()
        self.endpoint = SignerEndpoint(address, self.timings)
        self.witness = witness
        self._pub_key = b""

    @property
    def address(self) -> str:
        """The address that a signer must dial, including the assigned port."""
        return self.endpoint.address

    async def start(self) -> None:
        """Start listening. Like a real node, use a new connection key on every start."""
        await self.endpoint.start()

    async def stop(self) -> None:
        """Close all sockets immediately."""
        await self.endpoint.stop()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def boot(self) -> bytes:
        """Request the 32-byte public key once, without retrying, as a node does at startup.

        Raises:
            NodeSideError: If a real node would exit with `can't get pubkey`.
        """
        exchange = await self.endpoint.exchange(encode_request(PubKeyRequest(self.chain_id)))
        reply = _expect(PubKeyReply, exchange)
        self._pub_key = reply.pub_key
        return reply.pub_key

    async def pub_key(self, chain_id: str | None = None) -> TimedReply[PubKeyReply]:
        """Request the public key with retries, as consensus does once per block."""
        response = await self._request(PubKeyReply, PubKeyRequest(self._chain_or_default(chain_id)))
        self._pub_key = response.reply.pub_key
        return response

    async def sign_vote(
        self, vote: Vote, *, chain_id: str | None = None, skip_extension_signing: bool = False
    ) -> TimedReply[VoteReply]:
        """Request a signed vote, retrying with the same bytes.

        Raises:
            RemoteSignerError: If the signer refuses. Refusals are not retried.
            NodeSideError: If every attempt fails. It describes the last failure.
        """
        request = SignVoteRequest(self._chain_or_default(chain_id), vote, skip_extension_signing)
        return await self._request(VoteReply, request)

    async def sign_proposal(self, proposal: Proposal, *, chain_id: str | None = None) -> TimedReply[ProposalReply]:
        """Request a signed proposal. Retries and errors are the same as for `sign_vote`."""
        return await self._request(ProposalReply, SignProposalRequest(self._chain_or_default(chain_id), proposal))

    async def raw(self, message: bytes) -> bytes:
        """Send an arbitrary message once and return the undecoded reply, bypassing `witness`."""
        exchange = await self.endpoint.exchange(message)
        return exchange.reply

    def knows(self, pub_key: bytes) -> None:
        """Set the validator's public key for observations without requesting it from the signer."""
        self._pub_key = pub_key

    def _chain_or_default(self, chain_id: str | None) -> str:
        return self.chain_id if chain_id is None else chain_id

    async def _request[ReplyT: Reply](self, kind: type[ReplyT], request: Request) -> TimedReply[ReplyT]:
        message = encode_request(request)
        is_sign_request = isinstance(request, SignVoteRequest | SignProposalRequest)
        observer = partial(self._observe, message) if is_sign_request else None
        first_asked_at = asyncio.get_running_loop().time()
        failure: NodeSideError | None = None
        for attempt in range(1, self.timings.retries + 1):
            try:
                exchange = await self.endpoint.exchange(message, observer)
                reply = _expect(kind, exchange)
            except RemoteSignerError:
                raise
            except NodeSideError as error:
                failure = error
                await asyncio.sleep(self.timings.retry_pause)
            else:
                if attempt == 1:
                    first_asked_at = exchange.asked_at
                return TimedReply(reply, first_asked_at, exchange.asked_at, exchange.answered_at, attempt)
        raise NodeSideError(f"exhausted all {self.timings.retries} attempts: {failure}") from failure

    def _observe(self, message: bytes, attempt: Attempt) -> None:
        if self.witness is None:
            return
        observation = Observation(
            node=self.name,
            connection=attempt.connection,
            asked_at=attempt.asked_at,
            answered_at=attempt.ended_at,
            pub_key=self._pub_key,
            request=message,
            reply=attempt.reply,
            replica=attempt.replica,
        )
        self.witness(observation)


def _expect[ReplyT: Reply](kind: type[ReplyT], exchange: Exchange) -> ReplyT:
    reply = decode_reply(exchange.reply)
    if isinstance(reply, ErrorReply):
        raise RemoteSignerError(reply.code, reply.description)
    if not isinstance(reply, kind):
        raise BadReplyError(f"expected {kind.__name__}, got {type(reply).__name__}")
    return reply
