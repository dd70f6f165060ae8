"""Tests for threshold signing through failures and share renewals. The judge checks every signature share."""

import pytest

from cmkms.privval.messages import SignRawBytesRequest, raw_sign_bytes
from cmkms.signing.shares.holdings import StoredEpoch
from cmkms.signing.shares.messages import EpochsAnnouncement
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import CHAIN, is_signature, precommit, prevote


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path, threshold=2).up()


def test_unresponsive_cosigner_is_replaced(cluster):
    assert cluster.ask(precommit(1)).signed
    for name in sorted(set(cluster.hosts) - {cluster.leader}):
        cluster.stop(name)
        assert cluster.ask(precommit(2, int(name[-1])), within=0.2).signed
        cluster.resume(name)


def test_distant_cosigners_are_rarely_asked_twice(cluster):
    cluster.links.slow = {way: (0.04, 0.04) for pair in cluster.links.all_pairs() for way in cluster.links.ways(*pair)}
    cluster.run(2.0)
    before = len(cluster.judge._nonces)
    for height in range(1, 21):
        assert cluster.ask(prevote(height)).signed
    assert len(cluster.judge._nonces) - before < 50


def test_any_replica_can_get_raw_bytes_cosigned(cluster):
    request = SignRawBytesRequest(CHAIN, bytes(35_000), "compactBlock")
    signatures = []
    for number, process in enumerate(cluster.running, 1):
        process.open_key.transport.raw_bytes.sign(request, signatures.append)
        assert cluster.run(1.0, until=lambda wanted=number: len(signatures) == wanted)
    assert all(is_signature(raw_sign_bytes(request), signature) for signature in signatures)


def test_replica_without_share_does_not_become_leader(tmp_path):
    cluster = Cluster(tmp_path, threshold=2)
    for path in cluster.hosts["node-0"].home.chain_dir(CHAIN).glob("share-*"):
        path.unlink()
    cluster.up()
    assert cluster.leader != "node-0"
    assert cluster.ask(prevote(1), within=0.5).signed


def test_lost_share_is_replaced_when_threshold_exceeds_majority(tmp_path):
    cluster = Cluster(tmp_path, 5, threshold=4)
    for path in cluster.hosts["node-0"].home.chain_dir(CHAIN).glob("share-*"):
        path.unlink()
    cluster.up()
    assert cluster.run(10.0, until=lambda: cluster.process("node-0").open_key.sharing.current is not None)


def test_false_share_reports_from_one_replica_do_not_prevent_signing(cluster):
    first = cluster.leader
    liar = cluster.process(cluster.others[0]).open_key.sharing
    old = liar.current
    send = liar._send

    def lie(member, message):
        """Tell the leader that only the old share is stored, and tell the other replica the truth."""
        if isinstance(message, EpochsAnnouncement) and member == first:
            message = EpochsAnnouncement(message.key, (StoredEpoch(old.id, old.number, staged=False),))
        send(member, message)

    liar._send = lie
    liar.get = lambda _number: None
    cluster.run(12.0)
    assert cluster.leader == first
    assert cluster.ask(prevote(1), within=1.0).signed


def test_raw_bytes_allowed_by_only_one_replica_time_out_without_blocking_votes(cluster):
    key = next(process.open_key for process in cluster.running if process.holds)
    key.transport.raw_bytes.ids = {"only here"}
    key.transport.raw_bytes.sign(SignRawBytesRequest(CHAIN, b"content", "only here"), pytest.fail)
    assert key.transport._shared_key._sessions
    for height in range(1, 4):
        assert cluster.ask(prevote(height), within=0.2).signed
    assert cluster.run(6.0, until=lambda: not key.transport._shared_key._sessions)
