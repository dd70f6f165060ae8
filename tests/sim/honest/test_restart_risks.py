"""Every replica gives the same answer on whether one may be restarted, and the next vote bears it out."""

import pytest

from cmkms.common.reports import NodeSeen
from cmkms.diagnosis.status.restart import restart_risks
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.replica.key.queries import FIRST_BLOCK_SECONDS
from tests.sim.cluster.process import _Nodes
from tests.sim.cluster.shorthands import stop_node
from tests.sim.honest.shorthands import do, signing

CLUSTERS = pytest.mark.parametrize(("size", "threshold"), [(3, 0), (3, 2), (5, 0)])
REPORTED = 1.5
"""Time for every replica to report its nodes."""


@pytest.fixture(autouse=True)
def firewalled(monkeypatch):
    """The replicas that cannot reach the node. The others wait in its backlog unless they serve it."""
    names = set()

    def seen(view, chain_id):
        idle = "away" if view.process.host.name in names else "waits"
        return (NodeSeen(chain_id, "node", "served" if view.process.nodes else idle, 0),)

    monkeypatch.setattr(_Nodes, "seen", seen)
    return names


def risks_on(process):
    status = process.chain_status()
    return "; ".join(status.restart_risks)


def risks(life, after=REPORTED):
    """Return the answer, which must be the same on all replicas."""
    life.cluster.run(after)
    [answer] = {*map(risks_on, life.cluster.running)}
    return answer


def standbys(life):
    return [process.host.name for process in life.cluster.running if not process.nodes]


def fully_connected(life):
    return [process for process in life.cluster.running if not process.replica.others.absent()]


def reboot(life, *names):
    life.cluster.cut_power(*names)
    life.cluster.start(*names)


@CLUSTERS
def test_no_replica_allows_a_restart_until_the_rebooted_one_has_voted(tmp_path, size, threshold):
    life = signing(tmp_path, size, threshold)
    assert not risks(life)
    first, second, *_ = standbys(life)
    life.cluster.cut_power(first)
    assert life.cluster.run(30, until=lambda: not fully_connected(life))
    life.cluster.start(first)
    assert life.cluster.run(5, until=lambda: fully_connected(life))
    for _ in range(50):  # The first reports are still arriving.
        assert all(map(risks_on, fully_connected(life)))
        life.cluster.run(0.005)
    assert risks(life) == f"the guard on {first} is waiting for the first block since it started"

    assert life.block()  # The guard sees this block, and is verified at its next vote.
    assert life.block()
    assert not risks(life)
    life.cluster.kill(second)
    assert life.block()


@pytest.mark.parametrize("trouble", ["", "silent", "behind"])
def test_rolling_reboot_proceeds_on_a_halted_chain_whatever_the_sentry_does(tmp_path, trouble):
    life = signing(tmp_path)
    life.chain.trouble = trouble
    for name in standbys(life):
        reboot(life, name)
        assert risks(life, after=FIRST_BLOCK_SECONDS - 1)
        assert not risks(life)
    assert life.block()


def test_rebooted_majority_is_a_risk_until_it_has_proof(tmp_path):
    life = signing(tmp_path)
    reboot(life, *standbys(life))
    assert "needs a new block or a confirmation" in risks(life, after=FIRST_BLOCK_SECONDS + 1)
    do(life, "open", height=4)
    assert not risks(life)
    assert life.block()


def test_nothing_that_takes_a_node_is_required_before_it_is_started(tmp_path, firewalled):
    life = signing(tmp_path)
    stop_node(life.cluster)
    firewalled.update(life.cluster.hosts)
    reboot(life, *life.cluster.hosts)
    assert not risks(life, after=3)


def test_node_that_is_between_two_signers_counts_as_running(tmp_path):
    life = signing(tmp_path)
    assert not risks(life, after=FIRST_BLOCK_SECONDS)
    stop_node(life.cluster)  # The replicas stay in its backlog.
    reboot(life, "node-0")
    assert risks(life, after=3) == "the guard on node-0 is waiting for the first block since it started"


@CLUSTERS
def test_two_replicas_must_reach_the_node(tmp_path, firewalled, size, threshold):
    life = signing(tmp_path, size, threshold)
    last, *others = standbys(life)
    firewalled.update(others)
    assert not risks(life)
    firewalled.add(last)
    assert f"{last}: it cannot reach any node" in risks(life)


@pytest.mark.parametrize(
    ("spare", "is_risky"),
    [
        pytest.param({"served_by": ("node-1",), "is_voting": True}, False, id="voting"),
        pytest.param({"served_by": ("node-1",)}, True, id="served but idle"),
        pytest.param({"id": "relay"}, True, id="identified but hung"),
        pytest.param({}, False, id="perhaps another address of the voting node"),
    ],
)
def test_reaching_only_a_node_that_does_not_vote_is_like_reaching_none(tmp_path, monkeypatch, spare, is_risky):
    def seen(view, chain_id):
        return (NodeSeen(chain_id, "node" if view.process is serving else "spare", "served", 0),)

    life = signing(tmp_path)
    [serving] = [process for process in life.cluster.running if process.nodes]
    monkeypatch.setattr(_Nodes, "seen", seen)
    life.cluster.run(REPORTED)
    nodes = ValidatorNode("node", (serving.host.name,), is_voting=True), ValidatorNode("spare", **spare)
    assert ("cannot reach any node" in str(restart_risks(serving.open_key, nodes))) == is_risky


@pytest.mark.parametrize("size", [3, 5])
def test_broken_link_is_a_risk_on_the_other_replicas_too(tmp_path, size):
    life = signing(tmp_path, size)
    first, second = sorted(life.cluster.others[:2])
    life.cluster.links.block(life.cluster.links.ways(first, second))
    assert risks(life, after=10) == f"{first} and {second} are not connected to each other"


@pytest.mark.parametrize(("size", "threshold"), [(1, 0), (2, 0), (3, 3)])
def test_cluster_that_always_needs_every_member_does_not_wait_for_a_spare(tmp_path, size, threshold):
    assert not risks(signing(tmp_path, size, threshold))
