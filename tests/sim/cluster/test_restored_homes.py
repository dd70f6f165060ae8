"""Tests for a home restored from a backup that predates a membership change or lacks the activation marker."""

from shutil import copytree, rmtree

import pytest
from msgspec.structs import replace

from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.disk_operations import Disk
from cmkms.replica.home.guard_recovery import plan_replacement
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import change, empty_home, home_alone, renew_guard
from tests.support.guard_homes import ACTIVATED, kind_of, open_offline
from tests.support.votes import CHAIN, prevote


def test_restored_standalone_home_never_signs_alongside_cluster(tmp_path):
    """It must not become its own leader and sign a conflicting vote."""
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(prevote(100)).signed
    change(cluster, "node-0", "node-0")
    host = cluster.hosts["node-0"]
    activated = host.home.activation_marker(CHAIN).parent
    backup = tmp_path / "backup"
    copytree(activated, backup)
    change(cluster, "node-0")
    assert cluster.ask(prevote(101)).signed
    cluster.kill("node-0")
    empty_home(host)
    rmtree(activated)
    copytree(backup, activated)
    with pytest.raises(GuardRefusedError, match=r"run `cmkms cluster renew-guard --home .* node-0` here"):
        open_offline(host.files, Disk())
    with pytest.raises(GuardRefusedError, match="node-1, node-2 may also be signing"):
        plan_replacement(host.files, 101)
    cluster.start("node-0")
    renew_guard(cluster, "node-0")
    change(cluster, "node-1")
    assert cluster.activated


@pytest.mark.parametrize("members", [("node-0",), ("node-0", "node-1")], ids=["alone", "with others"])
def test_guard_without_marker_uses_its_last_membership(tmp_path, members):
    """In particular, a standalone replica's operator must not be told to give up the guard and rejoin others."""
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


def test_guard_restored_after_its_replacement_disables_itself(tmp_path):
    """Otherwise it could rejoin and report itself as healthy while its peers ignore it."""
    cluster = Cluster(tmp_path).up()
    backup = tmp_path / "backup"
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

    assert "was rolled back" in cluster.process("node-0").open_key.guards.report.reason
