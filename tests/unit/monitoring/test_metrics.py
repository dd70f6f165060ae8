"""Prometheus metrics: their values, and consistency with the documentation, alerts and dashboard."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from cmkms.monitoring.events import ConnectionEvent, RawBytesEvent
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import NodeStatus
from tests.support.markdown import section
from tests.support.reports import scrape, sign_event
from tests.support.statuses import CHAIN, MISSING, peer
from tests.support.statuses import STATUS as HEALTHY

ADDRESS = "tcp://10.0.0.1:26659"
DOCUMENT = Path(__file__).parents[3] / "docs/reference/METRICS.md"
CONFIGS = Path(__file__).parents[3] / "configs"

ON_CHAIN = OnChain(height=100, signed=99, missed=12, window=10_000, may_miss=9_500)
RELAYED = replace(CHAIN.connections[0], relay="b")
STATUS = replace(
    HEALTHY,
    chains=(
        replace(
            MISSING,
            nodes=(replace(CHAIN.nodes[0], fault="hung"),),
            connections=(RELAYED,),
            on_chain=ON_CHAIN,
            held=MissCause.DISK,
            warnings={"spare-node": "down"},
        ),
    ),
    peers=(peer("b"), peer("c", connected=False)),
)

SIGNED = sign_event("testnet-1", "prevote", height=5, block_hash=bytes(32), who=ADDRESS, seconds=0.0004)


def metrics():
    return Metrics(["testnet-1"])


def sample(page, name, **labels):
    found = [
        sample.value
        for family in text_string_to_metric_families(page.decode())
        for sample in family.samples
        if sample.name == name and labels.items() <= sample.labels.items()
    ]
    assert len(found) == 1, (name, labels, found)
    return found[0]


def test_signature_is_counted_by_chain_type_and_result():
    counted = metrics()
    counted.sign_request(SIGNED)
    page = scrape(counted, STATUS)
    assert sample(page, "cmkms_sign_requests_total", chain_id="testnet-1", type="prevote", result="signed") == 1
    assert sample(page, "cmkms_sign_requests_total", chain_id="testnet-1", type="precommit", result="signed") == 0


def test_gauges_come_from_the_status():
    page = scrape(metrics(), STATUS)
    assert sample(page, "cmkms_raft_is_leader") == 0
    assert sample(page, "cmkms_raft_has_leader") == 1
    assert sample(page, "cmkms_raft_term") == 7
    assert sample(page, "cmkms_raft_peers_connected") == 1
    assert sample(page, "cmkms_lease_remaining_seconds") == 0.25
    assert sample(page, "cmkms_peer_connected", peer="b") == 1
    assert sample(page, "cmkms_peer_connected", peer="c") == 0
    assert sample(page, "cmkms_can_sign", chain_id="testnet-1") == 1


def test_unreachable_guard_is_not_reported_as_active():
    page = scrape(metrics(), STATUS)
    assert sample(page, "cmkms_peer_guard_armed", peer="c") == 0
    assert sample(page, "cmkms_peer_guard_height", peer="c") == 20


def documented():
    """Return the type and labels of each of a replica's metrics in METRICS.md, keyed by name."""
    found = {}
    for line in section(DOCUMENT.read_text(), "Replica").splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if line.startswith("| `") and len(cells) >= 3:
            labels = () if cells[2] == "None" else tuple(sorted(label.strip(" `") for label in cells[2].split(",")))
            found[cells[0].strip("`")] = (cells[1], labels)
    return found


def test_documented_metrics_match_exposed_metrics():
    counted = metrics()
    counted.connection(ConnectionEvent("testnet-1", ADDRESS, "dialling", "refused"))
    counted.raw_bytes(RawBytesEvent("testnet-1", "compactBlock", 35_000, ADDRESS, "signed"))
    existing = {}
    for family in text_string_to_metric_families(scrape(counted, STATUS).decode()):
        name = family.name + ("_total" if family.type == "counter" else "")
        existing[name] = (family.type, tuple(sorted(set(family.samples[0].labels) - {"le"})))
    assert documented() == existing


def test_metrics_without_samples_still_have_help_and_type():
    page = scrape(Metrics([]), NodeStatus("a", "1.0", 5.0, is_leader=True)).decode()
    described = re.findall(r"^# HELP (\w+) .+\n# TYPE \1 (\w+)$", page, re.MULTILINE)
    assert dict(described) == {name: kind for name, (kind, _) in documented().items()}


@pytest.mark.parametrize("file", ["alerts.yaml", "grafana.json"])
def test_alerts_and_dashboard_use_existing_metrics(file):
    asked = set(re.findall(r"\b(cmkms_\w+)", (CONFIGS / file).read_text()))
    assert {re.sub("_(bucket|count)$", "", name) for name in asked} <= set(documented())
