"""The product runs on uvloop, whose transports differ from asyncio's. So do these tests."""

import pytest
import uvloop

from tests.support.node_peers import Listener
from tests.unit.nodes.seat import Seat


def pytest_asyncio_loop_factories():
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture
def seat():
    seat = Seat()
    yield seat
    seat.close()


@pytest.fixture
def listener():
    with Listener() as listener:
        yield listener


@pytest.fixture
async def peer(seat, listener):
    """A node's end of a connection after its handshake."""
    async with seat.dialling(listener.address):
        yield await listener.meet()
