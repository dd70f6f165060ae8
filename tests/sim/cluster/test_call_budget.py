"""The function calls per signature, which reveal a slower signing path whatever the machine's load."""

import pytest

from benchmarks.calls import SETUPS, measure

BUDGETS = {"whole key": 705, "key shares": 1350, "relay": 880}
"""If a change exceeds one of these, profile it and remove work elsewhere on the path. Never remove a check."""


@pytest.mark.parametrize("name", SETUPS)
def test_signature_stays_within_its_budget_of_function_calls(name, tmp_path):
    count = measure(SETUPS[name], tmp_path).per_signature

    assert count <= BUDGETS[name]
    assert count > 0.8 * BUDGETS[name], "lower the budget, or find out why some calls are no longer counted"
