"""No check passes while something that the operator must fix keeps votes from being signed, or waits out a halt."""

import pytest
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.diagnosis.checks import stop_obstacles
from cmkms.monitoring.chain_status import Inclusion
from cmkms.problems import inclusion
from tests.support.checks import observe
from tests.support.fake_replica import FakeReplica
from tests.support.reports import gauges_of
from tests.support.states import ALL_STATES, RELAY, SPARE, STATES, Cluster, all_statuses

PASSING = {
    "can_sign": True,
    "cmkms_can_sign": True,
    "doctor": 0,
    "status --check": 0,
    "cluster wait": 0,
    "cluster wait --all": 0,
    "/readyz": 200,
    "/readyz?all": 200,
}
MAY_BE_A_HALT = {
    "A halted chain",
    "A long block",
    "A stopped node",
    "Both nodes stopped",
    "An unreachable node host",
    "A stopped node, and a state file to apply",
    "The node has lost its sentries",
    "An isolated sentry",
    "A block that does not end",
    "No votes, and no `rpc`",
}
"""States that a planned halt can cause, in which the node is merely absent or has nothing to ask for."""
NOTHING_HELD_UP = {
    *STATES["Signing"],
    *STATES["Signing, with something to repair"],
    # The votes are being signed, although they do not reach the blocks.
    "Votes that do not spread",
    "A slow link to the node",
    "Slow replicas",
    # The node is merely absent, or has just returned.
    "No node",
    "A network outage",
    "A node that has just come back",
    "A node that lost its replica",
    # No vote is due, and the operator must see that the cluster is ready before sending a transaction.
    "Not a validator",
    "Jailed",
    "Tombstoned",
} - {"A replica that was restored to before a membership change"}


@pytest.fixture(scope="module")
def replica():
    with FakeReplica() as running:
        yield running


def passing_checks(replica, title):
    seen = observe(replica, title)
    [sample] = next(metric.samples for metric in gauges_of(replica.status) if metric.name == "cmkms_can_sign")
    seen["cmkms_can_sign"] = sample.value
    return {check for check, result in PASSING.items() if seen[check] == result}


@pytest.mark.parametrize("title", sorted(ALL_STATES.keys() - MAY_BE_A_HALT - NOTHING_HELD_UP))
def test_no_check_passes_while_votes_cannot_be_signed(replica, title):
    assert passing_checks(replica, title) == set()
    [chain] = replica.status.chains
    [voting] = Cluster().node("served", SPARE).status().chains
    beside_a_spare = replace(chain, nodes=voting.nodes, connections=voting.connections)
    assert stop_obstacles(replace(replica.status, chains=(beside_a_spare,)), RELAY) != []


@pytest.mark.parametrize("title", sorted(MAY_BE_A_HALT))
def test_probes_and_plain_wait_pass_during_a_halt(replica, title):
    expected = {"cluster wait", "/readyz"} | (set() if "state file" in title else {"/readyz?all"})
    assert passing_checks(replica, title) >= expected


def test_health_check_passes_only_while_votes_are_signed_or_none_is_due():
    for title, status in all_statuses().items():
        [chain] = status.chains
        if chain.verdict.passes_check:
            assert chain.can_sign, title
            assert chain.inclusion.state in {"not-due", "standby"} or not chain.inclusion.is_overdue, title


def test_health_check_fails_without_rpc_if_nothing_was_signed_since_startup():
    [chain] = Cluster().without_rpc(95).chain(signed_at="").status().chains
    assert (chain.verdict.outcome, chain.verdict.passes_check) == ("not-signing", False)


# ------------------------------------------------------------------------------------------------------ stopping a node

NAMED = "tcp://validator-1.validators.svc:9440"


def pair():
    return Cluster().node("served", SPARE)


@pytest.mark.parametrize(
    ("second", "name"),
    [
        *((SPARE, name) for name in (SPARE, SPARE.upper(), "tcp://10.0.0.21:9440", "10.0.0.21:9440", " 10.0.0.21 ")),
        *((NAMED, name) for name in ("validator-1", "validator-1.validators.svc")),
        *(("tcp://[fd00::21]:9440", name) for name in ("[fd00::21]:9440", "fd00::21")),
        *(("unix:///run/node.sock", name) for name in ("unix:///run/node.sock", "/run/node.sock")),
    ],
)
def test_node_can_be_named_as_the_status_or_the_settings_show_it(second, name):
    assert stop_obstacles(Cluster().node("served", second).status(), name) == []
    assert stop_obstacles(Cluster().node("served", second).node("away").status(), name) != []


@pytest.mark.parametrize(
    ("cluster", "name", "error"),
    [
        (pair(), "10.0.0.2", "is not in `validator_addr`"),
        (pair(), "10", "is not in `validator_addr`"),
        (Cluster().node("served", "tcp://10.0.0.20:9441"), "10.0.0.20", "matches several nodes"),
        (Cluster(), RELAY, "is the only node"),
    ],
)
def test_unknown_ambiguous_or_only_node_is_refused(cluster, name, error):
    with pytest.raises(OperatorError, match=error):
        stop_obstacles(cluster.status(), name)


@pytest.mark.parametrize(
    ("cluster", "may_stop_first", "may_stop_spare"),
    [
        pytest.param(pair(), True, True, id="healthy"),
        pytest.param(pair().lose_sentries(1).warn(inclusion.MissesShared("")), True, True, id="unrelated warnings"),
        pytest.param(Cluster().node("away", SPARE), False, True, id="spare down"),
        pytest.param(pair().warn(inclusion.SpareNodeRestarts(SPARE, 3, 5)), False, True, id="spare in a crash loop"),
        pytest.param(pair().node("away").warn(inclusion.SpareNodeUnsteady(SPARE)), True, False, id="first is down"),
        pytest.param(pair().warn(inclusion.SameRelayId((RELAY, SPARE))), False, False, id="one relay listed twice"),
        pytest.param(pair().stop("kms-1", "kms-2").leaderless(), False, False, id="no quorum"),
    ],
)
def test_node_may_stop_only_while_another_one_votes_reliably(cluster, may_stop_first, may_stop_spare):
    status = cluster.status()
    assert [not stop_obstacles(status, node) for node in (RELAY, SPARE)] == [may_stop_first, may_stop_spare]


def test_every_chain_at_the_node_counts_except_one_on_standby():
    healthy = pair().status()
    [needy] = pair().node("away").chain(chain_id="other-1").status().chains
    fork = replace(needy, inclusion=Inclusion("standby", ""))
    assert stop_obstacles(replace(healthy, chains=(*healthy.chains, needy)), SPARE) == [
        "other-1: no other node is voting"
    ]
    assert stop_obstacles(replace(healthy, chains=(*healthy.chains, fork)), SPARE) == []


def test_command_waits_for_the_other_node(operator, replica):
    def wait(name):
        return operator.run("cluster", "wait", "--without", name, "--timeout", "0", "--http-addr", str(replica.address))

    replica.status = Cluster().node("away", SPARE).status()
    assert (wait("10.0.0.21").code, wait("10.0.0.20").code) == (0, 1)
    assert "no other node is voting" in wait("10.0.0.20").err
