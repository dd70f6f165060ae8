"""The JSON status has the same verdict as the screen and the metrics."""

import json
import re
from pathlib import Path
from urllib.request import urlopen

import pytest
from msgspec.structs import replace

from cmkms.monitoring.status import status_json
from cmkms.monitoring.verdict import Outcome
from tests.support.fake_replica import FakeReplica
from tests.support.gallery import screen
from tests.support.reports import gauges_of
from tests.support.screens import unwrapped
from tests.support.states import ALL_STATES, CHAIN, Cluster, all_statuses

REFERENCE = Path(__file__).parents[3] / "docs/reference/REFERENCE.md"


def json_status(operator, served, *words):
    return json.loads(operator.run("status", *words, "--json", "--http-addr", str(served.address)).out)


def outcomes(body):
    return {chain["chain_id"]: chain["verdict"]["outcome"] for chain in body["chains"]}


def without_node_id(text):
    return re.sub(r"\w{40}@", "", text)


def test_fields_beside_the_verdict_repeat_it(operator, served):
    served.status = ALL_STATES["A stopped node"](Cluster()).status()

    [chain] = json_status(operator, served)["chains"]

    verdict = chain["verdict"]
    assert (verdict["outcome"], verdict["code"], chain["code"], chain["cause"]) == ("no-node", *["no-relay"] * 3)
    assert "nothing is listening on that port" in verdict["reasons"][0]
    assert verdict["remedy"].startswith("Start the node and its relay.")
    assert (chain["diagnosis"], chain["instruction"]) == (verdict["reasons"][0], verdict["remedy"])


def test_healthy_chain_has_nothing_to_explain(operator, served):
    served.status = Cluster().status()

    [chain] = json_status(operator, served)["chains"]

    assert chain["verdict"].items() >= {"outcome": "can-sign", "code": "", "remedy": ""}.items()
    assert (chain["verdict"]["reasons"], chain["code"], chain["waiting_for"]) == ([], "", "")


def test_command_route_screen_and_metric_agree_in_every_state(operator, served):
    for title, status in all_statuses().items():
        served.status = status
        body = json_status(operator, served)
        verdict = body["chains"][0]["verdict"]
        with urlopen(f"http://{served.address}/status", timeout=30) as response:
            assert json.load(response) == body, title
        [sample] = next(metric.samples for metric in gauges_of(status) if metric.name == "cmkms_verdict")
        assert (sample.labels["outcome"], sample.labels["code"]) == (verdict["outcome"], verdict["code"]), title
        shown = unwrapped(screen(status))
        for text in (*verdict["reasons"][:1], verdict["remedy"]):  # A screen may lack the room for further reasons.
            assert without_node_id(text) in shown, title


def test_each_chain_has_its_own_verdict_in_the_configured_order(operator, served):
    healthy = Cluster().status()
    [jailed] = ALL_STATES["Jailed"](Cluster()).chain(chain_id="other-1").status().chains
    served.status = replace(healthy, chains=(*healthy.chains, jailed))

    assert [*outcomes(json_status(operator, served)).items()] == [(CHAIN, "can-sign"), ("other-1", "jailed")]
    assert outcomes(json_status(operator, served, "other-1")) == {"other-1": "jailed"}


@pytest.mark.parametrize("chains", [1, 0])
def test_command_prints_what_the_control_socket_reports(ready, chains):
    (ready.home / "data").mkdir(mode=0o700, exist_ok=True)
    with FakeReplica(ready.home) as replica:
        healthy = Cluster().status()
        replica.status = replace(healthy, chains=healthy.chains[:chains])
        body = json.loads(ready.at_home("status", "--json").out)

    assert [chain["verdict"]["outcome"] for chain in body["chains"]] == ["can-sign"] * chains
    assert body == json.loads(status_json(replica.status))


def test_reference_lists_every_outcome():
    [row] = re.findall(r"(?m)^\| `outcome` \| The headline:(.*)", REFERENCE.read_text())
    assert set(re.findall(r"`(.*?)`", row)) == {*Outcome}
