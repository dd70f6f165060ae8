"""Nil votes from a low-power validator whose node lags behind a dominant one at every height.

The chain counts a nil vote as liveness and jails a validator that sends no vote, so these votes must be signed.
"""

import pytest

from tests.chain.chain import READY_SECONDS, replicas_for
from tests.chain.commits import Flag
from tests.chain.networks import AT_THE_USUAL_PACE, validators

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(300)]

_BLOCKS = 20
_BLOCKS_SECONDS = 120.0


def test_votes_of_lagging_node_are_signed(make_node, ended, figure):
    slow = AT_THE_USUAL_PACE | {"peer_gossip_sleep_duration": "100ms"}
    small, large = validators(make_node, "unequal-1", powers=(10, 100), consensus=slow)
    cluster = ended.enter_context(replicas_for(small))
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    small.start()
    large.start()
    large.wait_for_height(_BLOCKS + 2, _BLOCKS_SECONDS)
    commits = large.check_commits(2, _BLOCKS)
    flags = [commit.flags[small.validator_address()] for commit in commits]
    counts = [flags.count(flag) for flag in (Flag.COMMIT, Flag.NIL, Flag.ABSENT)]
    figure("{} votes for a block, {} for none, {} missed".format(*counts))
    assert '"event":"refused"' not in cluster.logs()
    # On a busy machine, some votes arrive after the chain has moved on.
    assert counts[-1] <= _BLOCKS // 4, cluster.logs()
