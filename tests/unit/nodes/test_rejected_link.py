"""A link that the node or relay keeps rejecting must not look like a standby that could take over."""

import asyncio

from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.link import NodeLink


class Dialer(Connector, frozen=True):
    def connect(self, address):
        return NodeConnection(address, self)


class Events(list):
    connection = list.append


def test_link_that_is_rejected_on_every_attempt_stays_away():
    async def reject(reader, writer):
        await reader.read(1)
        await asyncio.sleep(0.05)
        writer.close()

    async def watch():
        async with await asyncio.start_server(reject, "127.0.0.1", 0) as server, asyncio.timeout(30):
            address = ValidatorAddress(Scheme.TCP, host="127.0.0.1", port=server.sockets[0].getsockname()[1])
            events = Events()
            states = set()
            link = NodeLink(address, Dialer("c-1", events, bytes(32), None, events.append), set())
            job = asyncio.create_task(link.run())
            while link.seen("c-1").seconds < 2:
                await asyncio.sleep(0.01)
                if any(event.state == "dialling" for event in events):
                    states.add(link.seen("c-1").state)
            job.cancel()
            return states

    assert asyncio.run(watch()) == {"away"}
