"""A listener that was bound by name, while the name and the host's addresses change."""

import asyncio
import socket
from types import SimpleNamespace

import pytest
from starlette.responses import Response

from cmkms.common import name_follower, tcp
from cmkms.common.name_follower import NameFollower
from cmkms.config.model import HostPort
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.unhandled import end_jobs
from tests.support.dns import fake_dns
from tests.support.ports import free_port
from tests.support.timeouts import eventually

OLD = "127.0.0.2"
NEW = "127.0.0.3"
UNASSIGNED = "192.0.2.1"


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr(name_follower, "LOOK_UP_SECONDS", 0.002)
    with fake_dns(OLD) as dns:
        yield dns


@pytest.fixture
def port():
    return free_port()


@pytest.fixture
async def follower(dns, port):
    address = HostPort(dns.name, port)
    server = HttpServer(Response())
    await server.start(sock := await tcp.listen(address))
    follower = NameFollower(address, server.start)
    job = asyncio.create_task(follower.run(sock))
    yield follower
    assert not job.done()
    await end_jobs([job])
    await server.stop()


def listening(port):
    """Probe by binding, because asyncio leaks a connection that it accepts while its server is closing."""
    taken = []
    for ip in (OLD, NEW):
        try:
            socket.create_server((ip, port)).close()
        except OSError:
            taken.append(ip)
    return taken


async def publish(dns, answer):
    """Change the answer, and wait until the follower has acted on it."""
    dns.answer = answer
    asked = dns.asked
    await eventually(lambda: dns.asked > asked + 2)


async def test_listener_moves_and_keeps_its_connections(dns, port, follower):
    reader, writer = await asyncio.open_connection(OLD, port)
    await publish(dns, [UNASSIGNED, NEW])
    assert (listening(port), follower.problem) == ([NEW], None)
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    assert b"200 OK" in await reader.read()
    writer.close()


@pytest.mark.parametrize("answer", [None, [], [NEW, OLD]], ids=["outage", "removed", "second address"])
async def test_listener_stays_unless_the_name_has_moved(dns, port, follower, answer):
    await publish(dns, answer)
    assert (listening(port), follower.problem) == ([OLD], None)


async def test_unassigned_address_is_reported_until_the_name_changes_back(dns, port, follower):
    await publish(dns, [UNASSIGNED])
    assert "no interface on this host" in str(follower.problem)
    await publish(dns, [OLD])
    assert (listening(port), follower.problem) == ([OLD], None)


async def test_move_is_retried_even_if_dns_then_fails(dns, port, follower):
    with socket.create_server((NEW, port)):
        await publish(dns, [NEW])
        await publish(dns, None)
        assert OLD in listening(port)
    await publish(dns, None)
    assert (listening(port), follower.problem) == ([NEW], None)


@pytest.mark.parametrize(
    ("answer", "moves"), [([UNASSIGNED, NEW], [NEW]), ([NEW], [])], ids=["beside", "loopback only"]
)
async def test_lost_address_is_left_unless_the_name_fell_back_to_loopback(dns, port, answer, moves):
    served = []

    async def serve(sock):
        with sock:
            served.append(sock.getsockname()[0])

    lost = SimpleNamespace(getsockname=lambda: (UNASSIGNED, port))
    job = asyncio.create_task(NameFollower(HostPort(dns.name, port), serve).run(lost))
    await publish(dns, answer)
    await end_jobs([job])
    assert served == moves
