"""TCP helpers: dialing by name, and listening."""

import asyncio
import socket
import threading

import pytest

from cmkms.common.tcp import dial, listen, loopback_problem
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from tests.support.dns import fake_dns
from tests.support.timeouts import eventually, within

ANY_IPV4 = "0.0.0.0"  # noqa: S104 - bound only briefly, on an ephemeral port


@pytest.fixture
def dns():
    with fake_dns("127.0.0.1") as dns:
        yield dns


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def silent_address(port):
    """An address at which dials to `port` time out, because its backlog is full."""
    with socket.create_server(("127.0.0.3", port), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield "127.0.0.3"


async def reached(dns, port, *, authenticates=False):
    with await dial(dns.name, port, 0.1, authenticates=authenticates) as sock:
        return sock.getpeername()[0]


async def test_each_address_has_its_own_timeout(dns, port, silent_address):
    dns.answer = [silent_address, "127.0.0.2", "127.0.0.1"]
    assert await reached(dns, port) == "127.0.0.1"


async def test_dial_is_refused_only_if_every_address_refuses(dns, port, silent_address):
    """A refusal tells the election that a peer has exited."""
    dns.answer = ["127.0.0.2", "127.0.0.4"]
    with pytest.raises(ConnectionRefusedError):
        await reached(dns, port)
    dns.answer = ["127.0.0.2", silent_address, "127.0.0.4"]
    with pytest.raises(TimeoutError):
        await reached(dns, port)


@pytest.mark.parametrize("answer", [[], None], ids=["removed", "outage"])
async def test_only_a_caller_that_authenticates_gets_the_last_known_address(dns, port, answer):
    await reached(dns, port)
    dns.answer = answer
    assert await reached(dns, port, authenticates=True) == "127.0.0.1"
    with pytest.raises(socket.gaierror, match=dns.name):
        await reached(dns, port)


async def test_caller_that_authenticates_follows_a_new_address(dns, port, monkeypatch):
    monkeypatch.setattr("cmkms.common.dns.PROMPT_SECONDS", within(5))
    await reached(dns, port)
    dns.answer = ["127.0.0.2"]
    with socket.create_server(("127.0.0.2", port)):
        assert await reached(dns, port, authenticates=True) == "127.0.0.2"


async def test_hung_lookups_take_one_thread_outside_the_loops_pool(dns, port):
    await reached(dns, port)
    dns.is_responding.clear()
    threads = threading.active_count()
    waiting = [asyncio.create_task(reached(dns, port)) for _ in range(40)]
    await eventually(lambda: dns.asked == 2)
    assert threading.active_count() <= threads + 1
    async with asyncio.timeout(within(5)):
        assert await asyncio.to_thread(int) == 0
        assert await reached(dns, port, authenticates=True) == "127.0.0.1"
    dns.is_responding.set()
    assert set(await asyncio.gather(*waiting)) == {"127.0.0.1"}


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
