"""Peer announcements: all members connect to a new host that was added on just one replica."""

import asyncio
import hashlib

import pytest
from msgspec.structs import replace

from cmkms.core.guard.status import GuardPhase, GuardStatus
from tests.support.peer_replica import cluster, identity, running, with_pin
from tests.support.timeouts import eventually
from tests.unit.cluster.peers.caller import Caller

ARMED = GuardStatus("testnet-1", bytes(32), GuardPhase.ARMED)
_RECOGNISED_SECONDS = 0.1
"""Long enough for a caller's TLS identity to be established."""


def roster_of(*replicas):
    return {replica.me: frozenset({hashlib.sha256(replica.identity.public_key).digest()}) for replica in replicas}


@pytest.fixture
def three():
    """Three replicas, of which node-2 is new. It was added on node-0, and it and node-1 are unaware of each other."""
    first, second, new = cluster(3)
    first.guards = second.guards = (ARMED,)
    second.peers = tuple(peer for peer in second.peers if peer.id != new.me)
    new.peers = tuple(peer for peer in new.peers if peer.id != second.me)
    return first, second, new


async def test_replica_connects_to_announced_host(three):
    first, second, new = three
    async with running(*three):
        await eventually(lambda: second.connected() == {first.me, new.me})
        await first.stop()
        await eventually(lambda: second.connected() == {new.me})


async def test_any_member_may_announce_a_host():
    """The new host knows node-0, but was added on node-1. The consensus key authenticates the other links."""
    first, second, new = cluster(3, pinned=False)
    first.guards = second.guards = (ARMED,)
    first.peers = tuple(peer for peer in first.peers if peer.id != new.me)
    second.peers = with_pin(second.peers, new.me, new.pin)
    new.peers = tuple(peer for peer in new.peers if peer.id != second.me)
    async with running(first, second, new):
        await eventually(lambda: new.connected() == {first.me, second.me})


async def test_announced_host_is_forgotten_when_it_disconnects(three):
    first, second, new = three
    async with running(*three):
        await eventually(lambda: second.connected() == {first.me, new.me})
        await new.stop()
        await eventually(lambda: [status.id for status in second.net.statuses()] == [first.me])


async def test_host_forgotten_during_its_handshake_is_refused(three):
    first, second, new = three
    async with running(*three):
        await eventually(lambda: second.connected() == {first.me, new.me})
        caller = await Caller.with_identity(new.identity, second)
        await asyncio.sleep(_RECOGNISED_SECONDS)
        await new.stop()
        await eventually(lambda: [status.id for status in second.net.statuses()] == [first.me])
        await caller.send_message(new.hello())
        await caller.wait_closed()


async def test_new_identity_for_known_id_is_accepted_once_in_roster(three):
    """node-1 has a different fingerprint for this ID, which an announcement alone cannot override."""
    first, second, new = three
    line = next(peer for peer in first.peers if peer.id == new.me)
    second.peers += (replace(line, pin=identity().public_key.hex()),)
    async with running(*three):
        await eventually(lambda: first.connected() == {second.me, new.me})
        await eventually(lambda: second.has_reported("does not match the fingerprint for node-2 in the peer list"))
        assert second.connected() == {first.me}
        second.net.set_signers(roster_of(new))
        await eventually(lambda: second.connected() == {first.me, new.me})


async def test_roster_members_are_found_after_restart_without_announcements(three):
    first, second, new = three
    async with running(*three):
        for replica in three:
            replica.net.set_signers(roster_of(*three))
        await eventually(lambda: second.connected() == {first.me, new.me})
        await eventually(second.home.contacts_file.exists)
        await first.stop()
        await second.stop()
        await second.start()
        second.net.set_signers(roster_of(*three))
        await eventually(lambda: second.connected() == {new.me})


async def test_former_member_is_not_dialed(three):
    first, second, new = three
    async with running(*three):
        second.net.set_signers(roster_of(*three))
        await eventually(second.home.contacts_file.exists)
        await second.stop()
        await second.start()
        second.net.set_signers(roster_of(*three))
        await eventually(lambda: second.connected() == {first.me, new.me})
        await first.stop()
        await new.stop()
        second.net.set_signers(roster_of(first, second))
        await eventually(lambda: [status.id for status in second.net.statuses()] == [first.me])
