"""Tests for unverified guards without RPC, and for conflicting signer detection."""

import pytest

from cmkms.common.reports import RejectedBecause
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.observation import ChainObservation
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.key.on_chain_signatures import CONFIRMING_SECONDS
from cmkms.signing.pending_votes import PendingRequest, hrs_and_sign_bytes
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import begin, copy_state
from tests.sim.cluster.shorthands import are_signed, restart, signed_up_to
from tests.support.votes import BLOCK_B, CHAIN, KEY, NIL, precommit, prevote

SIZES = pytest.mark.parametrize("size", [1, 3])


def do(cluster, what, **more):
    return operate(cluster.running[0].replica, {"do": what, "chain": CHAIN, **more})


class TestChainAdvanced:
    @SIZES
    @pytest.mark.parametrize("power", [True, False])
    def test_one_height_is_skipped(self, tmp_path, size, power):
        cluster = signed_up_to(tmp_path, 10, size=size)
        restart(cluster, power=power)
        assert are_signed(cluster, 31, 32, 33, block=NIL) == [False, True, True]

    @SIZES
    def test_request_for_impossible_height_skips_nothing(self, tmp_path, size):
        cluster = signed_up_to(tmp_path, 10, size=size)
        restart(cluster, power=False)
        assert are_signed(cluster, 2**62, 11, 12) == [False, True, True]

    @SIZES
    def test_no_height_is_skipped_while_node_stays_connected(self, tmp_path, size):
        """With `adaptive_sync`, CometBFT 0.39 and later may receive blocks outside of consensus."""
        cluster = signed_up_to(tmp_path, 10, size=size)
        assert all(are_signed(cluster, *range(12, 40, 2)))

    @pytest.mark.parametrize("dies", [0, 1])
    def test_returning_replica_skips_no_height_known_to_its_peers(self, tmp_path, dies):
        cluster = signed_up_to(tmp_path, 10)
        away, third = cluster.others
        cluster.cut_power(away)
        for height in range(11, 31):
            assert cluster.ask(precommit(height)).signed
        cluster.run(0.5)
        cluster.start(away)
        cluster.run(1)
        cluster.kill((cluster.leader, third)[dies])
        cluster.run(1)
        assert are_signed(cluster, 31) == [True]

    def test_follower_relays_refusal_of_past_height(self, tmp_path):
        """Otherwise a relay waits 3 s for a second refusal, and its node falls further behind."""
        cluster = signed_up_to(tmp_path, 10)
        restart(cluster)
        for process in cluster.running:
            process.open_key.observe_relay("relay", ChainObservation(CHAIN, 11, newest=15))
        answers = []
        follower = cluster.process(cluster.others[0])
        follower.run(lambda: follower.open_key.signer.submit(PendingRequest(prevote(11), answers.append, lambda: None)))
        cluster.run(0.3)
        assert [answer.because for answer in answers] == [RejectedBecause.BLOCKED]


class TestChainHalted:
    @SIZES
    @pytest.mark.parametrize("seconds", [0, 600])
    def test_pending_vote_is_signed_after_restart(self, tmp_path, size, seconds):
        """The chain cannot advance without this key, as with a single validator or two of equal power."""
        cluster = signed_up_to(tmp_path, 10, size=size)
        cluster.cut_power(*cluster.hosts)
        cluster.run(seconds)
        cluster.start()
        cluster.run(3)
        assert are_signed(cluster, 11, 12) == [True, True]

    @SIZES
    def test_operator_can_confirm_height_after_gap(self, tmp_path, size):
        cluster = signed_up_to(tmp_path, 10, size=size)
        restart(cluster)
        assert "height 31 is skipped" in cluster.ask(prevote(31)).answer.description
        cluster.run(0.5)
        assert do(cluster, "known")["skipped"] == 31
        for wrong in (9, 2**40, None, "31"):
            assert not do(cluster, "open", height=wrong)["ok"]
        assert do(cluster, "open", height=31)["ok"]
        cluster.run(0.5)
        assert are_signed(cluster, 31, 32) == [True, True]
        assert not do(cluster, "open", height=31)["ok"]

    def test_new_key_skips_no_height(self, tmp_path):
        cluster = Cluster(tmp_path).up()
        cluster.chain.jumps = True
        assert are_signed(cluster, 5000, 5001) == [True, True]


class TestOldStateFile:
    @pytest.fixture
    def cluster(self, tmp_path):
        cluster = Cluster(tmp_path)
        for host in cluster.hosts.values():
            host.never_signed = False
        copy_state(cluster.hosts["node-0"], 200)
        cluster.start()
        cluster.run(1)
        assert begin(cluster, "node-0")["ok"]
        cluster.run(1)
        cluster.chain.jumps = True
        return cluster

    @pytest.mark.parametrize("power", [None, False, True])
    @pytest.mark.parametrize("asked", [201, 202, 300])
    def test_only_the_next_height_is_signed_at_once_and_only_until_a_restart(self, cluster, asked, power):
        if power is not None:
            restart(cluster, power=power)
        assert are_signed(cluster, asked, asked + 1) == [(asked, power) == (201, None), True]


class TestHighThreshold:
    @pytest.fixture
    def cluster(self, tmp_path):
        cluster = Cluster(tmp_path, threshold=3).up()
        assert cluster.ask(precommit(10)).signed
        cluster.run(1)
        cluster.chain.jumps = True
        return cluster

    def confirm(self, cluster, index, what, **more):
        """Send a request to one replica and return True if a second replica must confirm it."""
        reply = operate(cluster.running[index].replica, {"do": what, "chain": CHAIN, **more})
        cluster.run(1)
        return reply["needs_second_replica"]

    def test_signing_skipped_height_needs_two_confirmations(self, cluster):
        restart(cluster)
        assert are_signed(cluster, 31) == [False]
        assert self.confirm(cluster, 0, "open", height=31)
        assert are_signed(cluster, 31) == [False]
        assert not self.confirm(cluster, 1, "open", height=31)
        assert are_signed(cluster, 31) == [True]


class TestConflictingSigner:
    """The chain includes another signer's precommit, whose timestamp differs from ours."""

    def in_block(self, cluster, height):
        sign_bytes = hrs_and_sign_bytes(precommit(height, seconds=7))[1]
        process = cluster.running[0]
        process.run(lambda: process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes)))

    def test_one_foreign_signature_delays_votes_and_two_stop_signing(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=1)
        cluster.hosts["node-0"].besieged = True
        self.in_block(cluster, 10)
        key = cluster.running[0].open_key
        assert key.on_chain.signed_elsewhere == 10
        asked = cluster.sentries[0].ask(precommit(11))
        cluster.run(CONFIRMING_SECONDS - 1)
        assert asked.answer is None
        cluster.run(3)
        assert asked.signed
        self.in_block(cluster, 11)
        cluster.run(0.5)
        assert are_signed(cluster, 12, 13) == [False, False]
        assert do(cluster, "come back")["ok"]
        cluster.run(30)
        assert are_signed(cluster, 14, 15) == [False, True]

    def test_restored_guard_recognizes_its_own_votes_on_chain(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=1)
        image = cluster.image("node-0")
        assert all(cluster.ask(precommit(height)).signed for height in (11, 12))
        cluster.cut_power("node-0")
        cluster.roll_back("node-0", image)
        cluster.hosts["node-0"].home.last_issued_file(CHAIN).unlink(missing_ok=True)
        cluster.start()
        cluster.run(1)
        for height in (11, 12):
            sign_bytes = hrs_and_sign_bytes(precommit(height))[1]
            cluster.running[0].open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes))
            cluster.run(2)
        assert not cluster.running[0].open_key.on_chain.signed_elsewhere
        assert not cluster.ask(precommit(12, block=BLOCK_B)).signed


class TestFrequentPolls:
    """While votes are being missed, the nodes are polled at every block."""

    def observe(self, process, height):
        sign_bytes = hrs_and_sign_bytes(precommit(height))[1]
        process.run(lambda: process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes)))

    def test_conflicting_signer_is_detected_when_each_block_supersedes_the_last(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=1)
        cluster.hosts["node-0"].besieged = True
        for height in range(11, 19):
            self.observe(cluster.running[0], height)
            cluster.run(0.4)
        assert cluster.running[0].open_key.on_chain.signed_elsewhere

    def test_last_replica_to_see_the_conflict_stops_too(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=3)
        slowest, *others = cluster.running
        for process in cluster.running:
            process.host.besieged = True
        for process in others:
            process.open_key.custody.transfer(Holder.TAKEN)
        for height in (11, 12):
            self.observe(slowest, height)
            cluster.run(2.5)
        assert slowest.open_key.custody.own.holder is Holder.TAKEN

    def test_partitioned_replica_does_not_mistake_peers_for_conflicting_signer(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=3)
        cut_off = cluster.process(cluster.others[0])
        cluster.isolate(cluster.others[0])
        self.observe(cut_off, 11)
        cluster.run(2.5)
        assert not cut_off.open_key.on_chain.signed_elsewhere

    def hear_only_late_reports(self, cluster, seconds):
        """Return a follower that has lost the leader, and gets the other follower's messages steadily but late."""
        observer, peer = cluster.others
        cluster.sentries[0].connect(cluster.leader)
        cluster.links.block(cluster.links.ways(observer, cluster.leader))
        for tenths in range(round(10 * seconds) + 1):  # A sudden delay would end the connection.
            cluster.links.slow[peer, observer] = (tenths / 10, tenths / 10)
            cluster.run(0.4)
        return cluster.process(observer)

    def test_report_that_predates_the_vote_is_not_mistaken_for_a_denial(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=3)
        observer = self.hear_only_late_reports(cluster, 3.0)
        assert cluster.ask(prevote(11)).signed
        answer = cluster.ask(precommit(11)).answer
        observer.run(lambda: observer.open_key.observe_precommit(answer.sign_bytes, answer.signature))
        cluster.run(8)
        assert observer.replica.others.names
        assert not observer.open_key.on_chain.signed_elsewhere

    def test_late_denial_still_reveals_a_conflicting_signer(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=3)
        observer = self.hear_only_late_reports(cluster, 3.0)
        observer.host.besieged = True
        self.observe(observer, 11)
        cluster.run(8)
        assert observer.open_key.on_chain.signed_elsewhere == 11


def test_commit_is_skipped_only_if_a_peer_found_the_clusters_own_precommit_in_it(tmp_path):
    cluster = signed_up_to(tmp_path, 10, size=3)
    cluster.run(1)
    reader, peer = cluster.running[:2]
    for height, vote in ((10, precommit(10, block=BLOCK_B)), (11, precommit(11)), (11, precommit(10))):
        peer.open_key.observe_included(height, hrs_and_sign_bytes(vote)[1])
    assert peer.open_key.rpc.skipped == []
    reader.run(
        lambda: reader.open_key.on_chain.share_included("node", {10: reader.open_key.signatures.last.sign_bytes})
    )
    cluster.run(1)
    assert peer.open_key.rpc.skipped == [10]


class TestJail:
    JAILED = OnChain(height=20, window=100, is_outside=True, is_jailed=True, block_time="2026-01-02T00:00:00Z")

    @pytest.mark.parametrize(
        ("then", "is_jailed"),
        [
            pytest.param(OnChain(trouble="no answer"), True, id="node fails"),
            pytest.param(OnChain(height=25, is_outside=True, incomplete="HTTP 403"), True, id="query fails"),
            pytest.param(OnChain(height=25, window=100, is_outside=True), False, id="unjailed"),
            pytest.param(OnChain(height=3, is_outside=True, block_time="2026-01-03T00:00:00Z"), False, id="reset"),
            pytest.param(OnChain(height=3, is_outside=True, block_time="2026-01-01T00:00:00Z"), True, id="lagging"),
        ],
    )
    def test_jailed_status_persists_until_node_reports_otherwise(self, tmp_path, then, is_jailed):
        on_chain = signed_up_to(tmp_path, 10, size=1).running[0].open_key.on_chain
        on_chain.observe_node("node", self.JAILED, ())
        on_chain.observe_node("node", then, ())
        assert on_chain.newest_report.is_jailed is is_jailed

    def test_later_vote_clears_jailed_status_that_no_node_confirms(self, tmp_path):
        on_chain = signed_up_to(tmp_path, 22, size=1).running[0].open_key.on_chain
        on_chain.observe_node("node", self.JAILED, ())
        on_chain.observe_node("node", OnChain(trouble="no answer"), ())
        assert not on_chain.newest_report.is_jailed
