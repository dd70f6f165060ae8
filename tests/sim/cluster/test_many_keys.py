"""Check that a procedure on many keys advances with the messages and writes that it needs, and not with the timers."""

import pytest

from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.membership.rules import FIRST_BALLOT
from cmkms.replica.control.requests import Activate, ApproveChange, PlanChange
from cmkms.replica.membership.ballot_limit import MAX_BALLOTS
from cmkms.replica.periodic import PeriodicWork
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import give_up_guard
from tests.support.votes import CHAIN, prevote

CHAINS = (CHAIN, *(f"other-{number}" for number in range(11)))
THREE = ("node-0", "node-1", "node-2")
SECONDS = 0.5
"""Ample time for the messages of any procedure here."""


class Site:
    """A connected cluster whose keys are not active yet, and whose heartbeats can be stopped."""

    def __init__(self, folder, monkeypatch):
        self._has_heartbeats = True
        heartbeat = PeriodicWork.heartbeat
        monkeypatch.setattr(PeriodicWork, "heartbeat", lambda work: self._has_heartbeats and heartbeat(work))
        self.cluster = Cluster(folder)
        for host in self.cluster.hosts.values():
            host.other_chains = CHAINS[1:]
            host.never_signed = False
        self.cluster.start()
        self.cluster.run(2)

    @property
    def keys(self):
        return [key for process in self.cluster.running for key in process.replica.keys.values()]

    def stop_heartbeats(self):
        self._has_heartbeats = False

    def activate(self):
        for chain in CHAINS:
            handle(self.cluster.process("node-0").replica, Activate(chain=chain, initial=NEVER_SIGNED, members=THREE))

    def change(self, driver, members):
        self.cluster.judge.allow_members(members)
        replica = self.cluster.process(driver).replica
        for chain in CHAINS:
            plan = handle(replica, PlanChange(chain=chain, members=list(members)))
            handle(replica, ApproveChange(chain=chain, members=plan.members, generation=plan.generation))

    def can_sign_under(self, number):
        """Return True if every replica knows that all keys can sign under the roster with this number."""
        return all(key.is_active and key.roster.number == number and key.is_able for key in self.keys)


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path, monkeypatch)


@pytest.fixture
def active(site):
    site.activate()
    site.cluster.run(2)
    return site


def test_activation_needs_no_heartbeat(site):
    site.stop_heartbeats()
    site.activate()
    site.cluster.run(SECONDS)
    assert site.can_sign_under(1)


@pytest.mark.parametrize("driver", THREE[:2])
def test_removal_needs_no_heartbeat(active, driver):
    active.cluster.kill("node-2")
    active.cluster.run(1)
    active.stop_heartbeats()
    active.change(driver, THREE[:2])
    active.cluster.run(SECONDS)
    assert active.can_sign_under(2)


@pytest.mark.parametrize("driver", THREE[:2])
def test_admitting_new_guards_needs_no_heartbeat(active, driver):
    cluster = active.cluster
    cluster.kill("node-2")
    for chain in CHAINS:
        give_up_guard(cluster.hosts["node-2"], chain)
    cluster.start("node-2")
    cluster.run(2)
    active.stop_heartbeats()
    active.change(driver, THREE)
    cluster.run(SECONDS)
    assert active.can_sign_under(2)
    assert all(key.roster.has(key.guards.own.member) for key in active.keys)


def test_keys_that_wait_for_longer_than_a_timeout_are_closed_once_and_few_at_a_time(active):
    cluster = active.cluster
    cluster.kill("node-2")
    cluster.run(1)
    cluster.links.slow_down(0.1)
    active.change("node-0", THREE[:2])
    ballots = set()

    def is_done():
        closed = [key for key in active.keys if key.guards.is_closed]
        ballots.update(key.guard.closed.promised for key in closed)
        # A member may still be installing what the leader has finished.
        assert len({key.key_id for key in closed}) <= 2 * MAX_BALLOTS
        return active.can_sign_under(2)

    assert not cluster.run(2, until=is_done)
    assert cluster.run(2, until=is_done)
    assert ballots == {FIRST_BALLOT}
    assert cluster.ask(prevote(1)).signed


def test_leader_that_skips_one_key_loses_its_turn(active):
    cluster = active.cluster
    cluster.kill("node-2")
    cluster.run(1)
    skipped = cluster.process("node-0").open_key.roster_change
    active.change("node-1", THREE[:2])
    skipped.step = lambda: None
    assert cluster.run(5, until=lambda: active.can_sign_under(2))
