"""Tests for hosts whose peer lists are out of date after a membership change."""

import re

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.guard_files import write_joins_note
from cmkms.replica.commands.approved_lists import list_differences, outdated_lists
from tests.sim.cluster.control import operate
from tests.sim.cluster.machines import Machines
from tests.sim.cluster.operators import give_up_guard
from tests.support.votes import CHAIN, prevote

THREE = ("node-0", "node-1", "node-2")
FIVE = (*THREE, "node-3", "node-4")


@pytest.fixture
def machines(tmp_path, monkeypatch):
    return Machines(tmp_path, 1, monkeypatch)


@pytest.fixture
def shrunk(machines):
    """A cluster that shrank from five replicas to three, in which only node-0 has an updated peer list."""
    cluster = machines.cluster
    machines.found(FIVE)
    assert machines.change("node-0", THREE)["ok"]
    cluster.run(3)
    cluster.kill("node-0", "node-3", "node-4")
    machines.list_at(("node-0",), THREE)
    cluster.start("node-0")
    cluster.run(3)
    return machines


def differences(machines, name):
    process = machines.cluster.process(name)
    return list_differences(process.replica, process.open_key)


def check(machines, name, **request):
    return operate(machines.cluster.process(name).replica, {"do": "check approvals", "chain": CHAIN, **request})


def test_initial_members_have_approved_each_other(machines):
    machines.found(THREE)
    assert differences(machines, "node-0") == []


def test_removed_replicas_are_reported_for_each_host_that_still_lists_them(shrunk):
    found = [(one.replica, one.is_local, one.unapproved, one.surplus) for one in differences(shrunk, "node-1")]
    assert found == [("node-1", True, (), FIVE[3:]), ("node-2", False, (), FIVE[3:])]


def test_refusal_gives_complete_command_for_each_host(shrunk):
    remedies = re.findall(r"`cmkms cluster add (.+)` on (.+)", check(shrunk, "node-0")["why"])
    assert [where for _, where in remedies] == ["node-1", "node-2"]
    pins = [(line.partition("=")[0], line.partition("#")[2]) for line in remedies[0][0].split()]
    assert pins == [(name, shrunk.hosts[name].key.public_key.hex()) for name in ("node-0", "node-2")]


def test_member_added_on_another_host_is_not_approved(machines):
    cluster = machines.cluster
    four = FIVE[:4]
    machines.found(THREE)
    cluster.kill("node-0")
    machines.list_at(("node-0", "node-3"), four)
    cluster.start("node-0", "node-3")
    cluster.run(3)
    assert machines.change("node-0", four)["ok"]
    cluster.run(5)
    assert differences(machines, "node-1")[0].unapproved == ("node-3",)
    assert not check(machines, "node-1", changing=[])["ok"]
    assert check(machines, "node-1", changing=["node-3"])["ok"]


def test_renewed_guard_rejoins_although_most_of_its_peer_list_is_gone(shrunk):
    cluster = shrunk.cluster
    host = shrunk.hosts["node-1"]
    roster = cluster.process("node-1").open_key.roster
    cluster.kill("node-1")
    give_up_guard(host)
    write_joins_note(host.files, Disk(), roster)
    cluster.start("node-1")
    cluster.run(3)
    assert shrunk.change("node-1", ("+node-1",)).get("why", "") == ""
    assert cluster.run(10, until=lambda: cluster.process("node-1").open_key.guard.phase is GuardPhase.ARMED)
    cluster.kill("node-0")
    assert cluster.ask(prevote(101), within=30).signed


def test_new_chain_waits_until_peer_lists_agree(shrunk):
    cluster = shrunk.cluster
    assert [found.replica for found in outdated_lists(cluster.process("node-0").replica)] == [*THREE[1:]]
    cluster.kill(*THREE[1:])
    shrunk.list_at(THREE, THREE)
    cluster.start(*THREE[1:])
    cluster.run(3)
    assert outdated_lists(cluster.process("node-0").replica) == []


@pytest.mark.parametrize("closed_seconds", [0, 2], ids=["reopened-by-a-reload", "opened-after-its-peers"])
def test_dead_host_is_replaced_from_a_replica_that_opened_the_key_while_connected(machines, closed_seconds):
    cluster = machines.cluster
    members = ("node-0", "node-1", "node-3")
    machines.found(THREE)
    cluster.kill("node-0", "node-2")
    machines.list_at(("node-0",), members)
    machines.list_at(("node-3",), ("node-0",))
    cluster.start("node-0", "node-3")
    cluster.run(3)
    replica = cluster.process("node-0").replica
    loaded = replica.keys[CHAIN].loaded
    replica.remove_key(CHAIN)
    if closed_seconds:
        cluster.run(closed_seconds)
    replica.add_key(loaded)
    cluster.run(1)
    assert machines.change("node-0", members)["ok"]
    assert cluster.run(30, until=lambda: cluster.process("node-3").open_key.guard.phase is GuardPhase.ARMED)
    assert cluster.ask(prevote(101), within=30).signed
