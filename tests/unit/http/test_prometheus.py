"""Test `configs/alerts.yaml` and `configs/grafana.json` with Prometheus and promtool, if they are installed."""

import asyncio
import json
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
import pytest_asyncio
import yaml
from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.on_chain import OnChain
from tests.support.ports import free_port
from tests.support.statuses import CHAIN, MISSING
from tests.support.timeouts import within

pytestmark = pytest.mark.heavy

CONFIGS = Path(__file__).parents[3] / "configs"
STORIES = Path(__file__).with_name("alerts.yaml")
PROMETHEUS = shutil.which("prometheus")


@pytest.mark.skipif(shutil.which("promtool") is None, reason="needs `promtool`, of the package prometheus")
def test_alerts_fire_as_expected_at_default_interval():
    done = subprocess.run(["promtool", "test", "rules", STORIES], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_has_a_firing_test():
    rules = yaml.safe_load((CONFIGS / "alerts.yaml").read_text())["groups"][0]["rules"]
    fires = set(re.findall(r'alertname="(\w+)"', STORIES.read_text()))
    assert {rule["alert"] for rule in rules if "alert" in rule} <= fires


@pytest_asyncio.fixture
async def prometheus(served, tmp_path):
    """A client for a Prometheus server that scrapes the test server."""
    job = {"job_name": "cmkms", "static_configs": [{"targets": [str(served.address)]}]}
    often = {"scrape_interval": "200ms", "evaluation_interval": "200ms"}
    config = {"global": often, "scrape_configs": [job], "rule_files": [str(CONFIGS / "alerts.yaml")]}
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    flags = (f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/data")
    process = await asyncio.create_subprocess_exec(
        *(PROMETHEUS, *flags, f"--web.listen-address={address}"), stderr=asyncio.subprocess.DEVNULL
    )
    async with httpx.AsyncClient(base_url=f"http://{address}/api/v1/", verify=False) as client:  # noqa: S501 - no TLS
        yield client
    process.kill()
    await process.wait()


@pytest.mark.skipif(PROMETHEUS is None, reason="needs `prometheus`")
async def test_every_dashboard_query_returns_data_and_every_rule_evaluates(served, prometheus):
    dashboard = json.loads((CONFIGS / "grafana.json").read_text())
    queries = {target["expr"] for panel in dashboard["panels"] for target in panel["targets"]}
    served.status = replace(served.status, is_leader=True, chains=(MISSING,))
    missing = {
        query.replace("$job", "cmkms").replace("$chain", ".*").replace("$__rate_interval", "10s") for query in queries
    }
    async with asyncio.timeout(within(15)):
        while missing:
            served.metrics.sign_request(SignEvent("testnet-1", "prevote", 5, 0, 2, b"", "x", "signed", seconds=0.001))
            served.metrics.guard_fsync("testnet-1", 0.001)
            served.metrics.quorum("testnet-1", 0.001)
            served.metrics.missed_block("testnet-1", MissCause.NODE_SILENT)
            await asyncio.sleep(0.1)
            with suppress(httpx.TransportError):  # Prometheus is still starting
                for query in tuple(missing):
                    answer = await prometheus.get("query", params={"query": query})
                    assert answer.status_code in {200, 503}, answer.text
                    if answer.status_code == 200 and answer.json()["data"]["result"]:
                        missing.remove(query)
        rules = (await prometheus.get("rules")).json()["data"]["groups"][0]["rules"]
        while "unknown" in {rule["health"] for rule in rules}:
            await asyncio.sleep(0.1)
            rules = (await prometheus.get("rules")).json()["data"]["groups"][0]["rules"]
    assert {rule["name"]: rule.get("lastError") for rule in rules if rule["health"] != "ok"} == {}


@pytest.mark.skipif(PROMETHEUS is None, reason="needs `prometheus`")
async def test_first_panel_shows_the_validators_state_even_if_the_signer_is_ready(served, prometheus):
    panel = json.loads((CONFIGS / "grafana.json").read_text())["panels"][0]
    query = panel["targets"][0]["expr"].replace("$job", "cmkms").replace("$chain", ".*")
    states = panel["fieldConfig"]["defaults"]["mappings"][0]["options"]

    async def shown():
        await asyncio.sleep(0.1)
        with suppress(httpx.TransportError, ValueError):  # Prometheus is still starting
            found = (await prometheus.get("query", params={"query": query})).json()["data"]["result"]
            return [states[series["value"][1]]["text"] for series in found]
        return []

    for state, chain in {
        "Missing blocks": MISSING,
        "No node is connected": replace(CHAIN, connections=CHAIN.connections[1:]),
        "Jailed": replace(CHAIN, on_chain=OnChain(height=91, is_jailed=True, is_outside=True)),
        "Not confirmed in a block": replace(
            CHAIN,
            inclusion=replace(CHAIN.inclusion, state="unconfirmed"),
            last_signed=replace(CHAIN.last_signed, height=98),
        ),
        "Signing": replace(CHAIN, last_signed=replace(CHAIN.last_signed, height=99)),
    }.items():
        served.status = replace(served.status, chains=(chain,))
        async with asyncio.timeout(within(15)):
            while await shown() != [state]:
                pass
