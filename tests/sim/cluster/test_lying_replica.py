"""Tests for how peers treat a replica that lies or whose guard is rolled back, up to the harm it could cause."""

import pytest
from msgspec.structs import replace

from cmkms.cluster.codec import ShareView, encode
from cmkms.cluster.peers.messages import DisableGuard, RaftMessage, SignedSequence
from cmkms.cluster.replicated_state import View
from cmkms.core.guard.status import GuardPhase
from cmkms.core.membership.signed_statements import GuardProgress, signs
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.state_file import SignState
from cmkms.replica.status.chain import ChainStatuses
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import CHAIN, KEY, prevote

OTHER_KEY = Ed25519Key(bytes(range(1, 33)))
OTHER_CHAIN = "nobody-signs-for-this-1"


@pytest.fixture
def cluster(tmp_path):
    """Three replicas that have signed one vote, with the node connected to the leader."""
    return ready(Cluster(tmp_path, sentries=2))


def ready(cluster):
    cluster.up()
    cluster.sentries[0].connect(cluster.holder)
    assert cluster.ask(prevote(5)).signed
    cluster.run(0.5)
    return cluster


def report_guard(process, member, claim):
    """Deliver a heartbeat from `member` to `process`, with a false guard status."""
    process.replica.received(member, replace(process.replica.others.get(member).status, guards=(claim,)))


def signed_sequence(host, nonce, sequence):
    """Return a replica's signed statement of its guard's sequence number, as if from an earlier process."""
    signed = signs(host.key.seed)(GuardProgress(nonce, b"earlier", sequence))
    return SignedSequence(CHAIN, signed.body, signed.key, signed.signature)


def accepted_by(process):
    return [sorted(ballot.accepted) for ballot in process.chain.transport.quorum._votes.values()]


class TestRepliesBeforeRollback:
    def test_peer_guard_replies_from_before_rollback_do_not_count(self, tmp_path):
        cluster = ready(Cluster(tmp_path, size=5))
        holder = cluster.process(cluster.holder)
        back, third, *rest = cluster.others
        cluster.links.block([(name, cluster.holder) for name in (third, *rest)])
        asked = cluster.sentries[0].ask(prevote(6))
        both = sorted((holder.host.name, back))
        assert cluster.run(0.05, until=lambda: accepted_by(holder) == [both])
        claim = holder.replica.others.get(back).guards[CHAIN]
        report_guard(holder, back, replace(claim, sequence=claim.sequence - 1))
        cluster.links.unblock([(third, holder.host.name)])
        cluster.run(0.02)
        assert asked.answer is None
        assert accepted_by(holder) == [sorted((holder.host.name, third))]
        cluster.heal()
        assert cluster.run(5, until=lambda: asked.signed)

    def test_local_guard_replies_from_before_rollback_do_not_count(self, cluster):
        holder = cluster.process(cluster.holder)
        second, third = cluster.others
        cluster.links.block([(second, holder.host.name), (third, holder.host.name)])
        asked = cluster.sentries[0].ask(prevote(6))
        assert cluster.run(0.05, until=lambda: accepted_by(holder) == [[holder.host.name]])
        record = holder.chain.guard.record
        holder.replica.received(second, DisableGuard(CHAIN, record.nonce, record.sequence + 1))
        assert holder.chain.guard.phase is GuardPhase.ARMED
        holder.replica.received(second, signed_sequence(holder.host, record.nonce, record.sequence + 1))
        assert holder.chain.guard.phase is GuardPhase.DISABLED
        assert not any(holder.host.name in names for names in accepted_by(holder))
        cluster.links.unblock([(second, holder.host.name)])
        cluster.run(0.005)
        assert asked.answer is None
        cluster.heal()
        assert cluster.run(10, until=lambda: asked.signed)


class TestReportedSignatures:
    """A signature reported by a peer counts only if it is valid."""

    @staticmethod
    def shown(process):
        """Return the last signature shown in `/status`."""
        return ChainStatuses(process.ports.recent, process.ports.environment).status(process.chain, None).last_signed

    @pytest.mark.parametrize("what", ["another place", "another key", "other bytes", "no vote", "no chain of ours"])
    def test_invalid_signature_is_not_shown_and_hides_no_valid_one(self, cluster, what):
        liar = cluster.others[0]
        honest = [cluster.process(name) for name in cluster.hosts if name != liar]
        released = honest[0].chain.signatures.last
        above = HRS(2**40, 0, Step.PREVOTE)
        above_bytes = vote_sign_bytes(CHAIN, prevote(2**40).vote)
        chain_id, lie = {
            "another place": (CHAIN, replace(released, hrs=above)),
            "another key": (CHAIN, SignState(above, above_bytes, OTHER_KEY.sign(above_bytes))),
            "other bytes": (CHAIN, SignState(above, above_bytes, released.signature)),
            "no vote": (CHAIN, SignState(above, b"\x00\x01", KEY.sign(b"\x00\x01"))),
            "no chain of ours": (OTHER_CHAIN, released),
        }[what]
        share = RaftMessage(encode(ShareView(View({chain_id: lie}).encode())))
        before = [self.shown(process) for process in honest]
        assert None not in before
        for process in honest:
            known = process.replica.view.released(chain_id)
            process.replica.received(liar, share)
            assert process.replica.view.released(chain_id) == known
        assert [self.shown(process) for process in honest] == before
        assert cluster.ask(prevote(6)).signed
        cluster.run(1)
        seen = [shown.height for process in honest if (shown := self.shown(process)) is not None]
        assert seen == [6, 6]
