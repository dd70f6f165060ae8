"""A chain has one verdict, which puts the most urgent problem first and blames only on evidence."""

import re

import pytest
from msgspec.structs import replace

from cmkms.diagnosis.checks import obstacles
from cmkms.diagnosis.doctor.cluster import diagnose_cluster
from cmkms.diagnosis.summary import summary
from cmkms.monitoring.chain_status import OwnGuardStatus
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.verdict import Outcome
from cmkms.problems import Verbatim, guards, host, inclusion
from tests.support.reports import scrape
from tests.support.states import ALL_STATES, CHAIN, HEIGHT, HOME, RELAY, SPARE, Cluster, all_statuses


def verdict_in(state, change=lambda cluster: cluster):
    return summary(change(ALL_STATES[state](Cluster())).status())


def test_readiness_and_metrics_render_the_verdict():
    for state, status in all_statuses().items():
        verdict = summary(status)
        sample = f'cmkms_verdict{{chain_id="{CHAIN}",code="{verdict.code}",outcome="{verdict.outcome}"}} 1.0'
        assert obstacles(status) == ([] if status.chains[0].can_sign else [f"{CHAIN}: {verdict.explanation}"]), state
        assert sample in scrape(Metrics([]), status).decode(), state
        assert not (verdict.tone == "bad" and verdict.passes_check), state


def test_healthy_second_chain_does_not_change_the_advice():
    other = replace(Cluster().status().chains[0], chain_id="other-1")
    for state, status in all_statuses().items():
        both = summary(replace(status, chains=(other, *status.chains)))
        alone = summary(status)
        assert (both.advice, both.tone) == (alone.advice, alone.tone), state


GIVEN_PROBLEMS = {"Lost proposals", "The chain waits for a refused vote", "Slow votes"}
"""States whose ready-made problem does not pass through the code that would name the node, or is about no one node."""


def test_remedy_about_one_of_two_nodes_says_which():
    for state in sorted(ALL_STATES.keys() - GIVEN_PROBLEMS):
        verdict = summary(ALL_STATES[state](Cluster().node("away", SPARE).identified()).status())
        if re.search(r"\b(the|that) node\b", verdict.advice, re.IGNORECASE):
            assert RELAY in verdict.explanation or SPARE in verdict.explanation, state


@pytest.mark.parametrize(
    ("change", "is_danger"),
    [
        pytest.param(lambda c: c, False, id="our votes explain the blocks"),
        pytest.param(lambda c: c.view(signed_elsewhere=HEIGHT), True, id="a block has another signer's vote"),
        pytest.param(lambda c: c.view(rivals=("old-0",)), True, id="another cluster has the key"),
        pytest.param(lambda c: c.view(newest_signed=None), True, id="no sentry shows the blocks"),
        pytest.param(lambda c: c.node("away"), True, id="no other node is served"),
    ],
)
def test_silent_spare_pages_unless_the_blocks_have_only_our_own_votes(change, is_danger):
    verdict = summary(change(Cluster().node("waits", SPARE)).status())
    assert (verdict.outcome is Outcome.DANGER) == is_danger


@pytest.mark.parametrize(
    ("change", "outcome", "passes"),
    [
        (lambda c: c.lose_sentries(), Outcome.UNCONFIRMED, True),
        (lambda c: c.lose_sentries().chain(signed_at=""), Outcome.UNCONFIRMED, False),
        (lambda c: c.lose_sentries().stall(inclusion.ChainUnseen()), Outcome.NOT_SIGNING, False),
        (lambda c: c.lose_sentries().node("away"), Outcome.NO_NODE, False),
        (
            lambda c: c.on_chain(height=HEIGHT - 2).unconfirmed(inclusion.SentryBehindNode(1, 2)),
            Outcome.UNCONFIRMED,
            True,
        ),
        (lambda c: c.unconfirmed(inclusion.HaltUnproven(HEIGHT - 1, Verbatim("403"))), Outcome.UNCONFIRMED, False),
        (lambda c: c.without_rpc(95), Outcome.NOT_SIGNING, False),
    ],
    ids=["voting", "no vote yet", "stalled", "no node", "sentry behind", "node at the sentry's height", "no rpc"],
)
def test_check_passes_without_a_sentry_only_while_the_node_advances(change, outcome, passes):
    verdict = verdict_in("Healthy", change)
    assert (verdict.outcome, verdict.passes_check) == (outcome, passes)


@pytest.mark.parametrize(("lead", "is_start_advised"), [(1, True), (2, False)])
def test_peers_are_not_blamed_once_a_later_block_shows_them_signing(lead, is_start_advised):
    verdict = verdict_in("No quorum", lambda cluster: cluster.included(HEIGHT + lead))
    assert ("systemctl start" in verdict.advice, verdict.passes_check) == (is_start_advised, False)


@pytest.mark.parametrize("state", ["No quorum", "A stopped replica", "A stopped node", "A hung node", "Jailed"])
@pytest.mark.parametrize("problem", [host.RestartNeeded(), host.DiskFull(HOME, "space"), host.NoStatusPage("in use")])
def test_unrelated_local_problem_does_not_displace_the_advice(state, problem):
    verdict = verdict_in(state, lambda cluster: cluster.local(problem))
    assert (verdict.advice, verdict.others) == (verdict_in(state).advice, (problem.diagnosis,))


@pytest.mark.parametrize("state", ["A halted chain", "A long block", "Every validator misses blocks"])
def test_news_that_needs_no_action_does_not_hide_a_task(state):
    assert verdict_in(state, lambda cluster: cluster.local(host.DiskFull(HOME, "space"))).code == "disk-full"


def test_problem_that_replicas_share_appears_once():
    cluster = Cluster(5)
    for name in ("kms-3", "kms-4"):
        cluster.part(name, guard=guards.GuardIsNew(name))
    verdict = summary(cluster.status())
    assert verdict.reasons == ("kms-3, kms-4: its guard is new and not yet a member",)
    assert verdict.advice == "Run `cmkms cluster renew-guard kms-3` on kms-3."


def test_starting_the_node_is_not_advised_before_a_state_file_is_applied():
    guard = OwnGuardStatus("armed", "", reason=str(guards.StateUnknownToMost()))
    verdict = verdict_in("A stopped node", lambda cluster: cluster.chain(guard=guard))
    assert ("do not start a node" in verdict.why, "Start the node" in verdict.advice) == (True, False)


def test_command_that_changes_the_cluster_is_advised_on_one_replica():
    cluster = Cluster(5).view(shared=True).part("kms-3", "kms-4", key=guards.NoShare())
    assert summary(cluster.status()).advice == "Run `cmkms shares renew` on kms-3."


def test_doctor_gives_a_problem_the_code_of_the_verdict():
    for state, status in all_statuses().items():
        codes = {finding.code for finding in diagnose_cluster(status) if finding.about == "signing"}
        assert codes - {""} == {status.chains[0].verdict.code} - {""}, state


def test_long_block_warns_but_passes_the_check():
    verdict = verdict_in("A long block")
    assert (verdict.tone, verdict.passes_check, "sentries" in verdict.advice) == ("doubt", True, False)
