"""Tests for DKG and resharing under crashes and partitions. They must converge on one epoch without losing the key."""

import itertools
import shutil
from contextlib import suppress

import pytest

from cmkms.core.errors import TryAgainError
from tests.support.key_servers import Operators
from tests.support.sharing_cluster import SharingCluster


def test_key_is_generated_once_all_replicas_connect_and_then_renewed(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"], renew=60)
    cluster.start("a", "b")
    cluster.run(30)
    assert not cluster.on_disks()
    cluster.start("c")
    cluster.until(cluster.settled)
    (key,) = cluster.recoverable()
    first = cluster.live["a"].current
    cluster.until(lambda: cluster.settled() and cluster.live["a"].current.number == first.number + 2, 200)
    assert cluster.recoverable() == {key}


def test_homes_restored_to_the_middle_of_the_dkg_do_not_activate_the_key_again(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"])
    snapshots = {}

    def snapshot_unused_shares():
        for name, home in cluster.homes.items():
            if name not in snapshots and cluster.stored(name):
                snapshots[name] = shutil.copytree(home.path, tmp_path / "snapshots" / name)

    cluster.start()
    cluster.run(3, snapshot_unused_shares)
    assert cluster.self_activated == {"a", "b", "c"}
    keys = cluster.recoverable()
    cluster.self_activated = set()
    for name, snapshot in snapshots.items():
        cluster.kill(name)
        shutil.rmtree(cluster.homes[name].path)
        snapshot.rename(cluster.homes[name].path)
    cluster.up()
    assert max(map(len, cluster.keys_learnt.values())) == 2
    assert (cluster.recoverable(), cluster.self_activated) == (keys, set())


def test_lagging_replica_joins_resharing_without_lost_one(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c", "x"])
    cluster.members = ("a", "b", "c")
    cluster.start()
    one = cluster.live["a"]
    received = one.received
    one.received = lambda member, data: None if member == "c" and one._store.epochs else received(member, data)
    cluster.until(lambda: cluster.live["b"].key)
    cluster.run(1)
    key = cluster.live["b"].key
    cluster.members = "abx"
    assert one.key == b""
    cluster.kill("c")
    cluster.type_key(key, "x")
    cluster.write_list("abx", "abx")
    cluster.until(lambda: cluster.settled("a", "b", "x"))
    assert cluster.recoverable() == {key}


def test_dkg_is_repeated_if_one_replica_did_not_store_its_share(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"])
    cluster.start()
    cluster.live["c"]._store.stage = lambda _epoch: None
    cluster.run(3)
    cluster.kill("c")
    assert {name: len(cluster.stored(name)) for name in "abc"} == {"a": 1, "b": 1, "c": 0}
    cluster.start("c")
    cluster.until(cluster.settled)


def test_all_replicas_report_overdue_renewal_and_its_cause(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"], renew=60).up()
    cluster.kill("c")
    cluster.run(200)
    for name in "ab":
        reported = cluster.live[name].status()
        assert reported.overdue_since - reported.dealt_at <= 60
        assert "are offline: c" in reported.waiting_for


def test_resharing_needs_enough_old_shares_and_fingerprints_at_every_dealer(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c", "d", "e"]).up()
    cluster.live["b"].peer_list.identities["d"] = b""
    cluster.live["a"].renew()
    cluster.run(1)
    assert ("b declined to take part: \"d cannot receive a share without a fingerprint in b's peer list") in str(
        cluster.live["a"].waiting_for
    )
    cluster.write_list("abc", "abc")
    cluster.kill("d")
    cluster.kill("e")
    assert "4 share holders are needed, but only 3 are connected" in str(cluster.live["a"].deal_to_list())


def test_removed_member_deletes_its_share(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c", "d"]).up()
    cluster.write_list("abc", "abc")
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None)
    assert cluster.live["a"].holders_outside("abc") == ["d"]
    cluster.guards = ("a", "b", "c")
    cluster.run(0.2)
    assert cluster.live["a"].holders_outside("abc") == []
    assert cluster.live["d"].current is None


def test_share_lost_during_renewal_is_replaced(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"])
    cluster.guards = ("a", "b", "c")
    cluster.up()
    cluster.live["a"].renew()
    cluster.run(1)
    cluster.kill("a")
    for path in cluster.homes["a"].chain_dir(cluster.chain).glob("share-*"):
        path.unlink()
    for name in "bc":
        cluster.live[name].doubt(cluster.live[name].current.number)  # `a` was asked to sign but is down
    cluster.start("a")
    cluster.until(cluster.settled, 20)


@pytest.mark.parametrize("messages", range(5, 65, 10))
def test_only_restarted_dealer_is_blamed_and_session_is_retried(tmp_path, messages):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"]).up()
    cluster.live["a"].renew()
    left = itertools.count(messages, -1)

    def restart():
        if next(left) == 0:
            cluster.kill("c")
            cluster.start("c")

    cluster.run(1, restart)
    assert not [why for sharing in cluster.live.values() if (why := str(sharing.waiting_for)).startswith(("a:", "b:"))]
    cluster.until(cluster.settled)


@pytest.mark.parametrize("carried", [SharingCluster, Operators])
@pytest.mark.parametrize("seed", [1, 112])
def test_interrupted_sessions_converge_on_one_epoch_of_same_key(tmp_path, seed, carried):
    members = ["a", "b", "c", "d", "e"][: 3 + 2 * (seed % 2)]
    cluster = carried(tmp_path, members, renew=20, seed=seed)
    cluster.start()
    known = set()

    def cut():
        if cluster.random.random() > 0.02:
            return
        one, other = cluster.random.sample(members, 2)
        if cluster.random.random() < 0.5:
            cluster.kill(one)
        else:
            cluster.part(one, other)
        known.update(sharing.key for sharing in cluster.live.values() if sharing.key)
        assert known <= cluster.recoverable()

    for _ in range(12):
        cluster.run(cluster.random.random() * 20, cut)
        cluster.heal()
    cluster.until(cluster.settled, 700)
    (key,) = cluster.recoverable()
    assert known <= {key}


def test_renewal_waits_for_replica_with_full_disk(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"], renew=20).up()
    folder = cluster.homes["c"].chain_dir(cluster.chain)
    folder.rename(tmp_path / "away")
    folder.touch()
    cluster.run(100)
    assert "c declined to take part" in str(cluster.live["a"].waiting_for)
    assert len(cluster.live["a"]._store.epochs) == 1
    folder.unlink()
    (tmp_path / "away").rename(folder)
    cluster.until(cluster.settled, 400)


def test_undeletable_old_share_does_not_block_renewal(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"]).up()
    (cluster.homes["a"].chain_dir(cluster.chain) / "share-0").mkdir()
    cluster.live["a"].renew()
    cluster.run(10)
    assert cluster.settled()
    assert cluster.live["a"].current.number == 2


@pytest.mark.parametrize("seed", range(10))
def test_colliding_sessions_leave_no_replica_waiting(tmp_path, seed):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"], seed=seed).up()

    for name in "ab":
        cluster.live[name].renew()
    cluster.run(1)

    assert [name for name, sharing in cluster.live.items() if sharing.under_way] == []


@pytest.mark.parametrize("seed", range(10))
def test_renewal_that_is_requested_during_a_session_gets_a_session_of_its_own(tmp_path, seed):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"], seed=seed).up()
    sharing = cluster.live["a"]
    sharing.renew()
    accepted_at = []

    def request_again():
        with suppress(TryAgainError):
            if not accepted_at:
                sharing.renew()
                accepted_at.append(sharing.current.number)

    cluster.run(1, request_again)

    assert accepted_at == [2]
    assert [replica.current.number for replica in cluster.live.values()] == [3, 3, 3]


def test_slow_response_after_renewal_does_not_revert_status_to_old_epoch(tmp_path):
    cluster = SharingCluster(tmp_path, ["a", "b", "c"]).up()
    sharing = cluster.live["a"]
    old = sharing.current.number
    sharing.renew()
    cluster.until(lambda: sharing.current.number > old)
    new = sharing.current.number

    sharing.doubt(new)

    assert (sharing.for_signing.number, sharing.status().epoch) == (old, new)
