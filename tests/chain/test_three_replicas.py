"""Failover under a real sole validator, with three replicas that are killed, restarted and partitioned.

Every test ends by checking that all commits are valid, that there is no evidence and that a majority of the guard files
cover the last commit. Lost rounds are counted and printed.
"""

import time
from itertools import cycle, islice, pairwise
from statistics import median

import pytest

from tests.chain.chain import NO_ROUND_IS_LOST_BY_CHANCE
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.timeouts import within

pytestmark = pytest.mark.realnode
PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40)

_OUTAGE = 20.0
"""Duration of the quorum outage, in seconds."""

# Time limit for new blocks after a kill. The target on an idle machine is half a second.
_AFTER_A_KILL = 20.0

# Time limit for a restarted replica to rejoin the cluster.
_BACK = 30.0

# The longest acceptable gap between blocks during a rolling restart, which must not cost a round.
_LONGEST_BLOCK = within(0.6)

# Time limit for a node to switch replicas after its own is partitioned: 1 s by design, plus headroom. If the replica
# kept the connection open, the node would wait for its own 5 s timeout.
_SERVED_AGAIN = 3.0


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("program", "transport"),
    [
        pytest.param(COMETBFT_0_38, Transport.TCP, id="v0.38.27-tcp"),
        pytest.param(COMETBFT_0_40, Transport.UNIX, id="v0.40.1-unix"),
    ],
)
def test_chain_survives_alternating_kills_of_leader_and_serving_replica(make_chain, program, transport, figure):
    # At full speed the chain would use both cores and starve a restarting replica.
    chain = make_chain(program, transport, consensus={"timeout_commit": "100ms"})
    cluster = chain.cluster
    chain.start()
    pauses = []
    # The chain also advances while a replica restarts, so it reaches 100 blocks well before the tenth kill.
    for victim in islice(_in_turn(chain), 10):
        cluster.kill(victim)
        pauses.append(chain.grow(2, _AFTER_A_KILL))
        cluster.start(victim)
        chain.grow(8)
        cluster.wait_ready(_BACK)
    assert chain.node.height() >= 100
    figure(
        f"{chain.check()}; kill -9 of {len(pauses)} replicas to the next block: "
        f"median {median(pauses):.2f} s, most {max(pauses):.2f} s"
    )


def test_rolling_restart_loses_no_round(make_chain, figure):
    chain = make_chain(COMETBFT_0_38, Transport.TCP, consensus=NO_ROUND_IS_LOST_BY_CHANCE)
    cluster = chain.cluster
    chain.start(height=5)
    stops = []
    for member in cluster.members:
        chain.grow(5)
        stops.append(cluster.terminate(member))
        assert cluster.replica(member).exit_code == 0
        cluster.start(member)
        home = str(cluster.replica(member).home)
        cluster.replica(member).command("cluster", "wait", "--home", home)
    chain.grow(5)
    # Skip the first block, which carries the genesis time.
    made = chain.node.block_times(2, chain.node.height())
    longest = max(later - earlier for earlier, later in pairwise(made))
    checked = chain.check()
    figure(f"{checked}; stopped within {max(stops):.2f} s, longest block {longest:.2f} s")
    assert checked.late == 0
    assert longest <= _LONGEST_BLOCK


def test_replica_without_quorum_disconnects_its_node(make_chain, figure):
    chain = make_chain(COMETBFT_0_40, Transport.TCP, peer_proxies=True)
    chain.start(height=10)
    server = chain.server()
    # Isolation works only while the replicas do not bypass the proxies by dialing each other's real addresses.
    chain.cluster.proxies.isolate(server)
    pause = chain.grow(10)
    assert chain.server() != server
    chain.cluster.proxies.heal_all()
    chain.cluster.wait_ready(_BACK)
    figure(f"{chain.check()}; cut off to the next block: {pause:.2f} s")
    assert pause <= _SERVED_AGAIN


def test_chains_resume_after_quorum_is_restored(make_chain, figure):
    chains = [make_chain(COMETBFT_0_38, Transport.TCP), make_chain(COMETBFT_0_40, Transport.UNIX)]
    for chain in chains:
        chain.start(height=10)
    for chain in chains:
        # The remaining replica keeps the node's connection and must hold its request instead of refusing it.
        for member in chain.cluster.others(chain.server()):
            chain.cluster.kill(member)
    heights = [chain.node.height() for chain in chains]
    time.sleep(_OUTAGE)
    for chain, height in zip(chains, heights, strict=True):
        # One block may have been signed but not yet committed when quorum was lost.
        assert chain.node.height() <= height + 1, "somebody signed without a majority"
        chain.cluster.start_all()
    for chain, height in zip(chains, heights, strict=True):
        chain.cluster.wait_ready(_BACK)
        back = chain.node.wait_for_height(height + 3, _BACK)
        chain.grow(10)
        figure(f"{chain.check()}; {_OUTAGE:g} s without a majority, then blocks after {back:.2f} s")


def _in_turn(chain):
    """Yield victims, alternating between the leader and the replica that serves the node."""
    for roles in cycle([chain.leader, chain.server]):
        yield roles()
