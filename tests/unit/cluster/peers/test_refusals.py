"""Peer handshake refusals: mismatched settings, which both sides report, and duplicate processes."""

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.journal import LinkState
from cmkms.cluster.peers.messages import Declined
from cmkms.common.binary import quoted
from tests.support.peer_replica import cluster, meshed, running
from tests.support.ports import free_port
from tests.support.timeouts import eventually
from tests.unit.cluster.peers.caller import Caller

DIFFERENCES = {
    "peers": (
        lambda peers: (*peers, replace(peers[1], id="node-2", pin="ab" * 32)),
        "the peer lists differ: node-1 has node-0, node-1, node-2, but node-0 has node-0, node-1",
        "the peer lists differ: node-0 has node-0, node-1, but node-1 has node-0, node-1, node-2",
    ),
    "versions": (
        lambda _: (3, 4),
        "no protocol version in common: node-1 supports 3 to 4, but node-0 supports 2",
        "no protocol version in common: node-0 supports 2, but node-1 supports 3 to 4",
    ),
}
"""For each field of node-1: how to change it, and the messages that node-0 and node-1 should report."""


@pytest.mark.parametrize("field", DIFFERENCES)
async def test_both_replicas_report_the_mismatch(field):
    one, two = cluster()
    change, *texts = DIFFERENCES[field]
    setattr(two, field, change(getattr(two, field)))
    async with running(one, two):
        await eventually(lambda: any(one.has_reported(text) for text in texts))
        await eventually(lambda: any(two.has_reported(text) for text in texts))
        assert not one.connected()
        assert not two.connected()
        assert {state for _, state, _ in one.connections} <= {LinkState.REFUSED, LinkState.UNREACHABLE}
    assert ("up", "node-1") not in one.events
    assert ("up", "node-0") not in two.events


@pytest.mark.parametrize("order", [1, -1], ids=["we dial", "it dials"])
async def test_nothing_from_a_peer_with_protocol_version_1_reaches_the_replica(order):
    ours, theirs = cluster()[::order]
    theirs.versions = (1, 1)
    async with running(ours, theirs):
        for replica in (ours, theirs):
            await eventually(lambda replica=replica: replica.has_reported("stop every replica that runs the older one"))
    assert (ours.hellos, ours.messages) == ([], [])


@pytest.mark.parametrize("order", [1, -1], ids=["we dial", "it dials"])
async def test_peer_that_also_offers_protocol_version_1_is_accepted(order):
    ours, theirs = cluster()[::order]
    theirs.versions = (1, 2)
    async with meshed(ours, theirs):
        assert ours.events == [("up", theirs.me)]


async def declined(hello, one, two):
    """Send `hello` from `one` to `two`, and return the reason it is declined."""
    async with running(two):
        caller = await Caller.with_identity(one.identity, two)
        await caller.send_message(hello)
        answer = await caller.next_message()
        await caller.wait_closed()
        assert isinstance(answer, Declined)
        assert (two.hellos, two.messages) == ([], [])
        logged = [(member, state, quoted(why)) for member, state, why in two.connections]
        assert ("node-0", LinkState.REFUSED, answer.reason) in logged
        return answer.reason


async def test_claiming_another_members_id_is_refused():
    one, _, three = cluster(3)
    why = await declined(replace(one.hello(), member_id="node-1"), one, three)
    assert "the replica with the identity of node-0 claims to be node-1: either IDs or fingerprints are mixed up" in why


async def test_mismatched_fingerprints_are_refused():
    one, two = cluster()
    theirs = tuple(replace(member, pin="ab" * 32) for member in one.hello().members)
    why = await declined(replace(one.hello(), members=theirs), one, two)
    assert (
        f"the fingerprints for node-0 differ: node-0 has {'ab' * 32}, but node-1 has {one.pin}; run 'cmkms identity"
        in why
    )


async def test_newer_release_with_common_protocol_version_connects():
    one, two = cluster()
    two.versions = (1, 2)
    async with meshed(one, two):
        pass


# ------------------------------------------------------------------------------------------------- one session per pair


async def test_new_connection_replaces_the_old_one():
    one, two = cluster()
    async with running(two):
        old = await Caller.greeted(one, two)
        new = await Caller.greeted(one, two)
        await old.wait_closed()
        assert [event for event, _ in two.events] == ["up", "down", "up"]
        assert two.has_reported("superseded by a new connection")
        assert two.connected() == {"node-0"}
        new.close()


async def test_replaced_process_that_reconnects_is_reported_as_duplicate():
    one, two = cluster()
    async with running(two):
        old = await Caller.greeted(one, two)
        new = await Caller.greeted(one.restarted(), two)
        await old.wait_closed()
        back = await Caller.with_identity(one.identity, two)
        await back.send_message(one.hello())
        answer = await back.next_message()
        assert isinstance(answer, Declined)
        assert "two processes have the identity of node-0" in answer.reason
        assert two.twins == [one.boot]
        assert two.connected() == {"node-0"}
        assert ("node-0", LinkState.TWIN, answer.reason.strip('"')) in two.connections
        new.close()


async def test_two_processes_with_one_identity_are_detected():
    one, two = cluster()
    async with meshed(one, two):
        twin = one.restarted()
        twin.peers = (replace(one.peers[0], addr=replace(one.address, port=free_port())), one.peers[1])
        async with running(twin):
            await eventually(lambda: two.twins)
            assert two.twins[0] in {one.boot, twin.boot}
