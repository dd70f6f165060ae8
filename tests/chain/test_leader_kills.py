"""Failover on a real four-validator chain: killing the leader every five blocks costs no blocks.

The chain would advance without this validator, so the test looks for its precommit in every block.
"""

import pytest

from judge.values import HRS
from tests.chain.chain import READY_SECONDS, kill_all, replicas_for, watermark
from tests.chain.commits import Flag
from tests.chain.networks import four_validators
from tests.support.binaries import COMETBFT_0_38
from tests.support.provenance import record_result
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.exclusive]

# Time limit for new blocks without faults.
_BLOCKS_SECONDS = 90.0

# Time limit for a killed replica to rejoin the cluster.
_BACK = 30.0

_BLOCKS_BETWEEN_KILLS = 5

_LONG = 300


@pytest.fixture
def nodes(make_node):
    """Four validators, the first of which signs through cmkms."""
    return four_validators(make_node, f"usual-{COMETBFT_0_38.tag}")


@pytest.fixture
def cluster(nodes, ended):
    """Three replicas that sign for the first validator, ready once every node is running and has voted."""
    cluster = ended.enter_context(replicas_for(nodes[0]))
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    for node in nodes:
        node.start()
    wait_until(nodes[0].everybody_voted, _BLOCKS_SECONDS, "every validator votes", cluster.logs)
    return cluster


@pytest.mark.parametrize(
    "blocks",
    [
        pytest.param(25, marks=pytest.mark.timeout(360)),
        pytest.param(_LONG, marks=[pytest.mark.slow, pytest.mark.proof, pytest.mark.timeout(1800)]),
    ],
    ids=lambda blocks: f"{blocks}-blocks",
)
def test_leader_kills_cost_no_precommit(nodes, cluster, blocks, figure):
    first = nodes[0]
    complete_at = nodes[0].height()
    kills = 0
    while (height := first.height()) < blocks:
        cluster.wait_ready(_BACK)
        leader = cluster.wait_leader(_BACK)
        cluster.kill(leader)
        kills += 1
        cluster.start(leader)
        for node in nodes:
            node.wait_for_height(height + _BLOCKS_BETWEEN_KILLS, _BLOCKS_SECONDS)
    last = min(node.height() for node in nodes) - 1
    ours = first.validator_address()
    commits = [commit for commit in first.check_commits(1, last) if commit.height > complete_at]
    unsigned = [commit.height for commit in commits if commit.flags[ours] is not Flag.COMMIT]
    assert len({tuple(node.block_hashes(1, last)) for node in nodes}) == 1, "the nodes have different chains"
    late = sum(commit.round > 0 for commit in commits)
    figure(
        f"{len(commits)} commits of four validators verified, no evidence, {late} in a later round; {kills} "
        f"leaders killed, {len(unsigned)} precommits of ours missed, at {unsigned}"
    )
    kill_all(cluster)
    assert watermark(cluster) >= HRS(last, commits[-1].round, 3)
    assert unsigned == [], cluster.logs()
    if blocks == _LONG:
        seen = {"blocks": len(commits), "leaders_killed": kills, "missed": unsigned, "in_a_later_round": late}
        record_result("precommits.json", seen)
