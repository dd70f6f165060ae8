"""A relay that listens on a host name."""

import json

from tests.support.dns import fake_dns, look_up
from tests.support.replica_processes import eventually
from tests.unit.nodes.relay.running_relays import Relays


async def test_relay_follows_its_name_and_keeps_its_replicas(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.common.name_follower.LOOK_UP_SECONDS", 0.005)
    with fake_dns("127.0.0.1") as dns:
        async with Relays(tmp_path, host=dns.name) as relays:
            dns.answer = ["127.0.0.2"]
            await relays.connect(2, "127.0.0.2")
            status = json.loads(relays.first.monitor.status())
    assert [replica["connected"] for replica in status["replicas"]] == [True] * 3


async def test_relay_keeps_listening_and_reports_that_its_name_is_gone(tmp_path):
    with fake_dns("127.0.0.1") as dns:
        async with Relays(tmp_path, host=dns.name) as relays:
            look_up(dns, [])
            await relays.connect(2)
            status = json.loads(relays.first.monitor.status())
    assert status["can_answer"]
    assert f"{dns.name} no longer exists" in status["troubles"][0]


async def test_report_ends_when_the_name_returns(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.common.dns.LOOK_UP_SECONDS", 0.005)
    # Keep the listener from looking the name up, because nothing does so for the name of a connected node.
    monkeypatch.setattr("cmkms.common.name_follower.LOOK_UP_SECONDS", 3600)
    with fake_dns("127.0.0.1") as dns:
        async with Relays(tmp_path, host=dns.name) as relays:
            status = relays.first.monitor.status
            look_up(dns, [])
            assert "troubles" in json.loads(status())
            dns.answer = ["127.0.0.1"]
            await eventually(lambda: "troubles" not in json.loads(status()), status)
            # Losing the node would also have caused a lookup.
            assert json.loads(status())["can_answer"]
