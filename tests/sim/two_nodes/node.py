"""One of the validator's nodes. Like CometBFT, it does nothing while a request is pending, and never repeats one."""

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.votes.values import NIL_BLOCK, SignedMsgType, Timestamp, Vote
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import PubKeyRequest, SignVoteRequest, decode_response
from tests.sim.cluster.hosts import WALL_BEGINS
from tests.sim.two_nodes.chain import PROPOSE_TIMEOUT_BLOCKS, STEP_BLOCKS, SignedVote
from tests.sim.two_nodes.conditions import Mishap
from tests.sim.two_nodes.scripts import Script, sleep
from tests.support.votes import CHAIN, KEY

_WORK_SECONDS = 0.001
"""How long the node takes to act on a response."""


class Exchange(NamedTuple):
    """A vote that the node requested, how long the response took, and whether it was a signature."""

    vote: Vote
    seconds: float
    is_signed: bool


class Node:
    """A node behind its relay. It is healthy until a fault changes its attributes or its script."""

    def __init__(self, cluster, chain, relay, *, delay, has_mishaps):
        self.events = cluster.events
        self._judge = cluster.judge
        self.chain = chain
        self.relay = relay
        self.delay = delay
        """How many seconds after the other validators it learns of each step of a round."""
        self.has_mishaps = has_mishaps
        """Whether it is the node that now and then receives a proposal too late."""
        self.extension = f"prices from {relay.name}".encode() if chain.conditions.has_extensions else b""
        """What its application adds to a precommit for a block."""
        self.chain_id = CHAIN
        self.height_offset = 0
        """How far its heights are above the chain's. The chain ignores such votes."""
        self.rejects_blocks = False
        self.votes_early = False
        self.has_peers = True
        self.requested = []
        """Every vote that it has requested, including any that it did not live to see answered."""
        self.exchanges = []
        self._script = Script(_nothing())

    def run(self, steps):
        """Abandon whatever the node is doing, and run these steps instead."""
        self._script.stop()
        self._script = Script(steps)

    def freeze(self):
        self._script.stop()

    def exit(self):
        self.freeze()
        self.relay.node_exited()

    def start_up(self):
        """Listen for the signer and request the public key. Return False if that is refused."""
        self.relay.node_started()
        response = yield from self._request(RequestKind.PUB_KEY, PubKeyRequest(self.chain_id))
        return response.error is None

    def follow_chain(self):
        """Vote in every round from the current one on. A node that has fallen behind works through them in order."""
        round_ = self.chain.current
        while True:
            delay = self.delay + self.chain.conditions.jitter_seconds(self.relay.name, round_.height, round_.number)
            yield round_.began.wait(delay)
            if not self.has_peers:
                yield from self.time_out(round_.height, round_.number)
                return
            yield from self._take_part(round_, delay)
            if not self.has_peers:
                return
            is_committed = yield round_.decided.wait(delay)
            position = (round_.height + 1, 0) if is_committed else (round_.height, round_.number + 1)
            round_ = self.chain.round(*position)

    def time_out(self, height, number):
        """Prevote nil for lack of a proposal. Without peers, that is the last thing that a node ever requests."""
        yield sleep(self.events, PROPOSE_TIMEOUT_BLOCKS * self.chain.conditions.block_seconds)
        yield from self._vote(SignedMsgType.PREVOTE, height, number, NIL_BLOCK)

    def _take_part(self, round_, delay):
        conditions = self.chain.conditions
        vote = partial(self._vote, height=round_.height, number=round_.number)
        lacks_block = self.has_mishaps and round_.mishap is not None
        # A chain that needs our key cannot commit first, so there the node times out as for a late proposal.
        if lacks_block and round_.mishap is Mishap.LATE_BLOCK and not conditions.needs_key:
            yield round_.decided.wait(delay)
            yield from vote(SignedMsgType.PRECOMMIT, block=NIL_BLOCK)
            return

        seconds, block = self._choose_prevote(round_, lacks_block=lacks_block)
        yield round_.began.wait(delay + seconds)
        yield from vote(SignedMsgType.PREVOTE, block=block)
        has_majority = yield round_.prevoted.wait(delay)
        if not self.has_peers:
            return
        yield from vote(SignedMsgType.PRECOMMIT, block=round_.block if has_majority and not lacks_block else NIL_BLOCK)

    def _choose_prevote(self, round_, *, lacks_block):
        """Return how many seconds into a round the node prevotes, and for what."""
        block_seconds = self.chain.conditions.block_seconds
        if self.votes_early:
            return 0.0, NIL_BLOCK
        if round_.mishap is Mishap.OFFLINE_PROPOSER:
            return PROPOSE_TIMEOUT_BLOCKS * block_seconds, NIL_BLOCK
        if lacks_block:
            return round_.proposal_seconds + STEP_BLOCKS * block_seconds / 2, NIL_BLOCK
        return round_.proposal_seconds, NIL_BLOCK if self.rejects_blocks else round_.block

    def _vote(self, kind, height, number, block):
        asked_at = self.events.now
        timestamp = Timestamp(int(WALL_BEGINS + asked_at), int(asked_at % 1 * 1e9))
        is_extended = kind is SignedMsgType.PRECOMMIT and not block.is_nil
        vote = Vote(kind, height + self.height_offset, number, block, timestamp, self.extension if is_extended else b"")
        request = SignVoteRequest(
            self.chain_id,
            vote,
            skip_extension_signing=not self.chain.conditions.has_extensions,
            validator=bytes.fromhex(KEY.address),
        )
        self.requested.append(vote)
        self._judge.asked(self.relay.name, request)
        response = yield from self._request(RequestKind.SIGN_VOTE, request)
        is_signed = response.error is None
        self.exchanges.append(Exchange(vote, self.events.now - asked_at, is_signed))
        if is_signed and self.has_peers and not self.height_offset:
            signed = SignedVote(replace(vote, timestamp=response.timestamp), response.signature)
            self.chain.broadcast(self.relay.name, signed)

    def _request(self, kind, request):
        message = yield partial(self.relay.dispatcher.ask, request)
        yield sleep(self.events, _WORK_SECONDS)
        return decode_response(kind, message)


def _nothing():
    yield from ()
