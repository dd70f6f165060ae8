"""The request behind `cmkms shares renew` repairs a lost or corrupt key share."""

import pytest

from cmkms.problems.guards import NoShare
from cmkms.replica.control.requests import RenewShares
from cmkms.signing.shares.group import ED25519
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.support.votes import CHAIN, prevote

SESSION_SECONDS = 0.1
"""Long enough for a resharing, but too short for the replicas to replace a lost share by themselves."""


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A 2-of-3 cluster without scheduled renewals."""
    monkeypatch.setattr("tests.sim.cluster.hosts.RENEW_SECONDS", 0)
    return Cluster(tmp_path, threshold=2).up()


def renew(cluster):
    process = cluster.process(cluster.leader)
    process.run(lambda: handle(process.replica, RenewShares(chain=CHAIN)))
    cluster.run(SESSION_SECONDS)


def test_renewal_replaces_a_lost_share(cluster):
    damaged, healthy = cluster.others
    cluster.kill(damaged)
    for path in cluster.hosts[damaged].home.chain_dir(CHAIN).glob("share-*"):
        path.unlink()
    cluster.start(damaged)
    key = cluster.process(cluster.leader).open_key
    assert cluster.run(5, until=lambda: NoShare() in {member.key for member in key.availability.participants})
    cluster.run(SESSION_SECONDS)

    renew(cluster)
    cluster.kill(healthy)
    assert cluster.ask(prevote(1)).signed


def test_renewal_replaces_a_share_that_was_corrupt_in_memory(cluster):
    damaged, healthy = cluster.others
    for host in cluster.hosts.values():
        host.besieged = True
    epoch = cluster.process(damaged).open_key.sharing.current
    object.__setattr__(epoch, "secret_share", ED25519.scalar(1))
    cluster.stop(healthy)
    cluster.sentries[0].ask(prevote(1))
    cluster.run(0.2)
    cluster.resume(healthy)
    cluster.run(1)
    assert "a replica sent an invalid signature share" in {event for _, _, event in cluster.lines}

    # A resharing fails while one of its dealers uses a corrupt share, so the replica has to reload it first.
    cluster.kill(damaged)
    cluster.start(damaged)
    cluster.run(3)
    renew(cluster)
    assert cluster.process(damaged).open_key.sharing.current.number > epoch.number
    cluster.kill(healthy)
    assert cluster.ask(prevote(2)).signed
