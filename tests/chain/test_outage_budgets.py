"""The outage campaign's budgets. These tests need no node."""

import json

import pytest

from tests.chain.outage_budgets import BUDGETS, SINGLE_FAULT
from tests.chain.outages import CASE_NAMES, ROWS, over_budget, rows_of_turn
from tests.support.markdown import repository

README_ROWS = {
    "A replica crashes": ["leader-killed-at-node", "follower-killed"],
    "A replica hangs": ["leader-frozen-at-node", "leader-disk-hangs-3s", "follower-disk-hangs-3s"],
    "A replica is slow": [name for name in BUDGETS if {"slow", "link", "packets", "starved"} & {*name.split("-")}],
    "Rolling reboot": ["rolling-reboot"],
    "Upgrade of the replicas and the relay": ["upgrade-with-handover"],
    "Node move": ["node-move"],
    "Reboot of all hosts, not counting their boot time": ["all-rebooted"],
    "One of two nodes is restarted, upgraded, moved or lost": [name for name in BUDGETS if "either-node" in name],
    "One of two nodes lags, is isolated or votes nil early": [name for name in BUDGETS if "second-node" in name],
}
"""The cases that each row of the README's table summarizes."""


def test_every_fault_has_a_budget_and_one_replica_costs_at_most_three_seconds():
    assert BUDGETS.keys() == {*CASE_NAMES}
    assert max(row.relayed for name, row in BUDGETS.items() if name.startswith(("leader", "follower"))) <= SINGLE_FAULT


def test_campaign_fails_only_above_a_budget():
    def row(missed):
        return {"leader-frozen-at-node": {"with": {"missed": [0, missed]}, "without": {"missed": [3]}}}

    assert not [*over_budget(row(0))]
    assert [*over_budget(row(1))] == ["leader-frozen-at-node with the relay exceeded its budget of 0 with 1 missed"]


def test_consecutive_turns_cover_every_row():
    assert {row for turn in range(1000, 1000 + len(ROWS) // 2) for row in rows_of_turn(turn)} == {*ROWS}


def test_published_outages_are_within_their_budgets():
    assert not [*over_budget(json.loads((repository() / "docs/design/proof/outages.json").read_text())["cases"])]


@pytest.mark.parametrize("event", README_ROWS)
def test_readme_states_the_largest_budget_of_each_event(event):
    direct, relayed = zip(*(BUDGETS[name] for name in README_ROWS[event]), strict=True)
    unbudgeted = "Not supported" if "two nodes" in event else "No limit"
    row = f"| {event} | {max(relayed)} | {unbudgeted if None in direct else max(direct)} |"
    assert row in (repository() / "docs/OPERATING.md").read_text()
