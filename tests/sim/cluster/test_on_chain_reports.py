"""How a replica combines the reports of several RPC nodes over time."""

import pytest

from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.key.queries import rpc_problems
from tests.sim.cluster.shorthands import are_signed, signed_up_to

JAILED = OnChain(height=20, window=100, is_outside=True, is_jailed=True)
SILENT = OnChain(trouble="no answer")


def after(tmp_path, voted, *reports):
    on_chain = signed_up_to(tmp_path, voted, size=1).running[0].open_key.on_chain
    for node, report in reports:
        on_chain.observe_node(node, report, ())
    return on_chain


@pytest.mark.parametrize(
    ("then", "is_jailed"),
    [
        pytest.param(OnChain(25, window=100, is_outside=True, is_jail_unknown=True), True, id="staking query fails"),
        pytest.param(OnChain(25, is_set_unknown=True, is_jail_unknown=True), True, id="all queries fail"),
        pytest.param(OnChain(25, signed=25, is_jail_unknown=True), False, id="back in the set"),
    ],
)
def test_only_evidence_ends_a_jailing(tmp_path, then, is_jailed):
    assert after(tmp_path, 10, ("a", JAILED), ("a", then)).monitored_report.is_jailed is is_jailed


def test_lagging_node_does_not_end_a_jailing(tmp_path):
    on_chain = after(tmp_path, 10, ("a", JAILED), ("b", OnChain(5, window=100)), ("a", SILENT))
    assert (on_chain.monitored_report.is_jailed, on_chain.penalties) == (True, (True, False))


@pytest.mark.parametrize("then", [SILENT, OnChain(25, signed=25, is_jail_unknown=True)])
def test_votes_do_not_end_the_jailing_of_a_validator_that_never_left_the_set(tmp_path, then):
    on_chain = after(tmp_path, 22, ("a", OnChain(20, signed=20, is_jailed=True)), ("a", then))
    assert on_chain.monitored_report.is_jailed


def test_clock_that_is_ahead_is_tolerated_in_monitoring_but_not_in_decisions(tmp_path):
    report = OnChain(10, signed=10, clock_ahead=180)
    on_chain = after(tmp_path, 10, ("a", report))
    assert on_chain.monitored_report == report
    assert (on_chain.newest_report.is_behind, on_chain.newest_report.signed) == (True, 0)


def test_node_far_behind_our_votes_is_lagging_whatever_the_clock(tmp_path):
    assert after(tmp_path, 10, ("a", OnChain(2, clock_ahead=180))).monitored_report.is_behind


def test_node_that_stands_still_while_we_vote_is_reported_until_it_moves(tmp_path):
    cluster = signed_up_to(tmp_path, 10, size=1)
    key = cluster.running[0].open_key

    def poll(height):
        key.on_chain.observe_node("sentry", OnChain(height), ())
        return [str(problem).partition(" while")[0] for problem in rpc_problems(key)]

    assert poll(9) == poll(9) == []  # The chain may be halted.
    assert all(are_signed(cluster, *range(11, 23)))
    assert (poll(9), poll(10)) == (["sentry is stuck at height 9"], [])
