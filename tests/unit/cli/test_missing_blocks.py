"""How the status, the page and the health checks show a chain that advances without the validator's votes."""

import pytest
from msgspec.structs import replace

from cmkms.common.reports import NodeSeen, Stage, Stall
from cmkms.core.votes.hrs import HRS, Step
from cmkms.diagnosis.status.obstacles import ChainView
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.monitoring.chain_status import Inclusion
from cmkms.monitoring.health import Participant
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems import Verbatim
from cmkms.problems.guards import Offline
from cmkms.problems.manual import remedy_for
from cmkms.problems.signing import Jailed, RivalCluster, TooFew
from tests.support.reports import peer_guard, sign_event
from tests.support.screens import unwrapped
from tests.support.statuses import CHAIN, MISSED, MISSING, STATUS, evaluate_chain, found, judged, peer
from tests.unit.cli.displays import page

HEADLINE = "MISSING BLOCKS, 70 in a row, with 25 left until jail"


def status_of(operator, served, *words):
    return operator.run("status", "--http-addr", str(served.address), *words)


def test_headline_leads_with_the_count_the_blocks_left_and_the_cause(operator, served):
    served.status = replace(STATUS, chains=(MISSING,))
    printed = status_of(operator, served).out
    assert unwrapped(printed).splitlines()[:3] == [
        HEADLINE,
        "- the node never asked for the vote",
        f"What to do: {remedy_for('missed-node-silent')}",
    ]
    assert printed.count("the node never asked") == 1
    assert "<h1>Missing blocks</h1>" in page(served, "/")[1]
    assert "70 blocks (21 to 90): the node never asked for the vote" in page(served, "/")[1]


def test_check_fails_but_readiness_still_describes_the_signer(operator, served):
    served.status = replace(STATUS, chains=(MISSING,))
    ran = status_of(operator, served, "--check")
    assert (ran.code, ran.out, ran.err.partition(":")[0]) == (1, "", "MISSING BLOCKS")
    assert (page(served, "/readyz"), served.status.can_sign) == ((200, "ok"), True)


def test_one_chain_that_misses_blocks_leads_the_headline_of_many(operator, served):
    jailed = found(chain_id="jailed-1", on_chain=OnChain(is_jailed=True), notice=Jailed())
    served.status = judged(found(chain_id="good-1"), jailed, MISSED)
    printed = status_of(operator, served).out
    assert printed.startswith("MISSING BLOCKS on 1 of 3 chains\n")
    assert "- testnet-1: missed 70 in a row, with 25 left until jail: the node never asked for the vote" in printed
    assert "MISSING BLOCKS, node-silent" in printed
    assert status_of(operator, served, "good-1", "--check").code == 0


def test_local_problem_does_not_displace_the_cause():
    status = judged(MISSED, on_host=[Verbatim("the disk is full")])
    assert (summary(status).others[-1], summary(status).code) == ("the disk is full", "missed-node-silent")


@pytest.mark.parametrize(
    ("changed", "verdict"),
    [({"danger": RivalCluster(("d",))}, "danger"), ({"on_chain": OnChain(is_jailed=True)}, "jailed")],
)
def test_worse_news_comes_first(changed, verdict):
    assert summary(judged(found(MISSING, **changed))).outcome == verdict


def test_lost_quorum_is_remedied_with_the_command_for_the_missing_replica():
    parts = (Participant("a"), *(Participant(name, Offline(), is_offline=True) for name in "bc"))
    missing = replace(MISSING.missing, cause=MissCause.NO_QUORUM)
    status = judged(found(MISSING, obstacle=TooFew(needed=2, members=3, lacking=()), members=parts, missing=missing))
    assert summary(status).advice.startswith("Run `sudo systemctl start cmkms` on b and c")


def test_peers_text_stays_text_on_the_page(served):
    run = replace(MISSING.misses[0], detail="<script>")
    served.status = replace(STATUS, chains=(replace(MISSING, misses=(run,)),))
    assert "vote: &lt;script&gt;" in page(served, "/")[1]


@pytest.mark.parametrize("guard", [None, Verbatim("refused: guard not ready")], ids=["follower", "leader"])
def test_vote_that_waits_for_a_sentry_is_not_blamed_on_the_quorum(guard):
    parts = tuple(Participant(name, guard) for name in "abc")
    stall = Stall(Stage.VERIFICATION, "rpc 1 is not responding")
    chain = evaluate_chain(ChainView(parts, 2, leader="b", is_able=False, stall=stall))
    unverified = (
        peer_guard("testnet-1", "armed", generation=1, sequence=60, height=20, step=2, may_have_lost_votes=True),
    )
    status = replace(STATUS, chains=(chain,), peers=(peer("b", guards=unverified),))
    assert summary(status).reasons[0].endswith("rpc 1 is not responding")
    assert summary(status).advice == remedy_for("missed-verification")
    assert (chain.held, replica_rows(status)[1].guard) == (MissCause.VERIFICATION, "unverified at 20")


def test_node_that_ignores_every_replica_is_hung_if_the_chain_shows_no_signature():
    nodes = {"a": (NodeSeen("testnet-1", "tcp://node:26659", "waits", 15),)}
    view = ChainView((Participant("a"),), 1, nodes=nodes, newest_signed=0)
    assert evaluate_chain(view).verdict.code == "node-taken"
    hung = evaluate_chain(replace(view, missing=MISSING.missing))
    assert (hung.verdict.code, hung.verdict.is_danger, hung.can_sign) == ("missed-node-silent", False, False)


@pytest.mark.parametrize("others", [(), (found(chain_id="good-1"),)], ids=["one chain", "two chains"])
@pytest.mark.parametrize(
    ("inclusion", "verdict", "tone", "code"),
    [
        (CHAIN.inclusion, "CAN SIGN", "good", 0),
        (Inclusion("unchecked", "inclusion is not checked"), "CAN SIGN", "doubt", 0),
        (Inclusion("not-due", "halted", code="no-vote-due"), "CAN SIGN", "doubt", 0),
        (Inclusion("unconfirmed", "no sentry", code="chain-unseen"), "VOTES UNCONFIRMED", "doubt", 1),
        (Inclusion("unconfirmed", "left behind", code="left-behind", is_overdue=True), "NOT SIGNING", "bad", 1),
    ],
)
def test_only_a_vote_in_a_block_is_green(operator, served, others, inclusion, verdict, tone, code):
    served.status = judged(*others, found(inclusion=inclusion))
    printed = status_of(operator, served).out.partition("\n\n")[0]
    assert (printed.startswith(verdict), inclusion.text[:8] in printed) == (True, True)
    assert f'id="verdict" class="{tone}"' in page(served, "/")[1]
    assert status_of(operator, served, "--check").code == code


def test_nodes_round_trip_and_height_are_shown_everywhere(operator, served):
    for text in (status_of(operator, served).out, page(served, "/")[1]):
        assert "last requested height 20, round trip 12 ms" in text
        assert "node link 12 ms, disk 1.0 ms" in text
    labels = '{addr="tcp://10.0.0.20:26659",chain_id="testnet-1"}'
    expected = {f"cmkms_node_round_trip_seconds{labels} 0.012", f"cmkms_node_last_requested_height{labels} 20.0"}
    assert expected <= {*page(served, "/metrics")[1].splitlines()}


@pytest.mark.parametrize(
    ("cause", "changed", "entry"),
    [
        pytest.param(MissCause.VERIFICATION, {}, "verification-pending", id="sentries work"),
        pytest.param(
            MissCause.VERIFICATION,
            {"sentries": (Verbatim("it is down"),)},
            "missed-verification",
            id="a sentry is down",
        ),
        pytest.param(MissCause.NO_NODE, {"served": 0}, "no-node", id="node without a relay"),
        pytest.param(
            MissCause.NO_NODE,
            {"served": 0, "nodes": (replace(CHAIN.nodes[0], is_relay=True),)},
            "no-relay",
            id="node behind a relay",
        ),
    ],
)
def test_advice_names_a_sentry_or_a_relay_only_if_it_is_involved(cause, changed, entry):
    status = judged(found(MISSING, missing=replace(MISSING.missing, cause=cause), **changed))
    assert summary(status).advice == remedy_for(entry)


@pytest.mark.parametrize(
    ("report", "code"),
    [
        (OnChain(height=30), "chain-reset"),
        (OnChain(height=4990), "node-behind"),
        (OnChain(height=30, trouble="catching up", is_behind=True), "node-behind"),
    ],
)
def test_reset_above_height_1_needs_a_current_sentry_far_below_the_watermark(report, code):
    refused = sign_event("c-1", "prevote", height=31, result="refused", reason="regression")
    view = ChainView((Participant("a"),), 1, passed=HRS(5000, 0, Step.PRECOMMIT), refused=refused)
    assert evaluate_chain(replace(view, standing=report, newest_signed=report.newest_signed)).verdict.code == code
