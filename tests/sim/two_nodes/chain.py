"""The other validators of a Tendermint chain, who run its rounds and decide which of our votes a commit includes."""

import hashlib
from functools import partial
from itertools import count
from typing import NamedTuple

from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.values import BlockID, PartSetHeader, SignedMsgType, Vote
from tests.sim.cluster.hosts import WALL_BEGINS
from tests.sim.two_nodes.conditions import Mishap
from tests.sim.two_nodes.scripts import Milestone, Script, sleep

# These durations are in block times.
STEP_BLOCKS = 0.1
"""How long the other validators take to exchange their prevotes, or their precommits."""
PROPOSE_TIMEOUT_BLOCKS = 1.5
_VOTE_TIMEOUT_BLOCKS = 0.5
_RECENT_BLOCKS = 10


class SignedVote(NamedTuple):
    vote: Vote
    signature: bytes


class Commit(NamedTuple):
    """A height's final commit. `time` is the Unix time of the others' precommits, and `ours` is None if absent."""

    round: int
    time: float
    ours: SignedVote | None


class Round:
    """One round. The result of `prevoted` and of `decided` is whether two thirds have voted for the block."""

    def __init__(self, events, conditions, height, number):
        self.height = height
        self.number = number
        self.mishap = conditions.mishap(height, number)
        self.proposal_seconds = conditions.proposal_seconds(height, number)
        digest = hashlib.sha256(f"block {height}/{number}".encode()).digest()
        self.block = BlockID(digest, PartSetHeader(1, digest))
        self.began = Milestone(events)
        self.prevoted = Milestone(events)
        self.decided = Milestone(events)
        self.our_prevote = Milestone(events)
        self.our_precommit = Milestone(events)
        """Its result is the first copy to reach the peers, who discard later ones whatever their extension."""
        self.precommits_under_way = []
        """The arrival time and content of each copy of our precommit that has been broadcast."""


class Chain:
    """Produces a block every `block_seconds`, unless a round fails or has to wait for our votes."""

    def __init__(self, events, conditions):
        self._events = events
        self.conditions = conditions
        self._rounds = {}
        self.current = self.round(1, 0)
        self.decisions = {}
        """The round that committed each height."""
        self.commits = {}
        """The commit of each height, which is settled when the next block is proposed."""
        self.last_vote = None
        """The HRS of our latest vote that the peers have received."""

    @property
    def tip(self):
        return len(self.decisions)

    @property
    def lacks_our_votes(self):
        """Whether a recent commit lacks our precommit, or the chain has stopped for want of our vote."""
        recent = list(self.commits.values())[-_RECENT_BLOCKS:]
        if any(commit.ours is None for commit in recent):
            return True
        stopped_seconds = WALL_BEGINS + self._events.now - self.commit_time(self.tip)
        return stopped_seconds > _RECENT_BLOCKS * self.conditions.block_seconds

    def start(self):
        Script(self._produce_blocks())

    def round(self, height, number):
        if (height, number) not in self._rounds:
            self._rounds[height, number] = Round(self._events, self.conditions, height, number)
        return self._rounds[height, number]

    def commit_time(self, height):
        """Return the Unix time at which a height was committed. Height 0 stands for the genesis."""
        milestone = self.decisions[height].decided if height else self.round(1, 0).began
        return WALL_BEGINS + (milestone.time or 0.0)

    def broadcast(self, node, signed):
        """Gossip a vote that one of our nodes has had signed."""
        vote = signed.vote
        round_ = self.round(vote.height, vote.round)
        seconds = self.conditions.gossip_seconds(node, vote)
        milestone = round_.our_prevote
        if vote.type is SignedMsgType.PRECOMMIT:
            milestone = round_.our_precommit
            round_.precommits_under_way.append((self._events.now + seconds, signed))
        self._events.later(seconds, partial(self._receive, milestone, signed))

    def _receive(self, milestone, signed):
        vote = signed.vote
        hrs = HRS(vote.height, vote.round, Step.of(vote.type))
        self.last_vote = max(self.last_vote or hrs, hrs)
        milestone.reach(signed)

    def _produce_blocks(self):
        for height in count(1):
            for number in count():
                self.current = self.round(height, number)
                is_committed = yield from self._vote(self.current)
                if is_committed:
                    break
                yield self._sleep_blocks(_VOTE_TIMEOUT_BLOCKS)
            yield from self._commit(self.current)

    def _vote(self, round_):
        """Run a round, and return True if it commits its block."""
        round_.began.reach()
        is_for_block = round_.mishap is not Mishap.OFFLINE_PROPOSER
        if is_for_block:
            yield sleep(self._events, round_.proposal_seconds)
        else:
            yield self._sleep_blocks(PROPOSE_TIMEOUT_BLOCKS)
        for ours, tally in ((round_.our_prevote, round_.prevoted), (round_.our_precommit, round_.decided)):
            yield self._sleep_blocks(STEP_BLOCKS)
            if self.conditions.needs_key:
                signed = yield ours.wait()
                is_for_block = is_for_block and not signed.vote.block_id.is_nil
            tally.reach(is_for_block)
        return is_for_block

    def _commit(self, round_):
        """Collect precommits until the next block is proposed."""
        self.decisions[round_.height] = round_
        remaining_blocks = 1 - 2 * STEP_BLOCKS
        yield sleep(self._events, remaining_blocks * self.conditions.block_seconds - round_.proposal_seconds)
        _, ours = min(round_.precommits_under_way, key=lambda copy: copy[0], default=(None, None))
        self.commits[round_.height] = Commit(round_.number, self.commit_time(round_.height), ours)

    def _sleep_blocks(self, blocks):
        return sleep(self._events, blocks * self.conditions.block_seconds)
