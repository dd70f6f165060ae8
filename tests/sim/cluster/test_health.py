"""Check that the cluster's reported health and fault tolerance match what happens to the next vote."""

from shutil import copytree

from cmkms.common.reports import SignEvent
from cmkms.core.votes.hrs import HRS, Step
from cmkms.monitoring.health import ELSEWHERE_SECONDS
from cmkms.problems.keys import KeyStoreFails
from cmkms.signing.shares.store import ShareStore, read_key_marker
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin, change, renew_guard
from tests.support.votes import CHAIN, prevote

SOON = 1.0
"""Time for the cluster to settle. An election takes half of it."""


def verdicts(cluster):
    return {process.host.name: process.health() for process in cluster.running}


def lacking(verdict):
    return tuple(f"{part.replica}: {why}" for part in verdict.participants if (why := part.trouble or part.node))


def common_status(cluster):
    """Assert that all replicas agree, and return whether they can sign and how many more may fail."""
    [alike] = {(verdict.can_sign, verdict.spare) for verdict in verdicts(cluster).values()}
    return alike


def lose_share(cluster, name):
    """Restart a replica without its key share."""
    cluster.kill(name)
    home = cluster.hosts[name].home
    store = ShareStore(home, CHAIN, read_key_marker(home, CHAIN))
    for epoch in store.epochs:
        store.wipe(epoch.id)
    cluster.start(name)
    cluster.run(SOON)


def test_four_of_five_threshold_tolerates_one_failure(tmp_path):
    cluster = Cluster(tmp_path, 5, threshold=4).up()
    assert common_status(cluster) == (True, 1)
    cluster.kill(cluster.others[0])
    cluster.run(SOON)
    assert common_status(cluster) == (True, 0)
    cluster.kill(cluster.others[1])
    cluster.run(SOON)
    assert common_status(cluster) == (False, 0)
    cluster.sentries[0].ask(prevote(20))
    assert not cluster.run(SOON, until=lambda: cluster.judge.signed)


def test_partition_between_two_replicas_leaves_no_fault_tolerance(tmp_path):
    """All replicas agree on this: without the third replica, neither of the two could become leader."""
    cluster = Cluster(tmp_path).up()
    one, other = cluster.others
    cluster.links.block(cluster.links.ways(one, other))
    cluster.run(ELSEWHERE_SECONDS)
    assert common_status(cluster) == (True, 0)
    assert cluster.process(one).replica.others.reported(other)[0] == cluster.leader


def test_status_relayed_before_a_direct_connection_is_not_shown_after_it(tmp_path):
    """The outdated report would hide that the replica is offline, and advise replacing its guard."""
    cluster = Cluster(tmp_path)
    cluster.links.block(cluster.links.ways("node-0", "node-2"))
    cluster.start()
    assert cluster.run(5, until=lambda: cluster.process("node-0").replica.others.reported("node-2"))
    cluster.heal()
    assert cluster.run(2, until=lambda: cluster.activated)
    cluster.kill("node-2")
    cluster.run(0.1)
    *_, killed = verdicts(cluster)["node-0"].participants
    assert (killed.is_offline, killed.remedy) == (True, None)


def test_offline_replica_is_distinguished_from_one_that_just_left(tmp_path):
    cluster = Cluster(tmp_path).up()
    gone = cluster.others[0]
    cluster.kill(gone)
    for seconds, left in ((SOON, True), (ELSEWHERE_SECONDS, False)):
        cluster.run(seconds)
        assert {
            part.just_disconnected
            for verdict in verdicts(cluster).values()
            for part in verdict.participants
            if part.replica == gone
        } == {left}


def test_replica_without_share_adds_no_fault_tolerance(tmp_path):
    cluster = Cluster(tmp_path, threshold=2).up()
    leader = cluster.leader
    (one, other) = cluster.others
    lose_share(cluster, one)
    assert common_status(cluster) == (True, 0)
    assert lacking(verdicts(cluster)[leader]) == (
        f"{one}: it has no key share; run `cmkms shares renew` to give it one",
    )
    lose_share(cluster, other)
    assert common_status(cluster) == (False, 0)
    cluster.sentries[0].ask(prevote(20))
    assert not cluster.run(SOON, until=lambda: cluster.judge.signed)


def test_status_shows_starting_height_while_node_is_below_it(tmp_path):
    cluster = Cluster(tmp_path)
    for host in cluster.hosts.values():
        host.never_signed = False
    cluster.start()
    cluster.run(SOON)
    assert begin(cluster, "node-0", above=44)["ok"]
    cluster.run(SOON)
    answer = cluster.ask(prevote(30)).answer
    reported = SignEvent(CHAIN, "prevote", 30, 0, 2, b"", "node", "refused", answer.because.value)
    assert {process.health(refused=reported).verdict.why for process in cluster.running} == {
        "signing starts at height 45, as set by `--above`; the node is at 30"
    }
    assert {verdict.next for verdict in verdicts(cluster).values()} == {HRS(45, 0, Step.PROPOSE)}
    assert not cluster.ask(prevote(45)).signed
    assert cluster.ask(prevote(46)).signed


def test_home_from_before_last_change_is_reported_with_remedy(tmp_path):
    cluster = Cluster(tmp_path).up()
    old = cluster.others[0]
    before = cluster.image(old)
    home = cluster.hosts[old].home.path
    backup = tmp_path / "backup"
    copytree(home, backup)
    renew_guard(cluster, old)
    change(cluster, cluster.leader)
    assert common_status(cluster) == (True, 1)
    # Restart all replicas, so that none remembers the newer guard.
    cluster.kill(*cluster.hosts)
    cluster.roll_back(old, before)
    copytree(backup, home, dirs_exist_ok=True)
    cluster.start()
    cluster.run(5)
    assert common_status(cluster) == (True, 0)
    [[why]] = {lacking(verdict) for verdict in verdicts(cluster).values()}
    assert why.startswith(f"{old}: its home predates the last membership change; ")
    assert f"`cmkms cluster renew-guard {old}`" in why


def test_replicas_with_unreachable_key_store_add_no_fault_tolerance(tmp_path):
    cluster = Cluster(tmp_path).up()
    for name in cluster.others:
        cluster.process(name).open_key.consensus_key.problem = KeyStoreFails("the HSM does not answer")
    cluster.run(1.5)
    assert common_status(cluster) == (True, 0)
    assert cluster.ask(prevote(20), within=SOON).signed
    cluster.kill(cluster.leader)
    cluster.run(2.0)
    assert common_status(cluster) == (False, 0)
