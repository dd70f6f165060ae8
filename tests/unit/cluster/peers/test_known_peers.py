"""Peer discovery: merging the local peer list, the rosters and announcements from other replicas."""

import hashlib

import pytest

from cmkms.cluster.peers.known_peers import known_peers
from cmkms.cluster.peers.messages import MAX_MEMBERS, Contact
from cmkms.config.model import HostPort, Peer

K1, K2, K3 = (bytes([number]) * 32 for number in (1, 2, 3))


def typed(name, port, key=None):
    return Peer(name, HostPort("h", port), key.hex() if key else None)


def announcement(name, port, key):
    return Contact(name, "h", port, key)


def signing(**keys):
    return {name: frozenset({hashlib.sha256(key).digest()}) for name, key in keys.items()}


@pytest.mark.parametrize(
    ("own", "signs", "announced", "addresses", "keys"),
    [
        pytest.param([typed("b", 1, K1)], {}, [], [1], {K1}, id="typed here"),
        pytest.param([], {}, [announcement("b", 2, K2)], [2], {K2}, id="a machine that is to join"),
        pytest.param(
            [], {}, [announcement("b", 2, K2), announcement("b", 3, K3)], [2], {K2}, id="by two keys: the first counts"
        ),
        pytest.param([typed("b", 1, K1)], {}, [announcement("b", 2, K1)], [1, 2], {K1}, id="another address"),
        pytest.param([typed("b", 1, K1)], {}, [announcement("b", 2, K2)], [1], {K1}, id="another key: never"),
        pytest.param(
            [typed("b", 1)], {}, [announcement("b", 2, K2)], [1], set(), id="nor where the consensus key decides"
        ),
        pytest.param(
            [typed("b", 1, K1)], signing(b=K2), [announcement("b", 2, K2)], [1, 2], {K1, K2}, id="it was replaced"
        ),
        pytest.param(
            [], signing(b=K2), [announcement("b", 3, K3), announcement("b", 2, K2)], [2], {K2}, id="the key that signs"
        ),
        pytest.param([typed("c", 9, K2)], {}, [announcement("b", 2, K2)], None, None, id="another one's key"),
    ],
)
def test_announcements_add_peers_but_never_change_fingerprints(own, signs, announced, addresses, keys):
    found = known_peers(own, signs, announced).get("b")
    if addresses is None:
        assert found is None
    else:
        assert ([addr.port for addr in found.addrs], found.keys) == (addresses, keys)


@pytest.mark.parametrize(("signs", "there"), [({}, False), (signing(b=K2), True)])
def test_removed_peer_returns_only_as_roster_member(signs, there):
    assert ("b" in known_peers([typed("a", 1)], signs, [announcement("b", 2, K2)], removed={"b"})) == there


def test_announcements_cannot_exceed_maximum_cluster_size():
    crowd = [announcement(f"n-{number}", number + 1, bytes([number]) * 32) for number in range(100)]
    assert len(known_peers([typed("a", 200, K1)], {}, crowd)) == MAX_MEMBERS


def test_announcements_add_no_peer_when_using_key_shares():
    own = [typed("a", 1)]
    announced = [announcement("b", 2, K2)]
    assert "b" not in known_peers(own, {}, announced, must_list_new_hosts=True)
    assert "b" in known_peers(own, signing(b=K2), announced, must_list_new_hosts=True)
