"""The outage campaign's budgets. These tests need no node."""

from tests.realnode.outage_budgets import BUDGETS, SINGLE_FAULT
from tests.realnode.outages import CASE_NAMES, ROWS, over_budget, rows_of_turn


def test_every_fault_has_a_budget_and_one_replica_costs_at_most_three_seconds():
    assert BUDGETS.keys() == {*CASE_NAMES}
    assert max(row.relayed for name, row in BUDGETS.items() if name.startswith(("holder", "follower"))) <= SINGLE_FAULT


def test_campaign_fails_only_above_a_budget():
    def row(missed):
        return {"leader-frozen-at-node": {"with": {"missed": [0, missed]}, "without": {"missed": [3]}}}

    assert not [*over_budget(row(0))]
    assert [*over_budget(row(1))] == ["leader-frozen-at-node with the relay exceeded its budget of 0 with 1 missed"]


def test_consecutive_turns_cover_every_row():
    assert {row for turn in range(1000, 1000 + len(ROWS) // 2) for row in rows_of_turn(turn)} == {*ROWS}
