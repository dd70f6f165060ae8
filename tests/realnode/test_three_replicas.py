"""The chain of a single validator with three replicas that are killed, restarted and disconnected.

Every test ends with the same check: each commit is valid, there is no evidence, and a majority of the guards on disk
covers the last commit. Lost rounds are counted and printed.
"""

import time
from itertools import cycle, islice, pairwise
from statistics import median

import pytest

from tests.realnode.chain import NO_ROUND_IS_LOST_BY_CHANCE
from tests.realnode.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.timeouts import within

pytestmark = pytest.mark.realnode
PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40)

_OUTAGE = 20.0
"""Seconds without the other replicas."""

# The limit for new blocks after a kill. The goal is half a second on an idle machine.
_AFTER_A_KILL = 20.0

# The limit for a restarted replica to join the cluster again (s).
_BACK = 30.0

# The longest pause between two blocks during a rolling restart (s). No round may be lost.
_LONGEST_BLOCK = within(0.6)

# The limit until a node uses another replica after its own was disconnected: one second by design, the rest
# for busy machines. A replica that keeps the connection would cost the node's own timeout of five.
_SERVED_AGAIN = 3.0


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("program", "transport"),
    [
        pytest.param(COMETBFT_0_38, Transport.TCP, id="v0.38.27-tcp"),
        pytest.param(COMETBFT_0_40, Transport.UNIX, id="v0.40.1-unix"),
    ],
)
def test_the_leader_and_the_nodes_replica_are_killed_in_turn_every_ten_blocks(make_chain, program, transport, figure):
    # A chain at full speed would take both cores, and leave none for starting a replica.
    chain = make_chain(program, transport, consensus={"timeout_commit": "100ms"})
    cluster = chain.cluster
    chain.start()
    pauses = []
    # The chain also grows while a replica starts, so it reaches a hundred blocks long before the tenth kill.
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


def test_a_rolling_restart_of_all_three_loses_no_block(make_chain, figure):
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
    # The first block has the time of the genesis.
    made = chain.node.block_times(2, chain.node.height())
    longest = max(later - earlier for earlier, later in pairwise(made))
    checked = chain.check()
    figure(f"{checked}; stopped within {max(stops):.2f} s, longest block {longest:.2f} s")
    assert checked.late == 0
    assert longest <= _LONGEST_BLOCK


def test_a_replica_without_a_majority_disconnects_its_node(make_chain, figure):
    chain = make_chain(COMETBFT_0_40, Transport.TCP, peer_proxies=True)
    chain.start(height=10)
    server = chain.server()
    # Started once without the proxies: then the replicas know each other's addresses, and no proxy knows who connects.
    chain.cluster.proxies.isolate(server)
    pause = chain.grow(10)
    assert chain.server() != server
    chain.cluster.proxies.heal_all()
    chain.cluster.wait_ready(_BACK)
    figure(f"{chain.check()}; cut off to the next block: {pause:.2f} s")
    assert pause <= _SERVED_AGAIN


def test_chains_continue_after_a_time_without_a_majority(make_chain, figure):
    chains = [make_chain(COMETBFT_0_38, Transport.TCP), make_chain(COMETBFT_0_40, Transport.UNIX)]
    for chain in chains:
        chain.start(height=10)
    for chain in chains:
        # The remaining replica keeps the node's connection, and must keep it waiting without an error.
        for member in chain.cluster.others(chain.server()):
            chain.cluster.kill(member)
    heights = [chain.node.height() for chain in chains]
    time.sleep(_OUTAGE)
    for chain, height in zip(chains, heights, strict=True):
        # One block may have been signed but not made when the majority ended.
        assert chain.node.height() <= height + 1, "somebody signed without a majority"
        chain.cluster.start_all()
    for chain, height in zip(chains, heights, strict=True):
        chain.cluster.wait_ready(_BACK)
        back = chain.node.wait_for_height(height + 3, _BACK)
        chain.grow(10)
        figure(f"{chain.check()}; {_OUTAGE:g} s without a majority, then blocks after {back:.2f} s")


def _in_turn(chain):
    """Return the next victim: by turns the leader and the replica that the node uses."""
    for roles in cycle([chain.holder, chain.server]):
        yield roles()
