"""Dialing nodes: redial intervals without backoff, and a reported reason for every failure."""

import asyncio
import time

import pytest

from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.nodes import link as link_module
from cmkms.nodes.connection_errors import ConnectionProblemKind
from judge import sockets
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from tests.support.node_peers import Listener, address_of
from tests.support.ports import free_port
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN, KEY


async def test_unresolvable_name_is_reported(seat):
    async with seat.dialling(ValidatorAddress(Scheme.TCP, "no-such-host.invalid", 26659)):
        assert "no-such-host.invalid" in (await seat.trouble(ConnectionProblemKind.UNRESOLVED)).detail


async def test_node_is_reached_promptly_after_a_hundred_failures(seat, monkeypatch):
    port = free_port()
    with monkeypatch.context() as patch:
        patch.setattr(link_module, "REDIAL_SECONDS", (0.001, 0.002))
        async with seat.dialling(ValidatorAddress(Scheme.TCP, "127.0.0.1", port)):
            await eventually(lambda: len(seat.troubles) >= 100)
            patch.undo()
            await asyncio.sleep(0.01)
            with Listener(sockets.ListenAddress("127.0.0.1", port)) as listener:
                before = time.monotonic()
                (await listener.accept()).close()
                assert time.monotonic() - before < within(1.0)
    assert set(seat.troubles[:100]) == {"refused"}


@pytest.mark.parametrize("scheme", [Scheme.TCP, Scheme.UNIX])
async def test_failed_dial_creates_no_task(seat, monkeypatch, tmp_path, scheme):
    monkeypatch.setattr(link_module, "REDIAL_SECONDS", (0.001, 0.002))
    loop = asyncio.get_running_loop()
    tasks = []

    def create_task(loop, job, **options):
        tasks.append(job)
        return asyncio.Task(job, loop=loop, **options)

    async with seat.dialling(ValidatorAddress(scheme, "127.0.0.1", free_port(), str(tmp_path / "node.sock"))):
        loop.set_task_factory(create_task)
        await eventually(lambda: len(seat.troubles) >= 20)
        loop.set_task_factory(None)
    assert not tasks


async def test_dial_error_is_explained_again_when_it_changes(seat, tmp_path):
    path = tmp_path / "node.sock"
    async with seat.dialling(ValidatorAddress(Scheme.UNIX, path=str(path))):
        await seat.trouble(ConnectionProblemKind.ABSENT)
        path.touch()
        await seat.trouble(ConnectionProblemKind.REFUSED)


@pytest.mark.parametrize("now", [0.0, 0.013, 0.049, 86_400.031])
def test_redials_are_spread_over_the_shared_ticks_within_the_interval(now):
    delays = {link_module.redial_delay(now, step / 100, link_module.REDIAL_SECONDS) for step in range(100)}
    ticks = [(now + delay) / link_module.REDIAL_TICK_SECONDS for delay in delays]
    assert len(delays) == 6
    assert 0.1 <= min(delays) <= max(delays) <= 0.4
    assert all(abs(tick - round(tick)) < 1e-6 for tick in ticks)


async def test_dials_are_at_least_a_tenth_of_a_second_apart(seat):
    async with seat.dialling(ValidatorAddress(Scheme.TCP, "127.0.0.1", free_port())):
        await asyncio.sleep(1.0)
    assert 2 <= len(seat.troubles) <= 10


@pytest.mark.parametrize("scheme", ["tcp", "unix"])
async def test_restarted_node_is_served_again(seat, tmp_path, scheme):
    node = SimulatedNode("tcp://127.0.0.1:0" if scheme == "tcp" else f"unix://{tmp_path}/node.sock", CHAIN)
    await node.start()
    async with seat.dialling(address_of(node.address)):
        for _ in range(3):
            assert await node.boot() == KEY.pub_key
            await node.stop()
            await node.start()
        assert await node.boot() == KEY.pub_key
        await node.stop()


async def test_dead_address_does_not_delay_another(seat):
    dead = ValidatorAddress(Scheme.TCP, "127.0.0.1", free_port())
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN) as node, seat.dialling(dead, address_of(node.address)):
        assert await node.boot() == KEY.pub_key


class TestStatus:
    """The human-readable status of a link."""

    async def test_status_shows_the_error_while_dialing(self, seat):
        async with seat.dialling(ValidatorAddress(Scheme.TCP, "127.0.0.1", free_port())) as dialler:
            await seat.trouble(ConnectionProblemKind.REFUSED)
            await eventually(lambda: dialler.status().detail)
            assert dialler.status().state == "dialling"

    async def test_wrong_chain_is_refused_and_still_reported_after_the_node_exits(self, seat):
        node = SimulatedNode("tcp://127.0.0.1:0", "other-9")
        await node.start()
        async with seat.dialling(address_of(node.address)) as dialler:
            with pytest.raises(RemoteSignerError):
                await node.boot()
            assert (dialler.status().state, dialler.seen("c-1").state) == ("refused", "away")
            await node.stop()
            await seat.trouble(ConnectionProblemKind.REFUSED)
            assert "the node is asking for chain 'other-9'" in dialler.status().detail


@pytest.mark.parametrize(("addresses", "is_slow"), [(link_module.MANY_DOWN, False), (link_module.MANY_DOWN + 1, True)])
async def test_dials_slow_down_only_while_many_addresses_are_down(seat, monkeypatch, tmp_path, addresses, is_slow):
    monkeypatch.setattr(link_module, "DOWN_SECONDS", 0.0)
    ranges = []
    monkeypatch.setattr(link_module, "redial_delay", lambda _now, _fraction, bounds: ranges.append(bounds) or 0.01)
    async with seat.dialling(*(ValidatorAddress(Scheme.UNIX, path=str(tmp_path / str(n))) for n in range(addresses))):
        await eventually(lambda: len(ranges) > 3 * addresses)
    assert {*ranges[2 * addresses :]} == {link_module.SLOW_REDIAL_SECONDS if is_slow else link_module.REDIAL_SECONDS}


def test_slowest_redial_leaves_a_starting_node_time_for_a_lost_packet():
    """The node waits 3 s for a signer, and the kernel resends a lost SYN after 1 s."""
    delays = [link_module.redial_delay(0.013, step / 100, link_module.SLOW_REDIAL_SECONDS) for step in range(100)]
    assert max(delays) + 1.0 <= 2.0
