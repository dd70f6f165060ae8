"""Tests for how peers treat a replica that lies or whose guard is rolled back, up to the harm it could cause."""

import pytest
from msgspec.structs import replace

from cmkms.cluster.codec import ShareView, encode
from cmkms.cluster.peers.messages import DisableGuard, RaftMessage, SignedSequence
from cmkms.cluster.replicated_state import View
from cmkms.core.guard.status import NO_FILE_ID, GuardPhase
from cmkms.core.membership.signed_statements import GuardProgress, signs
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.state_file import SignState
from cmkms.replica.commands.membership import guard_problems
from cmkms.replica.control.requests import RenewGuard
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import change, renew_guard
from tests.support.votes import CHAIN, KEY, prevote

OTHER_KEY = Ed25519Key(bytes(range(1, 33)))
OTHER_CHAIN = "nobody-signs-for-this-1"


@pytest.fixture
def cluster(tmp_path):
    """Three replicas that have signed one vote, with the node connected to the leader."""
    return ready(Cluster(tmp_path, sentries=2))


def ready(cluster):
    cluster.up()
    cluster.sentries[0].connect(cluster.leader)
    assert cluster.ask(prevote(5)).signed
    cluster.run(0.5)
    return cluster


def report_guard(process, member, claim):
    """Deliver a heartbeat from `member` to `process`, with a false guard status."""
    process.network.handlers.received(member, replace(process.replica.others.get(member).status, guards=(claim,)))


def signed_sequence(host, file_id, sequence):
    """Return a replica's signed statement of its guard's sequence number, as if from an earlier process."""
    signed = signs(host.key.seed)(GuardProgress(file_id, b"earlier", sequence))
    return SignedSequence(CHAIN, signed.body, signed.key, signed.signature)


def accepted_by(process):
    return [sorted(ballot.accepted) for ballot in process.open_key.transport.quorum._votes.values()]


class TestRepliesBeforeRollback:
    def test_peer_guard_replies_from_before_rollback_do_not_count(self, tmp_path):
        cluster = ready(Cluster(tmp_path, size=5))
        leader = cluster.process(cluster.leader)
        back, third, *rest = cluster.others
        cluster.links.block([(name, cluster.leader) for name in (third, *rest)])
        asked = cluster.sentries[0].ask(prevote(6))
        both = sorted((leader.host.name, back))
        assert cluster.run(0.05, until=lambda: accepted_by(leader) == [both])
        claim = leader.replica.others.get(back).guards[CHAIN]
        report_guard(leader, back, replace(claim, sequence=claim.sequence - 1))
        cluster.links.unblock([(third, leader.host.name)])
        cluster.run(0.02)
        assert asked.answer is None
        assert accepted_by(leader) == [sorted((leader.host.name, third))]
        cluster.heal()
        assert cluster.run(5, until=lambda: asked.signed)

    def test_local_guard_replies_from_before_rollback_do_not_count(self, cluster):
        leader = cluster.process(cluster.leader)
        second, third = cluster.others
        cluster.links.block([(second, leader.host.name), (third, leader.host.name)])
        asked = cluster.sentries[0].ask(prevote(6))
        assert cluster.run(0.05, until=lambda: accepted_by(leader) == [[leader.host.name]])
        record = leader.open_key.guard.record
        leader.network.handlers.received(second, DisableGuard(CHAIN, record.file_id, record.sequence + 1))
        assert leader.open_key.guard.phase is GuardPhase.ARMED
        leader.network.handlers.received(second, signed_sequence(leader.host, record.file_id, record.sequence + 1))
        assert leader.open_key.guard.phase is GuardPhase.DISABLED
        assert not any(leader.host.name in names for names in accepted_by(leader))
        cluster.links.unblock([(second, leader.host.name)])
        cluster.run(0.005)
        assert asked.answer is None
        cluster.heal()
        assert cluster.run(10, until=lambda: asked.signed)


class TestRollbackWithoutProof:
    """A guard cannot prove that it lost the writes since its last signed statement, but the leader has seen them."""

    @staticmethod
    def lose_last_votes(cluster):
        name = cluster.others[0]
        image = cluster.image(name)
        assert all(cluster.ask(prevote(height)).signed for height in range(6, 9))
        cluster.kill(name)
        cluster.roll_back(name, image)
        cluster.start(name)
        cluster.run(2)
        assert cluster.process(name).open_key.guard.phase is GuardPhase.ARMED
        return name

    @staticmethod
    def problems(cluster, name):
        process = cluster.process(name)
        return guard_problems(process.replica, process.open_key)

    @staticmethod
    def renews(cluster, name):
        process = cluster.process(name)
        handle(process.replica, RenewGuard(chain=CHAIN, member=name))
        return process.supervisor.renewed == [CHAIN]

    @pytest.mark.parametrize("restarts", [0, 1])
    def test_operator_can_renew_the_guard_as_the_leader_advises(self, cluster, restarts):
        name = self.lose_last_votes(cluster)
        for _ in range(restarts):
            cluster.kill(name)
            cluster.start(name)
            cluster.run(2)
        assert "was rolled back" in self.problems(cluster, cluster.leader)[name]
        assert self.problems(cluster, name) == {name: f"this guard was rolled back, according to {cluster.leader}"}
        assert self.renews(cluster, name)
        renew_guard(cluster, name)
        change(cluster, name)
        assert not any(self.problems(cluster, member) for member in cluster.hosts)
        assert cluster.ask(prevote(9)).signed

    def test_claim_alone_changes_nothing(self, cluster):
        name, liar = cluster.others
        process = cluster.process(name)
        process.network.handlers.received(liar, DisableGuard(CHAIN, process.open_key.guard.record.file_id, 2**40))
        cluster.disable(liar)  # The quorum now depends on the accused guard.
        assert cluster.ask(prevote(6)).signed
        assert name in self.problems(cluster, name)
        cluster.kill(liar)
        assert cluster.ask(prevote(7)).signed
        assert process.supervisor.renewed == []
        assert name not in self.problems(cluster, name)

    @pytest.mark.parametrize("chain_id", [CHAIN, OTHER_CHAIN])
    def test_claim_about_another_guard_permits_no_renewal(self, cluster, chain_id):
        name, peer = cluster.others
        process = cluster.process(name)
        file_id = bytes(16) if chain_id == CHAIN else process.open_key.guard.record.file_id
        process.network.handlers.received(peer, DisableGuard(chain_id, file_id, 2**40))
        assert self.problems(cluster, name) == {}
        assert not self.renews(cluster, name)

    def test_claim_with_placeholder_id_does_not_match_a_missing_guard(self, cluster):
        name, peer = cluster.others
        cluster.kill(name)
        cluster.hosts[name].disk.mark_lost(cluster.hosts[name].files.path)
        cluster.start(name)
        cluster.run(1)
        process = cluster.process(name)
        process.network.handlers.received(peer, DisableGuard(CHAIN, NO_FILE_ID, 2**40))
        assert process.replica.rollback_reporters(process.open_key) == []


class TestReportedSignatures:
    """A signature reported by a peer counts only if it is valid."""

    @staticmethod
    def shown(process):
        """Return the last signature shown in `/status`."""
        return process.chain_status().last_signed

    @pytest.mark.parametrize("what", ["another place", "another key", "other bytes", "no vote", "no chain of ours"])
    def test_invalid_signature_is_not_shown_and_hides_no_valid_one(self, cluster, what):
        liar = cluster.others[0]
        honest = [cluster.process(name) for name in cluster.hosts if name != liar]
        released = honest[0].open_key.signatures.last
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
            known = process.replica.view.last_issued(chain_id)
            process.network.handlers.received(liar, share)
            assert process.replica.view.last_issued(chain_id) == known
        assert [self.shown(process) for process in honest] == before
        assert cluster.ask(prevote(6)).signed
        cluster.run(1)
        seen = [shown.height for process in honest if (shown := self.shown(process)) is not None]
        assert seen == [6, 6]
