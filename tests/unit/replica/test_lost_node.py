"""A replica reports a lost node to its guard and its peers at once, because the node may be back a moment later."""

from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.messages import NodeInfo, Status
from cmkms.common.reports import ListedNode, NodeSeen
from cmkms.daemon.chain_nodes import ChainNodes, NodeServices
from cmkms.daemon.faults import Faults
from cmkms.daemon.shared_links import SharedLinks
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.request_log import RequestLog
from cmkms.nodes.known_relays import KnownRelays
from tests.support.reports import sign_event
from tests.support.votes import CHAIN
from tests.unit.replica.homes import activated_home
from tests.unit.replica.isolated_replica import IDS

ADDRESS = "tcp://127.0.0.1:1"


@pytest.fixture
def lone(tmp_path):
    """Return a replica whose peer, node-1, reports that it serves a node."""
    lone = activated_home(tmp_path).start()
    lone.meet("node-1")
    report(lone, "node-1", "served")
    lone.replica.keys[CHAIN].filters.node_found()
    lone.sent.clear()
    return lone


def report(lone, peer, state):
    lone.handlers.received(peer, Status(term=3, leader="node-1", hears=IDS, nodes=1, able=(), guards=()))
    lone.handlers.received(peer, NodeInfo(nodes=(NodeSeen(CHAIN, ADDRESS, state, 0),)))


def chain_nodes(lone):
    log = lone.log
    identity = Identity.from_seed(bytes(32))
    faults = Faults(log, pytest.fail)
    shared = SharedLinks(
        "a", identity, faults, lambda _address: (CHAIN,), KnownRelays(lone.replica.keys[CHAIN].files.home, log)
    )
    services = NodeServices(identity, RequestLog(log, Metrics([CHAIN])), lone.ports.recent, log, faults, shared)
    nodes = ChainNodes(CHAIN, lone.replica.key_rotation, services)
    nodes.use([lone.replica.keys[CHAIN]])
    return nodes


def connect(nodes, links):
    """Report that each link is served or not."""
    nodes.links = tuple(SimpleNamespace(is_served=is_served, address=ADDRESS, listed=listed) for is_served in links)
    nodes.connection(ConnectionEvent(CHAIN, ADDRESS, "connected" if all(links) else "dialling"))


def listed(chain_id):
    return ListedNode(chain_id, ADDRESS, "")


def has_node(lone):
    return lone.replica.keys[CHAIN].filters.evidence.has_node


@pytest.mark.parametrize(
    ("served", "is_lost"),
    [
        pytest.param([[True], [False]], True, id="the only node disconnects"),
        pytest.param([[True, True], [False, True]], False, id="one of two nodes disconnects"),
        pytest.param([[False], [False]], False, id="a dial fails"),
    ],
)
def test_losing_the_last_node_interrupts_the_guard_whatever_the_peers_report(lone, served, is_lost):
    nodes = chain_nodes(lone)
    for links in served:
        connect(nodes, links)
    lone.clock.advance(0.001)
    assert (has_node(lone), len(lone.of_kind(NodeInfo))) == (not is_lost, is_lost)


@pytest.mark.parametrize(("stays_connected", "voting"), [(True, {ADDRESS}), (False, set())])
def test_votes_from_before_a_reconnection_do_not_show_that_a_node_is_voting(lone, stays_connected, voting):
    nodes = chain_nodes(lone)
    recent = lone.ports.recent
    connect(nodes, [True])
    recent.record_request(sign_event(CHAIN, "precommit", height=10, who=ADDRESS))
    connect(nodes, [stays_connected])
    connect(nodes, [True])
    assert recent.requests.voting_nodes(CHAIN) == voting


def test_guard_is_interrupted_when_the_last_peer_loses_its_node(lone):
    lone.meet("node-2")
    report(lone, "node-2", "served")
    report(lone, "node-1", "away")
    assert has_node(lone)
    report(lone, "node-2", "away")
    assert not has_node(lone)


def test_peer_that_gains_a_node_is_no_interruption_even_before_its_status_says_so(lone):
    key = lone.replica.keys[CHAIN]
    lone.handlers.received("node-1", Status(term=3, leader="node-1", hears=IDS, nodes=0, able=(), guards=()))
    key.step()
    key.peer_nodes_changed(is_serving=True)
    assert has_node(lone)
    assert key.tick(is_turn=False)
