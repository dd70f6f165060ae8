"""A failed request is an ordinary error, so that one key server's crash cannot take another down."""

import asyncio
import socket

import pytest
import uvloop

from cmkms.secrets import UnavailableError
from cmkms.secrets.http_client import fetch, new_http
from tests.support.tcp_reset import reset_on_close


@pytest.mark.parametrize("iterations", range(8))
def test_connection_reset_at_any_moment_is_reported_as_unavailable(iterations):
    async def reset(listener):
        connection, _ = await asyncio.get_running_loop().sock_accept(listener)
        with connection:
            reset_on_close(connection)
            for _ in range(iterations):
                await asyncio.sleep(0)

    async def request(listener):
        async with new_http() as http, asyncio.TaskGroup() as tasks:
            tasks.create_task(reset(listener))
            with pytest.raises(UnavailableError):
                await fetch(http, "GET", f"http://127.0.0.1:{listener.getsockname()[1]}", max_bytes=1, seconds=30)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0)
        uvloop.run(request(listener))
