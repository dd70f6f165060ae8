"""TCP helpers: dialing with DNS re-resolution and racing addresses, and listening."""

import asyncio
import socket

import pytest

from cmkms.common.tcp import Host, listen, loopback_problem
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from tests.support.timeouts import within

ANY_IPV4 = "0.0.0.0"  # noqa: S104 - bound only briefly, on an ephemeral port


class Resolver:
    """A fake for the event loop's resolver that can answer, fail or block."""

    def __init__(self, monkeypatch):
        self.answer = ["10.0.0.1"]
        self.asked = 0
        self.hold = asyncio.Event()
        self.hold.set()
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", self.getaddrinfo)
        monkeypatch.setattr("cmkms.common.tcp.LOOK_UP_SECONDS", 0.01)

    async def getaddrinfo(self, host, port, **_):
        self.asked += 1
        await self.hold.wait()
        if self.answer is None:
            raise socket.gaierror(socket.EAI_AGAIN, f"{host}: try again")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in self.answer]


async def echo(address):
    await asyncio.sleep(0)
    return address


async def test_ip_address_is_never_resolved(monkeypatch):
    resolver = Resolver(monkeypatch)
    assert await Host("::1").dial(echo) == "::1"
    assert resolver.asked == 0


async def test_dial_switches_to_new_address_while_old_one_hangs(monkeypatch):
    resolver = Resolver(monkeypatch)

    async def connect(address):
        if address == "10.0.0.1":
            resolver.answer = ["10.0.0.2"]
            await asyncio.Event().wait()
        return address

    assert await Host("node").dial(connect) == "10.0.0.2"


class Connection:
    """A connection that records whether it was closed."""

    def __init__(self, address):
        self.address = address
        self.closed = False

    def close(self):
        self.closed = True


@pytest.mark.parametrize("dead_first", [True, False])
async def test_refusing_address_is_retried_while_another_hangs(monkeypatch, dead_first):
    Resolver(monkeypatch).answer = ["::bad", "10.0.0.1"] if dead_first else ["10.0.0.1", "::bad"]
    monkeypatch.setattr("cmkms.common.tcp.HEAD_START_SECONDS", 0.01)
    refusals = 3

    async def connect(address):
        nonlocal refusals
        if address == "::bad":
            await asyncio.Event().wait()
        if refusals:
            refusals -= 1
            raise ConnectionRefusedError
        return Connection(address)

    assert (await asyncio.wait_for(Host("node").dial(connect), within(5))).address == "10.0.0.1"


async def test_extra_connection_is_closed_if_two_addresses_accept(monkeypatch):
    Resolver(monkeypatch).answer = ["10.0.0.1", "10.0.0.2"]
    monkeypatch.setattr("cmkms.common.tcp.HEAD_START_SECONDS", 0.01)
    both, made = asyncio.Barrier(2), []

    async def connect(address):
        await both.wait()
        made.append(Connection(address))
        return made[-1]

    kept = await Host("node").dial(connect)
    await asyncio.sleep(0.02)
    assert [connection.closed for connection in made] == [connection is not kept for connection in made]


async def test_dial_uses_cached_addresses_while_resolver_is_slow_or_failing(monkeypatch):
    resolver = Resolver(monkeypatch)
    host = Host("node")
    assert await host.dial(echo) == "10.0.0.1"
    await asyncio.sleep(0.02)
    resolver.hold.clear()
    assert await host.dial(echo) == "10.0.0.1"
    resolver.answer = None
    resolver.hold.set()
    await asyncio.sleep(0.02)
    assert await host.dial(echo) == "10.0.0.1"


async def test_first_lookup_has_no_timeout(monkeypatch):
    resolver = Resolver(monkeypatch)
    resolver.hold.clear()
    host = Host("node")
    waiting = asyncio.create_task(host.dial(echo))
    await asyncio.sleep(0.02)
    waiting.cancel()
    again = asyncio.create_task(host.dial(echo))
    await asyncio.sleep(0.02)
    assert resolver.asked == 1
    resolver.hold.set()
    assert await again == "10.0.0.1"


async def test_unresolvable_name_fails_on_every_dial(monkeypatch):
    resolver = Resolver(monkeypatch)
    resolver.answer = None
    host = Host("node")
    for _ in range(2):
        with pytest.raises(socket.gaierror, match="node"):
            await host.dial(echo)


@pytest.mark.parametrize(
    ("host", "why"),
    [("no-such-host.invalid", "the name does not resolve"), ("192.0.2.1", "no interface on this host has that")],
)
async def test_unusable_listen_address_is_reported(host, why):
    with pytest.raises(UnavailableError, match=f"cannot listen on {host}:8080: {why}"):
        await listen(HostPort(host, 8080))


HERE = "127.0.0.1"
REACH = {
    "a name of its own, as Debian has it": ("kms-0", "127.0.1.1", [["10.0.0.2"], []], False),
    "the same without known peers": ("kms-0", "127.0.1.1", [], False),
    "one name for all, on one machine": ("kms", HERE, [[HERE], ["10.0.0.9", HERE]], True),
    "an address of the loopback, as it was written": (HERE, HERE, [["10.0.0.2"]], True),
    "localhost": ("localhost", HERE, [], True),
    "a name that others reach": ("kms-0", ANY_IPV4, [["10.0.0.2"]], True),
    "all interfaces": ("", ANY_IPV4, [["10.0.0.2"]], True),
}


@pytest.mark.parametrize(("host", "ip", "others", "is_well"), REACH.values(), ids=REACH)
def test_name_that_resolves_to_loopback_is_reported(host, ip, others, is_well):
    with socket.create_server((ip, 0)) as sock:
        why = loopback_problem(HostPort(host, 9430), sock, others)
    assert bool(why) is not is_well
    assert is_well or f"because {host} resolves to {ip} here. Use `:9430`" in str(why)


async def test_empty_host_listens_on_all_interfaces():
    with await listen(HostPort("", 0)) as sock:
        assert sock.getsockname()[0] in {"::", ANY_IPV4}
    with await listen(HostPort(ANY_IPV4, 0)) as sock:
        assert sock.getsockname()[0] == ANY_IPV4
