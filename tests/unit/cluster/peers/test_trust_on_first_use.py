"""Trust on first use (TOFU): unpinned replicas authenticate with the consensus key, then pin each other."""

import os

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.session import Session
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.core.errors import OperatorError, PeerError
from cmkms.keys.derived_identities import authority_of
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from tests.support.peer_replica import cluster, identity, meshed, running, with_pin
from tests.support.timeouts import eventually

OTHER_KEY = "a different consensus key, or none; compare the output of `cmkms key show`"


def new_key():
    return Ed25519Key(os.urandom(32))


def test_derived_authority_is_stable_across_releases():
    """This also holds for a key that was combined from shares and therefore has no seed."""
    key = Ed25519Key(bytes(range(32)))
    for signing_key in (key, Ed25519ScalarKey.from_scalar(key.scalar())):
        authority = authority_of(signing_key)
        assert authority.public_key.hex() == "97dabd2bab1fe9f2d0cff2459dca1fb6ab868a5f7ea51a20c79e34c15ff2ae1c"


async def test_both_sides_report_mismatched_consensus_key():
    one, two = cluster(pinned=False)
    two.keys = (new_key(),)
    async with running(one, two):
        await eventually(lambda: one.has_reported(f"has {OTHER_KEY}"))
        await eventually(lambda: any(OTHER_KEY in why for _, why in two.strangers))
        assert not one.connected()


@pytest.mark.parametrize("late", [0, 1], ids=["the one that dials", "the one that listens"])
@pytest.mark.parametrize("has_another_key", [False, True])
async def test_replicas_connect_once_a_slow_store_has_delivered_their_key(late, has_another_key):
    replicas = cluster(pinned=False)
    [key] = replicas[late].keys
    replicas[late].keys = (new_key(),) * has_another_key
    async with running(*replicas):
        await eventually(lambda: replicas[0].connections)
        assert not replicas[0].connected()
        replicas[late].net.set_authorities((authority_of(key),))
        await eventually(lambda: all(replica.connected() for replica in replicas))


async def test_replicas_connect_regardless_of_chain_order():
    one, two = cluster(pinned=False)
    one.keys += (new_key(),)
    two.keys = one.keys[::-1]
    async with meshed(one, two):
        pass


@pytest.mark.parametrize("renewed", [0, 1], ids=["the one that dials", "the one that listens"])
async def test_changed_identity_requires_operator_confirmation(renewed):
    replicas = cluster(pinned=False)
    new = replicas[renewed]
    left = replicas[1 - renewed]
    async with meshed(*replicas):
        await new.stop()
        new.identity = identity()
        await new.start()
        await eventually(lambda: left.has_reported(f"`cmkms identity forget {new.me}`"))
        await eventually(
            lambda: new.has_reported(f'{left.me} declined the session: "the identity of {new.me} has changed')
        )
        assert not left.connected()
        assert new.count("up", left.me) == 1
        left.home.known_peer_file(new.me).unlink()
        await eventually(lambda: left.connected() and new.connected())
        assert left.home.known_peer_file(new.me).read_text() == new.pin + "\n"


async def test_pinned_identity_survives_restart():
    one, two = cluster(pinned=False)
    async with meshed(one, two):
        pass
    two.identity = identity()
    async with running(one.restarted(), two):
        await eventually(lambda: two.has_reported("the identity of node-1 has changed"))


async def test_known_replicas_connect_without_the_consensus_key():
    """The key may be in an HSM, or its store may be unreachable at startup."""
    one, two = cluster(pinned=False)
    async with meshed(one, two):
        pass
    for without in (one, two):
        without.keys = ()
        async with meshed(one.restarted(), two.restarted()):
            pass


async def test_replica_with_fingerprints_accepts_certified_peer():
    """This holds regardless of which side dials."""
    for newer in (0, 1):
        replicas = cluster()
        replicas[newer].keys = (new_key(),)
        async with meshed(*replicas):
            pass


async def test_fingerprint_takes_precedence_over_consensus_key():
    one, two, three = cluster(3, pinned=False)
    one.peers = with_pin(one.peers, "node-2", identity().public_key.hex())
    async with running(one, two, three):
        await eventually(lambda: one.connected() == {"node-1"} and three.connected() == {"node-1"})
        await eventually(lambda: one.has_reported("does not match the fingerprint for node-2 in the peer list"))


async def test_copied_home_is_reported():
    one, two = cluster(pinned=False)
    two.identity = one.identity
    async with running(one, two):
        await eventually(
            lambda: one.has_reported(
                "has the identity of node-0: either that is this replica's own address, or its home was copied"
            )
        )


async def test_swapped_addresses_are_reported():
    one, two, three = cluster(3, pinned=False)
    there = {"node-1": three.address, "node-2": two.address}
    one.peers = tuple(replace(peer, addr=there.get(peer.id, peer.addr)) for peer in one.peers)
    async with running(one, two, three):
        await eventually(lambda: one.has_reported(f"node-2 responded at {three.address}, but the peer list has node-1"))


async def test_first_pinned_identity_wins_over_an_earlier_unfinished_session():
    one, two = cluster(pinned=False)
    async with running(one):
        slow = Session(one.net, "slow", dialed=True, dialed_member="node-1")
        slow.key = two.identity.public_key
        one.net.identify(slow, "node-1")
        TrustOnFirstUse(one.home, ()).bind("node-1", identity().public_key)
        with pytest.raises(PeerError, match="the identity of node-1 has changed"):
            one.net.established(slow, two.hello())
        assert one.events == []


async def test_corrupt_pin_file_is_reported_with_its_remedy():
    one, _ = cluster(pinned=False)
    path = one.home.known_peer_file("node-1")
    path.parent.mkdir()
    path.write_text("node-1")
    with pytest.raises(OperatorError, match=r"expected node-1's identity as 64 hex digits\. If you remove the file"):
        await one.start()
