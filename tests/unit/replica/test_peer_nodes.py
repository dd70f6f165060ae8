"""A replica without a node of its own depends on its peers' reports to notice that the cluster has lost the node."""

import pytest

from cmkms.cluster.peers.messages import NodeInfo, Status
from cmkms.common.reports import NodeSeen
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN
from tests.unit.replica.homes import activated_home
from tests.unit.replica.isolated_replica import IDS
from tests.unit.replica.served_replica import ServedReplica

SERVED = NodeSeen(CHAIN, "tcp://127.0.0.1:1", "served", 0)
WAITING = NodeSeen(CHAIN, "tcp://127.0.0.1:2", "waits", 0)
OTHER_CHAIN = NodeSeen("other-1", "tcp://127.0.0.1:3", "served", 0)


def status(nodes):
    return Status(term=3, leader="node-1", hears=IDS, nodes=nodes, able=(), guards=())


class TestReceiving:
    @pytest.fixture
    def lone(self, tmp_path):
        return activated_home(tmp_path).start()

    def hear(self, lone, peer, *messages):
        lone.meet(peer)
        for message in messages:
            lone.handlers.received(peer, message)
        return lone.replica.keys[CHAIN]

    @pytest.mark.parametrize(
        ("messages", "is_served"),
        [
            pytest.param([status(1), NodeInfo(nodes=(SERVED, WAITING))], True, id="one of two nodes"),
            pytest.param([status(1), NodeInfo(nodes=(WAITING, OTHER_CHAIN))], False, id="only another chain"),
            pytest.param([NodeInfo(nodes=(SERVED,)), status(0)], False, id="a later status has no node"),
            pytest.param([NodeInfo(nodes=(SERVED,))], False, id="no status yet"),
            pytest.param([], False, id="no report yet"),
            pytest.param([status(1)], True, id="just connected with a node"),
            pytest.param([status(0)], False, id="just connected without a node"),
        ],
    )
    def test_peer_counts_only_while_it_serves_a_node_of_this_chain(self, lone, messages, is_served):
        assert self.hear(lone, "node-1", *messages).nodes.is_served is is_served

    def test_peer_that_is_not_a_member_does_not_count(self, lone):
        assert not self.hear(lone, "node-9", status(1), NodeInfo(nodes=(SERVED,))).nodes.is_served

    def test_lost_peer_stops_counting_at_the_next_heartbeat(self, lone):
        key = self.hear(lone, "node-1", status(1), NodeInfo(nodes=(SERVED,)))
        key.step()
        lone.handlers.peer_down("node-1", "closed")
        assert not key.nodes.is_served
        assert key.tick(is_turn=False)


class TestSending:
    @pytest.fixture
    async def served(self, tmp_path, monkeypatch):
        monkeypatch.setattr("cmkms.nodes.link.REDIAL_SECONDS", (60, 60))
        async with ServedReplica(tmp_path) as served:
            served.meet("node-1")
            served.periodic.heartbeat()
            served.clock.advance(0.001)
            served.sent.clear()
            yield served

    def reported(self, served):
        return [[node.state for node in info.nodes] for *_, info in served.of_kind(NodeInfo)]

    async def test_lost_node_is_reported_without_a_heartbeat(self, served):
        served.node.close()
        await eventually(lambda: not served.is_verified, within(1))
        served.clock.advance(0.001)
        assert self.reported(served) == [["away"]]
        assert [sent.nodes for *_, sent in served.of_kind(Status)] == [0]

    async def test_new_node_is_reported_at_the_next_heartbeat(self, served):
        await served.add_node()
        served.periodic.heartbeat()
        assert self.reported(served) == [["served", "served"]]
        assert [sent.nodes for *_, sent in served.of_kind(Status)] == [2]

    async def test_unchanged_nodes_are_reported_once_a_second(self, served):
        for _ in range(5):
            served.periodic.heartbeat()
        assert self.reported(served) == [["served"]]
