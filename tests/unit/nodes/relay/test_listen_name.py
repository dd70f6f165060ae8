"""A relay that listens on a host name."""

import json

from tests.support.dns import fake_dns
from tests.unit.nodes.relay.running_relays import Relays


async def test_relay_keeps_listening_when_its_name_is_gone(tmp_path):
    with fake_dns("127.0.0.1") as dns:
        async with Relays(tmp_path, host=dns.name) as relays:
            dns.answer = []
            await relays.connect(2)
            status = json.loads(relays.first.monitor.status())
    assert status["can_answer"]
