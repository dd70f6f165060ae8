"""A healthy sentry of the simulated chain, behind a replica's `RpcNodes` port."""

from functools import partial

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.monitoring.on_chain import HEIGHTS, SEARCHED_COMMITS, Block, OnChain, Presence
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.schedule import Poll
from cmkms.nodes.rpc_observer import PowerReport, Standstill
from tests.support.votes import CHAIN

SENTRY = "sentry"
_RESPONSE_SECONDS = 0.005
_VALIDATORS = 8


class Sentry:
    """Answers each query from the chain's state a moment later. As in the daemon, it reports only when it is polled."""

    names = (SENTRY,)
    identifying = ()
    are_all_own = False

    def __init__(self, chain, process, _key):
        self._chain = chain
        self._host = process.host
        self._respond = partial(process.later, _RESPONSE_SECONDS)
        self._needs_key = chain.conditions.needs_key
        self._read_through = 0
        """The height of the last final commit that has been read."""
        self.reports = {}
        self.blocks = {SENTRY: {}}
        self.standstills = {}
        self.powers = ()

    def start(self, listener):
        self._listener = listener
        self.poll(Poll.THOROUGH, 0)

    def ask(self, height):
        if height:
            self._respond(partial(self._show, height, self._host.clock()))
        else:
            self.poll(Poll.THOROUGH, 0)

    def watch(self, **_):
        self._respond(partial(self._show, None, self._host.clock()))

    def poll(self, poll, _voted):
        self._respond(partial(self._report, poll))

    def query_power(self, height):
        self._respond(partial(self._report_power, height))

    def skip(self, _height):
        """Read the commit all the same, which costs nothing here."""

    def problems(self, **_):
        return ()

    def close(self):
        """Do nothing, since a response is delivered only to a process that is alive."""

    def _block_time(self, height):
        """Return a block's timestamp, which is that of the previous commit."""
        return self._chain.commit_time(max(height - 1, 0))

    def _show(self, height, queried_at):
        """Deliver the blocks and, if `height` is still undecided, its votes. None stands for a query about the tip."""
        chain = self._chain
        tip = chain.tip
        vote_height = height or tip + 1
        dated = min(vote_height - 1, tip)
        blocks = ChainObservation(
            CHAIN,
            vote_height,
            newest=tip,
            made=chain.commit_time(dated) if dated else None,
            needs_key=self._needs_key,
            newest_at=self._block_time(tip),
            commit_round=chain.decisions[dated].number if dated else 0,
            is_from_sentry=True,
        )
        self._listener.observe(SENTRY, blocks, queried_at)
        if height and height > tip:
            round_ = chain.current.number if chain.current.height > tip else 0
            self._listener.observe(SENTRY, VoteObservation((tip + 1, round_), self._undecided_vote), queried_at)

    @property
    def _undecided_vote(self):
        """Our last vote at the height that the chain is voting on, if there is one."""
        hrs = self._chain.last_vote
        return hrs if hrs is not None and hrs.height > self._chain.tip else None

    def _report_power(self, height):
        self.powers = (PowerReport(height, self._needs_key),)

    def _report(self, poll):
        chain = self._chain
        tip = chain.tip
        searched = range(tip - 1, max(tip - 1 - SEARCHED_COMMITS, 0), -1)  # The tip's own commit is not final.
        found = [ours for height in searched if (ours := chain.commits[height].ours)]
        report = OnChain(
            height=tip,
            signed=found[0].vote.height if found else 0,
            observed_at=rfc3339(self._host.wall()),
            block_time=rfc3339(self._block_time(tip)),
        )
        included = self._read_commits(tip)
        self.reports = {SENTRY: report}
        self.standstills = {name: standstill for name, standstill in self.standstills.items() if standstill.tip == tip}
        precommits = [(vote_sign_bytes(CHAIN, ours.vote), ours.signature) for ours in found]
        self._listener.report(SENTRY, report, precommits)
        self._listener.included(SENTRY, included)
        if Poll.STANDSTILL in poll:
            self.standstills = {SENTRY: self._explain_standstill(tip)}

    def _read_commits(self, tip):
        """Add the new final commits to `blocks`, and return the sign-bytes of our first-round precommits in them."""
        blocks = {height: block for height, block in self.blocks[SENTRY].items() if height > tip - HEIGHTS}
        included = {}
        for height in range(self._read_through + 1, tip):
            commit = self._chain.commits[height]
            blocks[height] = Block(
                Presence.SIGNED if commit.ours else Presence.MISSED,
                commit.round,
                commit.time,
                hash=self._chain.decisions[height].block.hash.hex(),
                absent=0 if commit.ours else 1,
                validators=_VALIDATORS,
            )
            if commit.ours and commit.round == 0:
                included[height] = vote_sign_bytes(CHAIN, commit.ours.vote)
            self._read_through = height
        self.blocks = {SENTRY: blocks}
        return included

    def _explain_standstill(self, tip):
        # Only a chain that needs our key ever stops, and then it is waiting for our vote.
        needs_key = self._needs_key
        voted = self._undecided_vote or NEVER
        return Standstill(
            tip, height=tip + 1, peers=_VALIDATORS, voted=voted, awaits_vote=needs_key, needs_key=needs_key
        )
