"""The chain, and the endpoint in `rpc` that shows it to the replicas. The endpoint may lag or fail, but never lies."""

from typing import NamedTuple

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import HRS, Step
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc_observer import PowerReport
from tests.sim.commands.ledger import Vote
from tests.sim.commands.successors import signature_of
from tests.support.votes import CHAIN

_RESPONSE_SECONDS = 0.005
_POLL_SECONDS = 1.0
_SEARCHED_BLOCKS = 3


class Block(NamedTuple):
    """A committed block, with the key's precommit if the commit includes it."""

    time: float
    round: int
    precommit: Vote | None = None


class Chain:
    """A chain from its genesis on."""

    def __init__(self, source, wall, *, needs_key):
        self.source = source
        """What `rpc` lists: "sentry", "own" for the validator's node, or "none"."""
        self.needs_key = needs_key
        self._wall = wall
        self.restart()

    def restart(self):
        self.blocks = [Block(self._wall(), 0)]
        self.round = 0
        self.gossiped = set()
        """The key's votes that have reached the sentry."""
        self.endpoint = "up"
        """The state of the endpoint in `rpc`: "up", "down" or "stuck"."""
        self._stuck_at = 0

    @property
    def height(self):
        """The height that is being voted on."""
        return len(self.blocks)

    @property
    def tip(self):
        """The endpoint's latest block."""
        return self._stuck_at if self.endpoint == "stuck" else self.height - 1

    def at(self, step):
        return HRS(self.height, self.round, step)

    def commit(self, precommit=None):
        self.blocks.append(Block(self._wall(), self.round, precommit))
        self.round = 0

    def set_endpoint(self, state):
        self._stuck_at = self.tip
        self.endpoint = state

    def is_as_recent_as_tip(self, watermark):
        return not self.tip or watermark >= HRS(self.tip, self.blocks[self.tip].round, Step.PRECOMMIT)

    def observations(self, height):
        """Return the endpoint's responses to a query about `height`, or about its tip if that is 0."""
        if self.endpoint == "down":
            return [VoteObservation()]
        tip = self.tip
        dated = self.blocks[min(height - 1, tip) if height else tip]
        blocks = ChainObservation(
            CHAIN,
            height or tip + 1,
            tip,
            made=dated.time if dated is not self.blocks[0] else None,
            is_own=self.source == "own",
            needs_key=self.needs_key,
            newest_at=self.blocks[tip - 1].time if tip else None,  # A block bears the time of the previous commit.
            commit_round=dated.round,
            is_from_sentry=self.source == "sentry",
        )
        if self.source == "own" or self.endpoint == "stuck" or height != self.height:
            return [blocks]
        voted = max((hrs for hrs in self.gossiped if hrs.height == height), default=None)
        return [blocks, VoteObservation((height, self.round), voted)]

    def poll(self):
        """Return the endpoint's report for monitoring, and the key's precommits in its latest blocks."""
        if self.endpoint == "down":
            return OnChain(trouble="the endpoint is down"), []
        tip = self.tip
        votes = [block.precommit for block in self.blocks[: tip + 1][-_SEARCHED_BLOCKS:] if block.precommit]
        signed = max((vote.hrs.height for vote in votes), default=0)
        report = OnChain(tip, signed, block_time=rfc3339(self.blocks[tip].time), observed_at=rfc3339(self._wall()))
        return report, [(vote.sign_bytes, signature_of(vote)) for vote in votes]


class ChainRpc:
    """The `RpcNodes` of one process."""

    standstills = blocks = frozendict()
    identifying = ()

    def __init__(self, chain, process, _key):
        self._chain = chain
        self._process = process
        self.names = () if chain.source == "none" else (chain.source,)
        self.are_all_own = chain.source == "own"
        self.reports = {}
        self.powers = ()

    def start(self, listener):
        self._listener = listener
        self._process.later(_RESPONSE_SECONDS, self._keep_polling)

    def ask(self, height):
        if height:
            self._query(height)

    def watch(self, **_):
        self._query(0)

    def poll(self, _poll, _voted):
        """Do nothing, because the endpoint is polled at a fixed interval."""

    def skip(self, _height):
        """Do nothing, because reading a commit costs nothing here."""

    def query_power(self, height):
        needs_key = None if self._chain.endpoint == "down" else self._chain.needs_key
        self.powers = [PowerReport(height, needs_key) for _ in self.names]

    def problems(self, **_):
        return ()

    def close(self):
        self.names = ()

    def _query(self, height):
        queried_at = self._process.host.clock()
        observations = self._chain.observations(height)

        def respond():
            for name in self.names:
                for observation in observations:
                    self._listener.observe(name, observation, queried_at)

        self._process.later(_RESPONSE_SECONDS, respond)

    def _keep_polling(self):
        for name in self.names:
            self.reports[name], precommits = self._chain.poll()
            self._listener.report(name, self.reports[name], precommits)
            self._process.later(_POLL_SECONDS, self._keep_polling)
