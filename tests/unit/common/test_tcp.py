"""TCP helpers: dialing with DNS re-resolution and racing addresses, and listening."""

import asyncio
import socket

import pytest

from cmkms.common.dns import DnsHost
from cmkms.common.tcp import dial, listen, loopback_problem
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from tests.support.dns import fake_dns
from tests.support.timeouts import eventually, within

ANY_IPV4 = "0.0.0.0"  # noqa: S104 - bound only briefly, on an ephemeral port


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr("cmkms.common.tcp.LOOK_UP_SECONDS", 0.01)
    with fake_dns("10.0.0.1") as dns:
        yield dns


async def echo(address):
    await asyncio.sleep(0)
    return address


async def test_ip_address_is_never_resolved(dns):
    assert await dial(DnsHost("::1"), echo) == "::1"
    assert dns.asked == 0


async def test_dial_switches_to_new_address_while_old_one_hangs(dns):

    async def connect(address):
        if address == "10.0.0.1":
            dns.answer = ["10.0.0.2"]
            await asyncio.Event().wait()
        return address

    assert await dial(DnsHost(dns.name), connect) == "10.0.0.2"


class Connection:
    """A connection that records whether it was closed."""

    def __init__(self, address):
        self.address = address
        self.closed = False

    def close(self):
        self.closed = True


@pytest.mark.parametrize("dead_first", [True, False])
async def test_refusing_address_is_retried_while_another_hangs(dns, monkeypatch, dead_first):
    dns.answer = ["::bad", "10.0.0.1"] if dead_first else ["10.0.0.1", "::bad"]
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

    assert (await asyncio.wait_for(dial(DnsHost(dns.name), connect), within(5))).address == "10.0.0.1"


async def test_extra_connection_is_closed_if_two_addresses_accept(dns, monkeypatch):
    dns.answer = ["10.0.0.1", "10.0.0.2"]
    monkeypatch.setattr("cmkms.common.tcp.HEAD_START_SECONDS", 0.01)
    both = asyncio.Barrier(2)
    made = []

    async def connect(address):
        await both.wait()
        made.append(Connection(address))
        return made[-1]

    kept = await dial(DnsHost(dns.name), connect)
    await asyncio.sleep(0.02)
    assert [connection.closed for connection in made] == [connection is not kept for connection in made]


async def test_dial_uses_cached_addresses_while_resolver_is_slow_or_failing(dns):
    host = DnsHost(dns.name)
    assert await dial(host, echo) == "10.0.0.1"
    dns.is_responding.clear()
    lookup = host.refresh()
    assert await dial(host, echo) == "10.0.0.1"
    dns.answer = None
    dns.is_responding.set()
    lookup.result()
    assert await dial(host, echo) == "10.0.0.1"


async def test_first_lookup_has_no_timeout(dns):
    dns.is_responding.clear()
    host = DnsHost(dns.name)
    waiting = asyncio.create_task(dial(host, echo))
    await eventually(lambda: dns.asked)
    waiting.cancel()
    again = asyncio.create_task(dial(host, echo))
    await asyncio.sleep(0.02)
    assert dns.asked == 1
    dns.is_responding.set()
    assert await again == "10.0.0.1"


async def test_unresolvable_name_fails_on_every_dial(dns):
    dns.answer = None
    host = DnsHost(dns.name)
    for _ in range(2):
        with pytest.raises(socket.gaierror, match=dns.name):
            await dial(host, echo)


async def test_each_address_of_the_preferred_family_gets_a_turn(dns):
    dns.answer = ["10.0.0.2", "::1", "10.0.0.1"]
    host = DnsHost(dns.name)
    assert [await dial(host, echo, turn) for turn in range(3)] == ["10.0.0.1", "10.0.0.2", "10.0.0.1"]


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
