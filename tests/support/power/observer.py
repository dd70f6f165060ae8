"""An observer that passes every reply to the oracle and tracks the highest issued signature.

The first request after a power cut targets that signature. This module shares no code with the signer.
"""

from dataclasses import replace

from judge.chain import block_id
from judge.errors import BadReplyError
from judge.oracle import Oracle
from judge.values import HRS, Vote
from judge.wire import (
    ProposalReply,
    SignProposalRequest,
    SignVoteRequest,
    VoteReply,
    decode_reply,
    decode_request,
)

_OTHER_CHAIN = 1_000_000
"""The load never requests blocks with a seed at or above this value."""


class SignatureObserver:
    """Observes a node's exchanges. `released` is the highest signed request, or None if there is none yet."""

    def __init__(self, chain_id):
        self.oracle = Oracle([chain_id])
        self.released = None

    def __call__(self, seen):
        """Record one request and its reply."""
        self.oracle(seen)
        answer = seen.reply  # None if the connection was lost
        if answer is None:
            return
        try:
            request = decode_request(seen.request)
            reply = decode_reply(answer)
        except BadReplyError:
            return
        match request, reply:
            case SignVoteRequest(_, asked), VoteReply():
                self._take(asked)
            case SignProposalRequest(_, asked), ProposalReply():
                self._take(asked)
            case _:
                return

    @property
    def highest(self):
        """The HRS of the highest issued signature."""
        return self.released.hrs if self.released is not None else HRS(0, 0, 0)

    def _take(self, asked):
        if asked.hrs > self.highest:
            self.released = asked


def another_block(message, number):
    """Return a message for a different block at the same HRS. A nil vote becomes a vote for a block."""
    return replace(message, block_id=block_id(message.height, message.round, seed=_OTHER_CHAIN + number))


async def sign(node, message):
    """Send a message with a node's retries. Raises `RemoteSignerError` if refused, or `NodeSideError`."""
    return await (node.sign_vote(message) if isinstance(message, Vote) else node.sign_proposal(message))
