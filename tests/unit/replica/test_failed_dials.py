"""Every failed dial rechecks whether the guard needs verification, as the node may reconnect to any replica."""

import pytest

from cmkms.cluster.peers.messages import NodeInfo, Status
from cmkms.common.reports import NodeSeen
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.request_log import Journal
from cmkms.replica.daemon.chain_nodes import ChainNodes, NodeServices
from cmkms.replica.daemon.fault_isolation import Faults
from tests.support.votes import CHAIN
from tests.unit.replica.homes import activated_home
from tests.unit.replica.isolated_replica import IDS

REFUSED = ConnectionEvent(CHAIN, "tcp://127.0.0.1:1", "dialling", "refused")


def test_every_repeated_failure_tells_the_guard_whether_a_node_is_served(tmp_path, monkeypatch):
    lone = activated_home(tmp_path).start()
    log, chain, checks = lone.log, lone.replica.chains[CHAIN], []
    identity, faults = Identity.from_seed(bytes(32)), Faults(log, pytest.fail)
    services = NodeServices(identity, Journal(log, Metrics([CHAIN])), lone.ports.recent, log, faults)
    nodes = ChainNodes(CHAIN, lone.replica.key_rotation, services)
    nodes.use([chain])
    monkeypatch.setattr(chain.guard, "tick", lambda *, is_served: checks.append(is_served))
    for _ in range(3):
        nodes.connection(REFUSED)
    lone.meet("node-1")
    lone.replica.received("node-1", Status(3, "node-1", IDS, 1, (), ()))
    lone.replica.received("node-1", NodeInfo(nodes=(NodeSeen(CHAIN, REFUSED.address, "served", 0),)))
    nodes.connection(REFUSED)
    assert checks == [False, False, False, True]
