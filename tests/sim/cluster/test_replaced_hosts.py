"""Check that signing continues while a majority is connected, even if some hosts are new or were offline."""

import pytest

from tests.sim.cluster.machines import Machines
from tests.sim.cluster.operators import renew_guard
from tests.support.votes import CHAIN, prevote

THREE = ("node-0", "node-1", "node-2")


@pytest.fixture
def machines(tmp_path, monkeypatch):
    machines = Machines(tmp_path, 1, monkeypatch)
    machines.found(THREE)
    return machines


@pytest.fixture
def replaced(machines):
    """A cluster in which node-2 is a new host with the old replica ID, whose guard is not a member yet."""
    cluster = machines.cluster
    # Change the membership once, so that there is a change to report to each replica that connects.
    renew_guard(cluster, "node-1")
    assert machines.change("node-0", THREE)["ok"]
    cluster.run(3)
    machines.replace("node-2")
    cluster.kill("node-0", "node-1")
    cluster.start(*THREE)
    assert cluster.run(5, until=lambda: bool(cluster.leader))
    cluster.run(1)
    return machines


def test_new_host_cannot_lead_before_it_is_a_member(replaced):
    cluster = replaced.cluster
    assert cluster.leader != "node-2"
    assert not cluster.process(cluster.leader).replica.leadership.hand_over("node-2")
    assert cluster.ask(prevote(102)).signed
    assert replaced.change("node-0", THREE)["ok"]
    assert cluster.ask(prevote(103)).signed


def test_signing_continues_during_rolling_restart(replaced):
    cluster = replaced.cluster
    for height, name in enumerate(("node-0", "node-1"), 102):
        cluster.leave(name)
        cluster.run(0.5)
        cluster.start(name)
        cluster.run(3)
        assert cluster.ask(prevote(height)).signed


def test_repaired_replica_returns_while_another_fails(machines):
    """node-3 has replaced node-1 in the meantime, and only one replica that knows the last signature is left."""
    cluster = machines.cluster
    present = ("node-0", "node-2", "node-3")
    everybody = (*THREE, "node-3")
    cluster.kill(*THREE)
    machines.list_at(everybody, everybody)
    cluster.start("node-0", "node-1", "node-3")
    cluster.run(3)
    assert cluster.ask(prevote(150)).signed
    assert machines.change("node-0", present)["ok"]
    cluster.run(3)
    cluster.kill("node-0", "node-1", "node-3")
    machines.list_at(present, present)
    cluster.start("node-0", "node-3")
    assert cluster.ask(prevote(200)).signed
    cluster.run(0.5)
    cluster.kill("node-0", machine=True)
    cluster.start("node-2")
    assert cluster.ask(prevote(201)).signed


class TestGuardRenewalRequest:
    """A guard can be replaced only by a command on its own host, and never while it counts toward a quorum."""

    @pytest.fixture
    def asked(self, machines):
        """A function that asks a replica to renew its guard and returns whether it complied."""

        def ask(name):
            process = machines.cluster.process(name)
            replica = process.replica
            given_up = process.supervisor.renewed
            given_up.clear()
            replica.renew_guard(CHAIN)
            return given_up == [CHAIN]

        return ask

    def test_working_guard_is_kept(self, asked):
        assert not asked("node-0")

    def test_disabled_guard_is_replaced_on_local_request(self, machines, asked):
        machines.cluster.disable("node-0")
        assert asked("node-0")


def test_membership_cannot_change_while_key_is_exported(machines):
    """A new member would not know the last signature, and could double-sign."""
    key = machines.cluster.process("node-0").open_key
    pair = ("node-0", "node-1")
    key.export_key()
    machines.cluster.run(1)
    assert "exported to another signer" in machines.change("node-1", pair)["why"]
    key.reclaim_key()
    machines.cluster.run(1)
    assert machines.change("node-1", pair)["ok"]
