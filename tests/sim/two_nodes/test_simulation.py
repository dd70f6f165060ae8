"""Check that the simulation can be relied on: it is deterministic, and it knows every alert that pages."""

from pathlib import Path

import pytest
import yaml

from tests.sim.two_nodes import faults
from tests.sim.two_nodes.alerts import CRITICAL, SLASHING
from tests.sim.two_nodes.conditions import Conditions
from tests.sim.two_nodes.trial import run_with_spare
from tests.sim.two_nodes.validator import Validator

_ALERTS = Path(__file__).parents[3] / "configs" / "alerts.yaml"


def test_same_seed_gives_the_same_run():
    conditions = Conditions(fault_seconds=2)
    first, second = (run_with_spare(conditions, faults.voting_early, awaits_name=False) for _ in range(2))

    assert first.commits == second.commits
    assert first.exchanges == second.exchanges


def test_every_critical_alert_is_accounted_for():
    rules = [rule for group in yaml.safe_load(_ALERTS.read_text())["groups"] for rule in group["rules"]]
    critical = {rule["alert"] for rule in rules if rule.get("labels", {}).get("severity") == "critical"}

    assert critical == {*CRITICAL, *SLASHING}


@pytest.mark.slow
def test_losing_both_nodes_pages(tmp_path):
    validator = Validator(tmp_path, Conditions(), has_spare=True)
    validator.cluster.run(8)
    for node in validator.nodes:
        faults.down(node)
    validator.cluster.run(18)

    assert {"CmkmsMissingBlocks", "CmkmsNoNode"} <= {*validator.scrapes[-1].pages}
