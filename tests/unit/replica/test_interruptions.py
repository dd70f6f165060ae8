"""Interruptions reach the guard from the socket or the reload that caused them, without waiting for a heartbeat."""

import pytest

from cmkms.core.guard.observation import ChainObservation
from cmkms.daemon.shared_links import LinkUser
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.rpc_observer import pack
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import PingRequest, encode_request
from judge.wire import PubKeyRequest
from tests.support.node_peers import Peer
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN
from tests.unit.nodes.link_harness import LinkHarness
from tests.unit.replica.served_replica import ServedReplica, use_signer


@pytest.fixture
async def served(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.nodes.link.REDIAL_SECONDS", (0.005, 0.005))
    async with ServedReplica(tmp_path) as served:
        yield served


@pytest.mark.parametrize("end", [Peer.close, Peer.reset])
async def test_lost_node_interrupts_the_guard_before_any_redial(served, end, monkeypatch):
    monkeypatch.setattr("cmkms.nodes.link.REDIAL_SECONDS", (60, 60))
    end(served.node)
    await eventually(lambda: not served.is_verified, within(1))


async def test_every_reconnection_is_an_interruption(served):
    for height in (2, 3):
        served.node.close()
        served.node = await use_signer(served.listener)
        assert not served.is_verified
        assert served.accepts(height)


async def test_node_that_switches_to_another_chain_interrupts_the_guard(served):
    await served.node.ask(PubKeyRequest("another-chain"))
    await served.node.answer()
    assert (served.is_verified, served.open_key.nodes.is_served) == (False, False)


async def test_losing_one_of_two_nodes_is_no_interruption(served):
    await served.add_node()
    served.node.close()
    await served.listener.accept()
    served.open_key.step()
    assert served.is_verified


async def test_node_that_has_sent_no_request_does_not_hide_the_loss_of_another(served):
    standby = await served.list_node()
    await standby.meet()
    served.node.close()
    await served.listener.accept()
    assert (served.is_verified, served.open_key.nodes.is_served) == (False, False)


async def test_only_nodes_that_send_requests_are_reported_to_the_peers(served):
    standby = await served.list_node()
    await standby.meet()
    nodes = served.ports.nodes
    assert nodes.count_served() == 1
    assert [node.state for node in nodes.node_info().nodes] == ["served", "waits"]


async def test_removing_the_last_node_interrupts_the_guard_at_once(served):
    await served.reload(validator_addrs=())
    assert not served.is_verified
    assert await served.node.gone()


async def test_removed_node_is_not_dialed_again(served):
    await served.reload(validator_addrs=())
    with pytest.raises(TimeoutError):
        await served.listener.accept(0.05)


async def test_removing_one_of_two_nodes_is_no_interruption(served):
    kept, _ = await served.add_node()
    await served.reload(validator_addrs=(kept.address,))
    assert await served.node.gone()
    assert served.is_verified


async def test_pause_is_noticed_at_every_heartbeat_although_the_key_is_idle(served):
    for height in range(2, 8):
        served.open_key.step()
        served.clock.advance(3)
        served.periodic.heartbeat()
        assert not served.is_verified
        assert served.accepts(height)


async def test_relay_reports_of_a_new_block_reach_the_guard(served):
    served.node.close()
    relay = await use_signer(served.listener)
    awaits_block = []
    for newest in (7, 8):
        served.clock.advance(0.5)
        report = pack(ChainObservation(CHAIN, newest + 1, newest, served.clock.now))
        await relay.write(delimit(encode_request(PingRequest("node-0", report))))
        await relay.answer()
        awaits_block.append(served.open_key.filters.awaits_block)
    assert awaits_block == [True, False]


async def test_idle_guard_finds_its_node_again_within_a_second(served):
    for _ in range(2):
        served.node.close()
        served.node = await use_signer(served.listener)
        for _ in range(5):
            served.periodic.heartbeat()
        assert served.open_key.filters.awaits_block


async def test_wait_for_a_new_block_does_not_start_without_a_node(served):
    await served.reload(validator_addrs=())
    served.open_key.step()
    assert not served.open_key.filters.awaits_block


class TestSharedLink:
    """Around a hard fork, a second chain lists the same node."""

    @pytest.fixture(autouse=True)
    async def fork(self, served):
        fork = LinkHarness()
        user = LinkUser("fork-1", fork.context.served[CHAIN], fork, None)
        fork.link = served.links.join(served.listener.address, user)
        yield fork
        if "fork-1" in fork.link.caller.served:
            await end_jobs(served.links.leave(fork.link, "fork-1"))

    async def test_both_chains_learn_of_a_lost_node(self, served, fork):
        served.node.close()
        await served.listener.accept()
        assert not served.is_verified
        assert (fork.changes[0].chain_id, fork.changes[0].state) == ("fork-1", "dialling")

    async def test_chain_that_leaves_stops_serving_the_node(self, served):
        await served.reload(validator_addrs=())
        assert not served.is_verified
        assert await served.node.gone()
        await use_signer(served.listener)
        assert not served.open_key.nodes.is_served

    async def test_chain_that_stays_is_not_interrupted(self, served, fork):
        served.links.leave(fork.link, "fork-1")
        await served.node.ask(PubKeyRequest(CHAIN))
        await served.node.answer()
        assert served.is_verified


async def test_node_counts_as_served_again_after_it_has_rejected_a_connection(served):
    served.node.close()
    rejected = await served.listener.accept()
    rejected.close()
    await use_signer(served.listener)
    assert served.open_key.nodes.is_served
