"""Guarding against a faulty node costs nothing while there is none."""

import pytest

from tests.sim.two_nodes.conditions import Conditions, Mishap
from tests.sim.two_nodes.trial import run_alone
from tests.sim.two_nodes.validator import Validator

_PROMPT_SECONDS = 0.02
"""An upper bound on a request that waits for nothing, in a cluster whose links take a millisecond."""
_OTHER_NODE_SECONDS = 0.05
"""An upper bound on the time between the two nodes' requests for the same vote."""
_CHAINS = [
    pytest.param(Conditions(), id="usual"),
    pytest.param(Conditions(needs_key=True), id="needs_key", marks=pytest.mark.slow),
    pytest.param(Conditions(block_seconds=0.5), id="fast", marks=pytest.mark.slow),
    pytest.param(Conditions(is_spare_quicker=False, has_extensions=False), id="no_extensions", marks=pytest.mark.slow),
]


@pytest.fixture(scope="module", params=_CHAINS)
def pair(request, tmp_path_factory):
    """A validator whose two nodes have both been healthy for longer than a warning would take."""
    validator = Validator(tmp_path_factory.mktemp("pair"), request.param, has_spare=True)
    validator.cluster.run(45)
    return validator


def _exchanges_after_warm_up(validator):
    first_height = validator.chain.conditions.fault_height
    return [exchange for node in validator.nodes for exchange in node.exchanges if exchange.vote.height >= first_height]


def test_two_healthy_nodes_raise_no_warning(pair):
    scrapes = [scrape for scrape in pair.scrapes if scrape.height >= pair.chain.conditions.fault_height]

    assert {(verdict.tone, verdict.reasons) for scrape in scrapes for verdict in scrape.verdicts} == {("good", ())}
    assert not any(scrape.pages for scrape in scrapes)


def test_two_healthy_nodes_both_count_as_voting(pair):
    for status in pair.statuses():
        (chain,) = status.chains
        assert [node.is_voting for node in chain.nodes] == [True, True]


def test_two_healthy_nodes_miss_no_block(pair):
    assert all(commit.ours for commit in pair.chain.commits.values())


def test_two_nodes_that_both_vote_nil_wait_only_for_each_other(pair):
    mishap = pair.chain.conditions.mishap
    waits = [
        exchange.seconds
        for exchange in _exchanges_after_warm_up(pair)
        if mishap(exchange.vote.height, exchange.vote.round) is Mishap.OFFLINE_PROPOSER
    ]

    assert max(waits) < _OTHER_NODE_SECONDS + _PROMPT_SECONDS


def test_vote_for_a_block_never_waits_between_healthy_nodes(pair):
    waits = [exchange.seconds for exchange in _exchanges_after_warm_up(pair) if not exchange.vote.block_id.is_nil]

    assert max(waits) < _PROMPT_SECONDS


@pytest.mark.parametrize("conditions", _CHAINS)
def test_single_node_never_waits(conditions):
    exchanges = run_alone(conditions).exchanges

    assert any(exchange.vote.block_id.is_nil for exchange in exchanges)
    assert all(exchange.is_signed for exchange in exchanges)
    assert max(exchange.seconds for exchange in exchanges) < _PROMPT_SECONDS
