"""Compressed responses and reused connections."""

import asyncio
import gzip
from contextlib import closing, suppress

import pytest

from cmkms.nodes.rpc.endpoint import Endpoint, Limits, RpcError
from tests.support.web_server import web

LIMITS = Limits(1_000_000, 30)
BODY = b"signature" * 100_000


def fetch(compressed):
    with web(lambda *_: (200, compressed, ("Content-Encoding", "gzip"))) as url:
        return Endpoint(url, 0).get("/commit", LIMITS).body


def test_compressed_response_is_decoded():
    assert fetch(gzip.compress(BODY)) == BODY


@pytest.mark.parametrize("data", [gzip.compress(BODY * 2), b"plain"], ids=["too large", "corrupt"])
def test_bad_compressed_response_is_an_error(data):
    with pytest.raises(RpcError):
        fetch(data)


@pytest.mark.parametrize(("keep_alive", "connections"), [(True, 2), (False, 6)])
async def test_connection_is_reused_on_request_until_the_server_closes_it(keep_alive, connections):
    accepted = []

    async def serve(reader, writer):
        accepted.append(asyncio.current_task())
        with closing(writer), suppress(asyncio.IncompleteReadError):
            for _ in range(3):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        endpoint = Endpoint(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", 30, keep_alive=keep_alive)
        bodies = [(await asyncio.to_thread(endpoint.get, "/status", LIMITS)).body for _ in range(6)]
        endpoint.disconnect()
        await asyncio.gather(*accepted)
    assert (bodies, len(accepted)) == ([b"ok"] * 6, connections)
