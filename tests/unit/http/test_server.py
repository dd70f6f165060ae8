"""The HTTP server under abuse: timeouts, connection limits, malformed requests, floods and shutdown."""

import asyncio
import logging
import socket
import time
from contextlib import suppress

import pytest
from msgspec.structs import replace

from cmkms.common.tcp import listen
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from cmkms.monitoring.http.app import REST_RATIO
from cmkms.monitoring.http.server import MAX_CONNECTIONS, MAX_HEADER_BYTES, HttpServer
from tests.support.timeouts import within

REQUEST = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"


async def ended(reader):
    """Read until the server closes or resets the connection, and return the data."""
    received = b""
    with suppress(ConnectionError):
        while piece := await reader.read(65536):
            received += piece
    return received


async def test_slow_request_times_out(fast_exchange, served):
    reader, writer = await served.connect()
    end = asyncio.create_task(ended(reader))
    for byte in REQUEST[:-1] * 10:
        writer.write(bytes([byte]))
        await asyncio.sleep(fast_exchange / 20)
        if end.done():
            break
    assert end.done()


async def ask_without_reading(served):
    """Return a socket that has requested a response too large for the socket buffers."""
    served.status = replace(served.status, leader_addr="x" * 20_000_000)
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.settimeout(0)
    loop = asyncio.get_running_loop()
    await loop.sock_connect(sock, (served.address.host, served.address.port))
    await loop.sock_sendall(sock, b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n")
    return sock


async def test_unread_response_times_out(fast_exchange, served):
    sock = await ask_without_reading(served)
    assert served.open_connections() == 1
    for _ in range(50):
        await asyncio.sleep(fast_exchange / 4)
        if not served.open_connections():
            break
    sock.close()
    assert not served.open_connections()


async def test_oversized_headers_are_refused(served):
    reader, writer = await served.connect()
    writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nX-Large: " + b"x" * (2 * MAX_HEADER_BYTES))
    assert (await asyncio.wait_for(ended(reader), within(3))).startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize("answered", [False, True])
async def test_invalid_body_closes_only_its_connection(served, caplog, answered):
    reader, writer = await served.connect()
    writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
    if answered:
        assert (await reader.readuntil(b"ok")).startswith(b"HTTP/1.1 200 OK\r\n")
    writer.write(b"no length\r\n")
    assert (await asyncio.wait_for(ended(reader), within(3))).startswith(b"" if answered else b"HTTP/1.1 400 ")
    assert (await served.client.get("/healthz")).text == "ok"
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


async def test_handler_error_affects_only_its_request(served):
    served.snapshots = lambda: 1 // 0
    assert (await served.client.get("/status")).status_code == 500
    served.snapshots = lambda: served.status
    assert (await served.client.get("/status")).status_code == 200


async def test_oldest_connection_is_evicted_at_the_limit(served):
    idle = [await served.connect() for _ in range(5 * MAX_CONNECTIONS)]
    assert (await served.client.get("/healthz")).text == "ok"
    assert served.open_connections() <= MAX_CONNECTIONS
    reader, _ = idle[0]
    assert await asyncio.wait_for(ended(reader), within(3)) == b""


async def test_shutdown_is_fast_with_idle_and_slow_clients(served):
    idle_reader, idle_writer = await served.connect()
    idle_writer.write(REQUEST)
    await idle_reader.readuntil(b"ok")
    slow_reader, slow_writer = await served.connect()
    slow_writer.write(b"GET /metrics HTTP/1.1\r\nX-Slow: ")
    unread = await ask_without_reading(served)
    await asyncio.sleep(0.3)
    started = time.monotonic()
    await served.server.stop()
    assert time.monotonic() - started < within(0.7)  # STOP_GRACE_SECONDS, with a margin
    await asyncio.sleep(0)
    assert served.open_connections() == 0
    unread.close()
    await asyncio.wait_for(ended(idle_reader), within(1))
    await asyncio.wait_for(ended(slow_reader), within(1))


async def test_port_in_use_raises_actionable_error(served):
    with pytest.raises(UnavailableError, match=f"cannot listen on {served.address}: another process "):
        await listen(served.address)


@pytest.mark.usefixtures("patient_exchange")
async def test_health_check_responds_during_flood_of_scrapes(served):
    made = []

    def slow():
        time.sleep(0.01)  # simulates rendering a page with many chains
        made.append(1)
        return served.status

    served.snapshots = slow
    asking = [await served.connect() for _ in range(8)]
    for number, (_, writer) in enumerate(asking):
        writer.write(b"GET /metrics?%d HTTP/1.1\r\nHost: localhost\r\n\r\n" % number)
    started = time.monotonic()
    assert (await served.client.get("/healthz")).text == "ok"
    assert len(made) < len(asking)
    assert {(await reader.readline()).split()[1] for reader, _ in asking} == {b"200"}
    assert time.monotonic() - started > (len(asking) - 1) * 0.01 * (1 + REST_RATIO)


async def test_no_response_is_rendered_for_disconnected_client(served):
    """Rendering 600 abandoned scrapes would delay an operator's request by 18 s."""
    made = []
    served.snapshots = lambda: made.append(1) or served.status
    for _ in range(10):
        gone = [await served.connect() for _ in range(MAX_CONNECTIONS - 2)]
        for _, writer in gone:
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await asyncio.sleep(0)
        for _, writer in gone:
            writer.transport.abort()
    assert (await served.client.get("/status")).status_code == 200
    assert len(made) < 5 * MAX_CONNECTIONS


async def test_every_response_has_date_and_security_headers(served):
    for path in ("/healthz", "/missing"):
        headers = (await served.client.get(path)).headers
        assert headers["cache-control"] == "no-store"
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["connection"] == "close"
        assert headers["date"].endswith(" GMT")
        assert "server" not in headers


async def test_request_canceled_after_stop_logs_no_error(caplog):
    handling = asyncio.Future()

    async def never_responds(_scope, _receive, _send):
        handling.set_result(asyncio.current_task())
        await asyncio.Future()

    server = HttpServer(never_responds)
    address = await server.start(await listen(HostPort("127.0.0.1", 0)))
    _, writer = await asyncio.open_connection(address.host, address.port)
    writer.write(REQUEST)
    request = await handling
    await server.stop()
    request.cancel()
    await asyncio.wait({request})
    writer.close()
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []
