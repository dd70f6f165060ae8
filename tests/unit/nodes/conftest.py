"""Fixtures for node connections. The tests run on uvloop, as in production, since its transports differ."""

import pytest
import uvloop

from tests.support.node_peers import Listener
from tests.unit.nodes.link_harness import LinkHarness


def pytest_asyncio_loop_factories():
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture
def seat():
    """The signer's side of a connection to a node, which records what it signs and logs."""
    seat = LinkHarness()
    yield seat
    seat.close()


@pytest.fixture
def listener():
    with Listener() as listener:
        yield listener


@pytest.fixture
async def peer(seat, listener):
    """The node's end of a connection that has completed its handshake."""
    async with seat.dialling(listener.address):
        yield await listener.meet()
