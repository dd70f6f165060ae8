"""During a key rotation a chain has several keys, and whatever happens to its nodes concerns each of their guards."""

import pytest

from cmkms.cluster.peers.messages import NodeInfo, Status
from cmkms.common.reports import NodeSeen
from cmkms.core.guard.observation import ChainObservation
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.rpc_observer import pack
from cmkms.privval.errors import RequestKind
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import PingRequest, decode_response, encode_ping_response, encode_request
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN
from tests.unit.replica.isolated_replica import IDS
from tests.unit.replica.served_replica import ServedReplica, use_signer

LATER_KEYS = [Ed25519Key(bytes([number]) * 32) for number in (2, 3)]
ALL = [True] * 3
NONE = [False] * 3


@pytest.fixture
async def served(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.nodes.link.REDIAL_SECONDS", (0.005, 0.005))
    async with ServedReplica(tmp_path, LATER_KEYS) as served:
        verify(served, height=2)
        yield served


def verify(served, height):
    assert [served.accepts(height, key) for key in served.open_keys] == ALL
    assert are_verified(served) == ALL


def are_verified(served):
    return [key.filters.is_verified for key in served.open_keys]


def await_block(served):
    return [key.filters.awaits_block for key in served.open_keys]


def next_block(served, height):
    served.clock.advance(0.5)
    return ChainObservation(CHAIN, height + 1, height, served.clock.now)


async def ping(relay, **fields):
    """Send a relay's ping, and return the encoded response."""
    await relay.write(delimit(encode_request(PingRequest("node-0", **fields))))
    return await relay.answer_bytes()


async def reconnect(served):
    served.node.close()
    return await use_signer(served.listener)


async def test_lost_node_interrupts_every_key(served):
    served.node.close()
    await eventually(lambda: not served.is_verified, within(1))
    assert are_verified(served) == NONE


async def test_peer_that_loses_the_last_node_interrupts_every_key(served):
    def report(state):
        served.handlers.received("node-1", Status(term=3, leader="node-1", hears=IDS, nodes=1, able=(), guards=()))
        served.handlers.received("node-1", NodeInfo(nodes=(NodeSeen(CHAIN, "tcp://127.0.0.1:1", state, 0),)))

    served.meet("node-1")
    report("served")
    await served.reload(validator_addrs=())
    for key in served.open_keys:
        key.step()
    verify(served, height=3)
    report("away")
    assert are_verified(served) == NONE


async def test_new_block_that_a_relay_reports_reaches_every_key(served):
    relay = await reconnect(served)
    await ping(relay, chain_state=pack(next_block(served, 7)))
    assert await_block(served) == ALL
    await ping(relay, chain_state=pack(next_block(served, 8)))
    assert await_block(served) == NONE


@pytest.mark.parametrize("asker", range(3))
async def test_new_block_that_an_endpoint_shows_to_one_key_reaches_every_key(served, asker):
    await reconnect(served)
    for key in served.open_keys:
        key.step()
    for height, expected in ((7, ALL), (8, NONE)):
        block = next_block(served, height)
        served.open_keys[asker].observe("sentry", block, served.clock.now)
        assert await_block(served) == expected


async def test_relay_is_told_the_membership_of_every_key(served):
    reported = decode_response(RequestKind.PING, await ping(served.node)).memberships
    assert {KeyMembership(CHAIN, bytes.fromhex(key.address), 1, 1) for key in served.open_keys} <= set(reported)


async def test_node_is_told_no_membership(served):
    await served.node.write(delimit(encode_request(PingRequest())))
    assert await served.node.answer_bytes() == encode_ping_response()


@pytest.mark.parametrize("outdated", range(3))
@pytest.mark.parametrize(("required", "warnings"), [(1, 0), (2, 1)], ids=["caught up", "behind"])
async def test_newer_membership_of_any_key_is_logged_once_if_the_key_is_behind(served, outdated, required, warnings):
    newer = (KeyMembership(CHAIN, bytes.fromhex(served.open_keys[outdated].address), required),)
    for _ in range(2):
        await ping(served.node, newer=newer)
    assert sum("its membership is out of date" in event for event in served.log) == warnings
