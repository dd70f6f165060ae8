"""A chain that advances by itself, and its RPC for the replica and for the commands."""

from datetime import UTC, datetime

from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.votes.hrs import Step
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.monitoring.times import rfc3339
from tests.sim.commands.chain import Chain
from tests.sim.commands.ledger import Vote
from tests.sim.commands.successors import signature_of
from tests.support.fake_rpc import ABSENT, NodeState, commit_entry
from tests.support.votes import BLOCK_A, CHAIN, KEY

BLOCK_SECONDS = 1.0
_REST = "11" * 20


class LiveChain(Chain):
    """Its endpoint is a sentry or `node`, the validator's own. Every honest vote is for block A in round 0."""

    node = None

    def due_votes(self):
        """Return the validator's votes at the current height that the other validators have yet to receive."""
        votes = (Vote(self.at(step), BLOCK_A) for step in (Step.PREVOTE, Step.PRECOMMIT))
        return [vote for vote in votes if vote.hrs not in self.gossiped]

    def advance(self):
        """Commit the next block, unless that takes a precommit which is missing."""
        precommit = Vote(self.at(Step.PRECOMMIT), BLOCK_A)
        if precommit.hrs in self.gossiped:
            self.commit(precommit)
        elif not self.needs_key:
            self.commit()

    @property
    def tip(self):
        return self.node.height if self.source == "own" else self.height - 1

    @property
    def _is_lagging(self):
        return self.source == "own" and self.node.is_syncing

    def note_node(self, *, is_up):
        if self.source == "own":
            self.endpoint = "up" if is_up else "down"

    def observations(self, height):
        return [
            replace(shown, is_lagging=self._is_lagging) if isinstance(shown, ChainObservation) else shown
            for shown in super().observations(height)
        ]

    def node_state(self):
        """Return what the endpoint tells a command, or None if it is down."""
        if self.endpoint == "down":
            return None
        return NodeState(
            chain_id=CHAIN,
            height=self.tip,
            sync_info={"latest_block_time": rfc3339(self.blocks[self.tip].time), "catching_up": self._is_lagging},
            own_address=KEY.address if self.source == "own" else "",
            powers_at=lambda _height: {KEY.address: 1, _REST: 1 if self.needs_key else 9},
            commit_at=lambda height: self._commit_at(height) if height <= self.tip else None,
        )

    def _commit_at(self, height):
        ours = ABSENT
        if vote := self.blocks[height].precommit:
            timestamp = parse_sign_bytes(vote.sign_bytes).timestamp
            time = f"{datetime.fromtimestamp(timestamp.seconds, UTC):%Y-%m-%dT%H:%M:%S}.{timestamp.nanos:09}Z"
            ours = commit_entry(KEY.address, time, signature_of(vote))
        parts = {"total": BLOCK_A.part_set_header.total, "hash": BLOCK_A.part_set_header.hash.hex()}
        block_id = {"hash": BLOCK_A.hash.hex(), "parts": parts}
        return {"round": 0, "block_id": block_id, "signatures": [ours, commit_entry(_REST)]}
