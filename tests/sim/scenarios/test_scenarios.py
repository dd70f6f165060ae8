"""The recorded scenarios show what the replicas really do."""

import pytest

from tests.sim.scenarios import SCENARIOS, replay


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.stem)
def test_replicas_behave_as_recorded(scenario):
    assert replay(scenario) == scenario.read_text(), "if the change is intended, run `make snapshot`"
