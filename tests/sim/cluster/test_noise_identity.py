"""Tests for the exchange that gives all members the one identity that a `noise://` node admits."""

import pytest

from cmkms.cluster.peers.messages import NoiseKey
from cmkms.config.model import ChainConfig, Scheme, ValidatorAddress
from cmkms.keys.derived_identities import identity_for_nodes, settle_noise_identity, settled_noise_identity
from cmkms.keys.identity import Identity
from tests.sim.cluster import process
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.keyring import Ledger
from tests.sim.cluster.machines import Machines
from tests.support.votes import CHAIN, KEY, prevote

NODE = ValidatorAddress(Scheme.NOISE, "127.0.0.1", 26659, node_id="ab" * 20)
ADMITTED = Identity.from_seed(b"a" * 32)
OTHER = Identity.from_seed(b"o" * 32)
"""Identities that cannot be derived from the current key, as after a rotation."""


@pytest.fixture(autouse=True)
def _noise_node(monkeypatch):
    monkeypatch.setattr(process, "ChainConfig", lambda key_id, _nodes, *rest: ChainConfig(key_id, (NODE,), *rest))


def prepare(cluster, *identities):
    """Give every host a whole key to derive from, and the first hosts these identities."""
    ledger = Ledger()
    for host in cluster.hosts.values():
        host.keyring.ledger = ledger
    store(cluster, *identities)
    return cluster


def store(cluster, *identities):
    for host, identity in zip(cluster.hosts.values(), identities, strict=False):
        settle_noise_identity(host.home, CHAIN, identity)


def settled(cluster):
    cluster.run(3)
    return [settled_noise_identity(host.home, CHAIN) for host in cluster.hosts.values()]


def send(cluster, sender, recipient, message):
    source = cluster.process(sender)
    source.run(lambda: source.network.send(recipient, message))


def test_new_cluster_settles_on_the_derived_identity(tmp_path):
    cluster = prepare(Cluster(tmp_path, 3))
    homes = [host.home for host in cluster.hosts.values()]
    derived = identity_for_nodes(homes[0], CHAIN, KEY)
    cluster.up()
    assert derived is not None
    assert settled(cluster) == [derived] * 3
    assert not any(home.provisional_noise_key_file(CHAIN).exists() for home in homes)


def test_host_gets_the_identity_only_once_it_is_a_member(tmp_path, monkeypatch):
    machines = Machines(tmp_path, 1, monkeypatch)
    cluster = prepare(machines.cluster, ADMITTED)
    names = machines.names[:3]
    machines.list_at(names, names)
    machines.found(tuple(names[:1]))
    machines.list_at(names, names)
    cluster.kill(names[0])
    cluster.start(*names)
    cluster.run(3)
    received = []
    rotation = cluster.process(names[1]).replica.key_rotation
    with monkeypatch.context() as patch:
        patch.setattr(rotation, "received", lambda _other, message: received.append(message))
        send(cluster, names[1], names[0], NoiseKey(CHAIN, is_request=True))
        assert settled(cluster)[:3] == [ADMITTED, None, None]
    assert not any(isinstance(message, NoiseKey) for message in received)
    assert machines.change(names[0], names)["ok"]
    assert settled(cluster)[:3] == [ADMITTED] * 3


def test_replica_with_key_shares_gets_the_identity(tmp_path):
    cluster = Cluster(tmp_path, 3, threshold=2)
    store(cluster, ADMITTED)
    cluster.up()
    assert settled(cluster) == [ADMITTED] * 3
    assert cluster.ask(prevote(10)).signed


def test_replicas_with_key_shares_do_not_invent_an_identity(tmp_path):
    cluster = Cluster(tmp_path, 3, threshold=2)
    cluster.up()
    assert settled(cluster) == [None] * 3


def test_replica_waits_for_an_offline_member_before_keeping_its_own_identity(tmp_path):
    cluster = prepare(Cluster(tmp_path, 3), ADMITTED, ADMITTED, ADMITTED)
    cluster.up()
    first, *others = cluster.hosts
    cluster.kill(first)
    for name in others:
        cluster.hosts[name].home.noise_key_file(CHAIN).unlink()
    assert settled(cluster) == [ADMITTED, None, None]
    cluster.start(first)
    cluster.run(3)
    assert settled(cluster) == [ADMITTED] * 3


def test_most_common_identity_is_adopted_and_none_is_replaced(tmp_path):
    cluster = prepare(Cluster(tmp_path, 5), OTHER, ADMITTED, ADMITTED, ADMITTED, OTHER)
    cluster.up()
    names = list(cluster.hosts)
    cluster.hosts[names[-1]].home.noise_key_file(CHAIN).unlink()
    send(cluster, names[0], names[1], NoiseKey(CHAIN, seed=OTHER.seed))
    assert settled(cluster) == [OTHER, *[ADMITTED] * 4]


def test_unreadable_identity_is_not_reported_as_missing(tmp_path):
    cluster = prepare(Cluster(tmp_path, 2), ADMITTED, ADMITTED)
    cluster.up()
    damaged, missing = (host.home.noise_key_file(CHAIN) for host in cluster.hosts.values())
    damaged.write_text("{")
    missing.unlink()
    cluster.run(5)
    assert not missing.exists()
    assert "cannot read or store the Noise identity" in [event for _, _, event in cluster.lines]
