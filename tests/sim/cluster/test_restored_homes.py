"""A home was restored from a backup from before the last change of members, or without its marker."""

from shutil import copytree, rmtree

import pytest
from msgspec.structs import replace

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.expected_guard import GuardRefusedError
from cmkms.replica.home.guard_recovery import plan_replacement
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import change, empty_home, home_alone, renew_guard
from tests.support.guard_homes import ACTIVATED, kind_of, open_offline
from tests.support.votes import CHAIN, prevote


def test_a_restored_home_never_signs_alone_beside_the_others(tmp_path):
    """It must not become the leader and sign a conflicting vote."""
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(prevote(100)).signed
    change(cluster, "node-0", "node-0")
    host = cluster.hosts["node-0"]
    activated, backup = host.home.activation_marker(CHAIN).parent, tmp_path / "backup"
    copytree(activated, backup)
    change(cluster, "node-0")
    assert cluster.ask(prevote(101)).signed
    cluster.kill("node-0")
    empty_home(host)
    rmtree(activated)
    copytree(backup, activated)
    with pytest.raises(GuardRefusedError, match=r"run `cmkms cluster renew-guard --home .* node-0` here"):
        open_offline(host.files, Disk())
    with pytest.raises(GuardRefusedError, match="node-1, node-2 may sign"):
        plan_replacement(host.files, 101)
    cluster.start("node-0")
    renew_guard(cluster, "node-0")
    change(cluster, "node-1")
    assert cluster.activated


@pytest.mark.parametrize("members", [("node-0",), ("node-0", "node-1")], ids=["alone", "with others"])
def test_without_its_marker_a_guard_uses_its_last_member_list(tmp_path, members):
    """No command may tell the operator of a single replica to give up its guard for others."""
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(prevote(100)).signed
    change(cluster, "node-0", *members)
    cluster.kill("node-0")
    host = cluster.hosts["node-0"]
    marker = host.home.activation_marker(CHAIN)
    before = marker.read_bytes()
    marker.unlink()
    with home_alone(host) as files:
        opened = open_offline(replace(files, members=members), Disk())
        assert kind_of(opened) == ACTIVATED
        opened.close()
    assert marker.read_bytes() == before
    cluster.start("node-0")
    assert cluster.ask(prevote(101)).signed


def test_a_guard_that_is_restored_after_its_replacement_disables_itself(tmp_path):
    """Otherwise it could rejoin as a member that believes itself healthy, while the others ignore it."""
    cluster, backup = Cluster(tmp_path).up(), tmp_path / "backup"
    home = cluster.hosts["node-0"].home.path
    image = cluster.image("node-0")
    copytree(home, backup)
    assert all(cluster.ask(prevote(height)).signed for height in range(100, 105))
    cluster.run(2)
    renew_guard(cluster, "node-0")
    change(cluster, "node-1")

    cluster.kill("node-0")
    rmtree(home)
    copytree(backup, home)
    cluster.roll_back("node-0", image)
    cluster.start("node-0")
    cluster.run(2)

    assert "went backwards" in cluster.process("node-0").chain.guards.claim.reason
