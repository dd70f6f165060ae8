"""Exports, takeovers and reclaims reach every replica in order, whichever of them a replica has missed."""

import re
from contextlib import closing
from functools import partial

import pytest
from msgspec.structs import replace

from cmkms.core.errors import OperatorError, TryAgainError
from cmkms.core.guard.custody import MAX_COUNTER, MAX_COUNTER_LEAD, Custody, Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.guard.status import with_custody
from cmkms.core.votes.hrs import end_of
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems.guards import GuardExported, GuardTaken, KeyExported, KeyTaken
from cmkms.replica.control.requests import ExportKey, GetExportStatus, GetKeyHistory, ReclaimKey
from cmkms.replica.home.guard_opening import open_guard
from cmkms.replica.home.offline_host import OFFLINE
from cmkms.replica.key.on_chain_signatures import CONFIRMING_SECONDS
from cmkms.replica.key.queries import waiting_for
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.control import handle
from tests.sim.cluster.machines import Machines
from tests.sim.cluster.operators import change, give_up_guard, home_alone, lower, plan, renew_guard
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.sim.cluster.shorthands import are_signed, restart, signed_up_to, stop_node
from tests.support.votes import CHAIN, KEY, precommit, prevote

FIRST = "node-0"
SECOND = "node-1"
THIRD = "node-2"
LAYOUTS = pytest.mark.parametrize(
    ("size", "threshold"), [(3, 0), (5, 0), (3, 2), (5, 3)], ids=["three", "five", "2 of 3", "3 of 5"]
)


@pytest.fixture
def cluster(tmp_path):
    return signed_up_to(tmp_path, 10)


def send(cluster, name, request):
    return handle(cluster.process(name).replica, request)


def export(cluster, name=FIRST):
    """Stop the node, run `cmkms state export --above`, and return True if it completes."""
    stop_node(cluster)
    send(cluster, name, ExportKey(chain=CHAIN, despite_doubt=True))
    cluster.run(1)
    return send(cluster, name, GetExportStatus(chain=CHAIN)).has_stopped


def transfer_offline(cluster, name, *holders):
    """Stop a replica and record transfers that no peer sees, as the commands of an earlier release could."""
    cluster.kill(name)
    host = cluster.hosts[name]
    with home_alone(host) as files:
        guard = open_guard(replace(files, members=host.names), Disk(), OFFLINE, lambda _note: None)
        with closing(guard):
            for holder in holders:
                guard.transfer_custody(holder)


def reclaim(cluster, name=FIRST):
    reply = send(cluster, name, ReclaimKey(chain=CHAIN))
    cluster.run(1)
    return reply


def start(cluster, *names):
    cluster.start(*names)
    cluster.run(3)


def custodies(cluster, key_id=CHAIN):
    return {process.replica.keys[key_id].guard.record.custody for process in cluster.running}


def signs_after_node_restart(cluster, height):
    """Return True if the cluster signs again, allowing for one skipped height."""
    stop_node(cluster)
    return are_signed(cluster, height, height + 1)[1]


class TestExport:
    def test_export_is_postponed_while_a_node_is_connected(self, cluster):
        assert send(cluster, FIRST, ExportKey(chain=CHAIN)).obstacle
        assert custodies(cluster) == {Custody(0)}

    def test_nothing_is_signed_after_export(self, cluster):
        assert export(cluster)
        assert are_signed(cluster, 11, 12, 50, 51) == [False] * 4
        restart(cluster)
        assert are_signed(cluster, 52, 53) == [False] * 2
        assert waiting_for(cluster.running[0].open_key) == KeyExported()
        assert re.search("was exported .* run .cmkms cluster activate", cluster.ask(prevote(54)).answer.description)

    def test_each_export_and_reclaim_raises_the_counter_once(self, cluster):
        for counter in (1, 3):
            export(cluster)
            assert custodies(cluster) == {Custody(counter, Holder.EXPORTED)}
            reclaim(cluster, SECOND)
            assert custodies(cluster) == {Custody(counter + 1)}

    def test_first_height_after_reclaim_is_skipped(self, cluster):
        export(cluster)
        reclaim(cluster)
        assert not send(cluster, FIRST, GetKeyHistory(chain=CHAIN)).is_exported
        assert all(process.open_key.guard.record.is_unproven for process in cluster.running)
        assert are_signed(cluster, 11, 12) == [False, True]
        assert not any(process.open_key.guard.record.is_unproven for process in cluster.running)

    def test_reclaim_on_replica_that_has_not_followed_the_export(self, cluster):
        stop_node(cluster)
        last = cluster.running[-1]
        send(cluster, FIRST, ExportKey(chain=CHAIN))
        assert cluster.run(1, until=lambda: last.open_key.custody.stopped_count)
        assert last.open_key.custody.own.is_ours

        reclaim(cluster, last.host.name)

        assert custodies(cluster) == {Custody(2)}
        assert are_signed(cluster, 11, 12) == [False, True]

    def test_reclaim_on_isolated_replica_is_refused(self, cluster):
        export(cluster)
        cluster.isolate(THIRD)
        cluster.run(3)
        with pytest.raises(TryAgainError, match="only 1 of 3"):
            reclaim(cluster, THIRD)
        assert custodies(cluster) == {Custody(1, Holder.EXPORTED)}

    @pytest.mark.parametrize("is_served", [False, True])
    def test_reclaim_makes_guards_unproven_at_once_although_they_never_saw_the_export(self, cluster, is_served):
        transfer_offline(cluster, THIRD, Holder.EXPORTED)
        if not is_served:
            stop_node(cluster)
        cluster.start(THIRD)
        assert cluster.run(3, until=lambda: len(cluster.process(THIRD).open_key.guards.peers) == 2)
        send(cluster, THIRD, ReclaimKey(chain=CHAIN))
        cluster.run(0.03)
        assert [process.open_key.guard.record.is_unproven for process in cluster.running] == [True] * 3

    def test_guard_that_is_not_ours_does_not_count_as_available(self, cluster):
        cluster.sentries[0].connect(FIRST)
        transfer_offline(cluster, THIRD, Holder.EXPORTED)
        start(cluster, THIRD)
        assert are_signed(cluster, 11) == [True]
        for process in cluster.running:
            assert [part.guard for part in process.open_key.availability.participants] == [None, None, GuardExported()]
            health = process.chain_status()
            assert (health.can_sign, health.spare) == (True, 0)


@LAYOUTS
class TestOfflineReplica:
    @pytest.fixture
    def cluster(self, tmp_path, size, threshold):
        return signed_up_to(tmp_path, 10, size=size, threshold=threshold)

    @pytest.mark.parametrize("is_served", [False, True])
    def test_missed_reclaim_is_followed(self, cluster, is_served):
        export(cluster)
        cluster.kill(THIRD)
        reclaim(cluster)
        if is_served:
            assert are_signed(cluster, 11, 12) == [False, True]
        start(cluster, THIRD)
        assert custodies(cluster) == {Custody(2)}
        assert signs_after_node_restart(cluster, 13)

    def test_missed_reclaim_is_followed_after_all_replicas_restart(self, cluster):
        export(cluster)
        cluster.kill(THIRD)
        reclaim(cluster)
        restart(cluster)
        cluster.run(3)
        assert custodies(cluster) == {Custody(2)}

    def test_missed_export_is_followed(self, cluster):
        cluster.kill(THIRD)
        assert export(cluster)
        start(cluster, THIRD)
        assert custodies(cluster) == {Custody(1, Holder.EXPORTED)}

    def test_missed_export_and_reclaim_leave_the_key_ours(self, cluster):
        cluster.kill(THIRD)
        export(cluster)
        reclaim(cluster)
        start(cluster, THIRD)
        assert custodies(cluster) == {Custody(2)}
        assert are_signed(cluster, 11, 12) == [False, True]

    @pytest.mark.parametrize("seen", [0, 1, 2])
    def test_last_of_export_reclaim_and_export_wins(self, cluster, seen):
        for number, command in enumerate((export, reclaim, export)):
            if number == seen:
                cluster.kill(THIRD)
            command(cluster)
        start(cluster, THIRD)
        assert custodies(cluster) == {Custody(3, Holder.EXPORTED)}
        assert are_signed(cluster, 11, 12) == [False, False]


@pytest.mark.parametrize(("size", "threshold"), [(3, 0), (5, 0), (3, 2), (5, 4)], ids=str)
class TestOldReclaim:
    """One replica returns with a reclaim that has a higher counter than the cluster's stop, but came before it."""

    @pytest.fixture
    def cluster(self, tmp_path, size, threshold):
        return signed_up_to(tmp_path, 10, size=size, threshold=threshold)

    @staticmethod
    def assert_stop_holds_until_reclaimed(cluster, holder):
        start(cluster, THIRD)
        assert {custody.holder for custody in custodies(cluster)} == {holder}
        assert are_signed(cluster, 11, 12) == [False, False]
        stop_node(cluster)
        if reclaim(cluster, THIRD).needs_second_replica:
            reclaim(cluster, FIRST)
        assert signs_after_node_restart(cluster, 13)

    @pytest.mark.parametrize("rehearsals", [1, 3])
    def test_it_does_not_undo_an_export(self, cluster, rehearsals):
        transfer_offline(cluster, THIRD, *(Holder.EXPORTED, Holder.OURS) * rehearsals)
        assert export(cluster)
        self.assert_stop_holds_until_reclaimed(cluster, Holder.EXPORTED)

    def test_it_does_not_undo_a_takeover(self, cluster):
        transfer_offline(cluster, THIRD, Holder.TAKEN, Holder.OURS)
        stop_node(cluster)
        cluster.process(FIRST).open_key.custody.transfer(Holder.TAKEN)
        cluster.run(2)
        self.assert_stop_holds_until_reclaimed(cluster, Holder.TAKEN)

    def test_it_does_not_count_because_its_stop_was_seen_before_the_export(self, cluster):
        cluster.sentries[0].connect(FIRST)
        transfer_offline(cluster, THIRD, Holder.EXPORTED)
        start(cluster, THIRD)
        transfer_offline(cluster, THIRD, Holder.OURS)
        cluster.run(3)
        assert export(cluster)
        self.assert_stop_holds_until_reclaimed(cluster, Holder.EXPORTED)

    def test_it_does_not_undo_the_export_of_restored_guards(self, cluster):
        images = {name: cluster.image(name) for name in cluster.others_than(THIRD)}
        export(cluster)
        if reclaim(cluster, THIRD).needs_second_replica:
            reclaim(cluster, FIRST)
        cluster.cut_power(*cluster.hosts)
        for name, image in images.items():
            cluster.roll_back(name, image)
        start(cluster, *images)
        assert export(cluster)
        start(cluster, THIRD)
        assert not any(cluster.process(name).open_key.custody.own.is_ours for name in images)
        assert are_signed(cluster, 11, 12) == [False, False]


class TestUnwitnessedReclaim:
    def test_two_old_reclaims_do_not_undo_the_export_of_the_other_three(self, tmp_path):
        cluster = signed_up_to(tmp_path, 10, size=5)
        for name in ("node-3", "node-4"):
            transfer_offline(cluster, name, Holder.EXPORTED, Holder.OURS)
        assert export(cluster)
        start(cluster, "node-3", "node-4")
        assert custodies(cluster) == {Custody(2, Holder.EXPORTED)}

    def test_stopped_guard_that_meets_only_the_old_reclaim_stays_stopped(self, cluster):
        transfer_offline(cluster, THIRD, Holder.EXPORTED, Holder.OURS)
        export(cluster)
        cluster.kill(FIRST)
        start(cluster, THIRD)
        assert are_signed(cluster, 11, 12) == [False, False]

    def test_missed_reclaim_without_a_quorum_must_be_repeated_on_the_stopped_replica(self, cluster):
        export(cluster)
        cluster.kill(THIRD)
        reclaim(cluster)
        cluster.kill(SECOND)
        start(cluster, THIRD)
        with pytest.raises(OperatorError, match=f"run this command on {THIRD}"):
            reclaim(cluster)
        reclaim(cluster, THIRD)
        assert signs_after_node_restart(cluster, 11)

    def test_new_guard_neither_joins_nor_helps_an_old_reclaim(self, cluster):
        transfer_offline(cluster, THIRD, Holder.EXPORTED, Holder.OURS)
        export(cluster)
        cluster.kill(FIRST)
        give_up_guard(cluster.hosts[FIRST])
        start(cluster, FIRST, THIRD)
        assert [name for name in (SECOND, THIRD) if plan(cluster, name)["ok"]] == []
        assert are_signed(cluster, 11, 12) == [False, False]

    def test_old_reclaim_undoes_the_export_of_no_rotated_key(self, tmp_path):
        site = RotationCluster(tmp_path)
        cluster = site.cluster
        site.rotate(FIRST)
        cluster.isolate(THIRD)
        for key in cluster.process(THIRD).replica.keys.values():
            key.guard.adopt_custody(Custody(2))
        cluster.run(3)
        assert export(cluster)
        cluster.heal()
        cluster.run(5)
        assert custodies(cluster) == custodies(cluster, NEXT) == {Custody(2, Holder.EXPORTED)}


class TestRestore:
    def restore(self, cluster, image):
        """Restore one guard while the others restart too, so that none of them remembers its later state."""
        cluster.cut_power(*cluster.hosts)
        cluster.roll_back(THIRD, image)
        start(cluster)

    def test_snapshot_taken_while_exported_does_not_export_the_key_again(self, cluster):
        export(cluster)
        image = cluster.image(THIRD)
        reclaim(cluster)
        self.restore(cluster, image)
        assert custodies(cluster) == {Custody(2)}
        assert signs_after_node_restart(cluster, 11)

    def test_snapshot_taken_before_export_does_not_reclaim_the_key(self, cluster):
        export(cluster)
        reclaim(cluster)
        image = cluster.image(THIRD)
        export(cluster)
        self.restore(cluster, image)
        assert custodies(cluster) == {Custody(3, Holder.EXPORTED)}
        assert are_signed(cluster, 11, 12) == [False, False]


class TestMembership:
    @pytest.fixture
    def reclaimed(self, cluster):
        export(cluster)
        reclaim(cluster)
        assert are_signed(cluster, 11, 12) == [False, True]
        return cluster

    def test_replaced_guard_adopts_the_counter_without_costing_a_height(self, reclaimed):
        renew_guard(reclaimed, THIRD)
        change(reclaimed, FIRST)
        assert custodies(reclaimed) == {Custody(2)}
        assert are_signed(reclaimed, 13, 14, 15) == [True, True, True]
        assert not reclaimed.process(THIRD).open_key.guard.record.is_unproven
        export(reclaimed, THIRD)
        assert custodies(reclaimed) == {Custody(3, Holder.EXPORTED)}

    def test_watermark_reset_keeps_the_counter(self, reclaimed):
        lower(reclaimed)
        reclaimed.run(3)
        assert {process.open_key.guard.record.hrs.height for process in reclaimed.running} == {0}
        assert custodies(reclaimed) == {Custody(2)}

    def test_new_members_do_not_follow_replica_that_missed_reclaim_and_change(self, tmp_path, monkeypatch):
        machines = Machines(tmp_path, 1, monkeypatch)
        cluster = machines.cluster
        names = machines.names
        machines.found((FIRST, SECOND, THIRD))
        cluster.chain.jumps = True
        export(cluster)
        cluster.kill(THIRD)
        reclaim(cluster)
        machines.list_at(names, names)
        cluster.kill(FIRST, SECOND)
        start(cluster, *cluster.others_than(THIRD))
        assert machines.change(FIRST, names)["ok"]
        cluster.run(3)
        cluster.kill(FIRST, SECOND)
        start(cluster, THIRD)
        assert {process.open_key.guard.record.roster_id.number for process in cluster.running} == {2}
        # Two of five are no quorum, so the replica that missed the reclaim stays stopped too.
        assert custodies(cluster) == {Custody(1, Holder.EXPORTED), Custody(2)}
        start(cluster, FIRST)
        assert custodies(cluster) == {Custody(2)}


def test_both_keys_of_a_rotation_follow_a_missed_reclaim(tmp_path):
    site = RotationCluster(tmp_path)
    cluster = site.cluster
    export(cluster)
    reclaim(cluster)
    assert site.rotate(FIRST) == (NEXT, None)
    export(cluster)
    assert custodies(cluster, NEXT) == {Custody(1, Holder.EXPORTED)}
    cluster.kill(THIRD)
    reclaim(cluster)
    start(cluster, THIRD)
    assert (custodies(cluster), custodies(cluster, NEXT)) == ({Custody(4)}, {Custody(2)})
    assert site.sign(NEXT, 20, 21)


@pytest.mark.parametrize(("size", "threshold"), [(3, 3), (5, 4)])
class TestHighThreshold:
    @pytest.fixture
    def cluster(self, tmp_path, size, threshold):
        return signed_up_to(tmp_path, 10, size=size, threshold=threshold)

    def test_each_reclaim_needs_two_replicas(self, cluster, size):
        for _ in range(2):
            assert export(cluster)
            assert reclaim(cluster, SECOND).needs_second_replica
            assert cluster.process(FIRST).open_key.custody.stopped_count == size - 1
            assert not reclaim(cluster, THIRD).needs_second_replica
        assert custodies(cluster) == {Custody(4)}
        assert are_signed(cluster, 11, 12) == [False, True]

    def test_second_reclaim_on_the_same_replica_is_refused(self, cluster):
        export(cluster)
        reclaim(cluster, SECOND)
        with pytest.raises(OperatorError, match=f"run this command on {FIRST} or"):
            reclaim(cluster, SECOND)


def misreport(cluster, name, initial):
    """Make a replica report `initial` about its guard from now on."""
    guard = cluster.process(name).open_key.guard
    claim = guard.report
    guard.report = lambda *args, **options: replace(claim(*args, **options), initial=initial)
    cluster.run(2)


MAX_ENCODABLE_COUNTER = 2**64 - 1


def lie(cluster, custody):
    sure = InitialWatermark(WatermarkKind.STATE, end_of(1))
    misreport(cluster, THIRD, with_custody(sure, custody))


def honest(cluster):
    return {cluster.process(name).open_key.custody.own.holder for name in cluster.others_than(THIRD)}


@pytest.mark.parametrize("counter", [1, MAX_COUNTER_LEAD, MAX_COUNTER, MAX_ENCODABLE_COUNTER])
class TestLyingReplica:
    @pytest.mark.parametrize("holder", [Holder.EXPORTED, Holder.TAKEN])
    def test_signing_validator_misses_no_height(self, cluster, counter, holder):
        lie(cluster, Custody(counter, holder))
        assert are_signed(cluster, 11, 12) == [True, True]

    @pytest.mark.parametrize("holder", Holder)
    def test_later_export_and_reclaim_take_effect(self, cluster, counter, holder):
        stop_node(cluster)
        lie(cluster, Custody(counter, holder))
        export(cluster)
        assert honest(cluster) == {Holder.EXPORTED}
        reclaim(cluster)
        assert honest(cluster) == {Holder.OURS}

    def test_key_is_not_reclaimed_if_two_replicas_must_confirm(self, tmp_path, counter):
        cluster = signed_up_to(tmp_path, 10, size=3, threshold=3)
        export(cluster)
        lie(cluster, Custody(counter))
        assert honest(cluster) == {Holder.EXPORTED}


@pytest.mark.parametrize(
    ("first_counter", "expected"),
    [
        # The first lie is plausible, so it costs a height. The later ones cost no more.
        (1, [False, True, True, True]),
        (MAX_COUNTER_LEAD, [False, True, True, True]),
        # A counter that is too far ahead is ignored.
        (MAX_COUNTER, [True, True, True, True]),
        (MAX_ENCODABLE_COUNTER, [True, True, True, True]),
    ],
)
def test_false_reclaims_cost_at_most_one_height_while_the_node_stays_connected(cluster, first_counter, expected):
    signed = []
    for height, counter in enumerate(range(first_counter, first_counter + 4), start=11):
        lie(cluster, Custody(min(counter, MAX_ENCODABLE_COUNTER)))
        signed += are_signed(cluster, height)
    assert signed == expected


@LAYOUTS
def test_silent_replica_does_not_hide_another_signer(tmp_path, size, threshold):
    cluster = signed_up_to(tmp_path, 10, size=size, threshold=threshold)
    cluster.stop(silent := cluster.others[0])
    others = [cluster.process(name) for name in cluster.hosts if name != silent]
    sign_bytes = hrs_and_sign_bytes(precommit(11))[1]
    for process in others:
        process.host.besieged = True
        process.run(partial(process.open_key.observe_precommit, sign_bytes, KEY.sign(sign_bytes)))
    cluster.run(3)
    assert {process.open_key.guard.record.hrs.height for process in others} == {11}
    assert threshold or any(process.open_key.on_chain.signed_elsewhere == 11 for process in others)
    cluster.run(CONFIRMING_SECONDS)
    assert are_signed(cluster, 11) == [False]


@pytest.mark.parametrize("phase", [0.0, 0.05, 0.1, 0.15])
def test_partitioned_replica_does_not_mistake_its_cluster_for_another_signer(tmp_path, phase):
    """It sees the precommit on the chain while its peers are still connected, with reports that predate the vote."""
    cluster = signed_up_to(tmp_path, 10)
    cluster.run(phase)
    cluster.isolate(name := cluster.others[0])
    assert cluster.ask(precommit(11)).signed
    process = cluster.process(name)
    sign_bytes = hrs_and_sign_bytes(precommit(11))[1]
    process.run(partial(process.open_key.observe_precommit, sign_bytes, KEY.sign(sign_bytes)))
    cluster.run(3)
    assert process.open_key.on_chain.signed_elsewhere == 0


class TestTakeover:
    @pytest.fixture
    def cluster(self, cluster):
        """The chain includes two precommits whose timestamps differ from those that the cluster signed."""
        assert cluster.ask(precommit(11)).signed
        cluster.run(1)
        for process in cluster.running:
            process.host.besieged = True
            for height in (10, 11):
                sign_bytes = hrs_and_sign_bytes(precommit(height, seconds=7))[1]
                process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes))
        cluster.run(3)
        stop_node(cluster)
        return cluster

    def test_takeover_is_not_logged_as_an_export(self, cluster):
        events = [event for _, _, event in cluster.lines if "signing has stopped" in event]
        assert events == ["the key was taken by another signer; signing has stopped"] * 3

    def test_takeover_and_its_remedy_survive_a_restart(self, cluster):
        restart(cluster)
        cluster.run(3)
        assert custodies(cluster) == {Custody(1, Holder.TAKEN)}
        key = cluster.process(FIRST).open_key
        assert waiting_for(key) == KeyTaken()
        assert {part.guard for part in key.availability.participants} == {GuardTaken()}
        assert send(cluster, FIRST, GetKeyHistory(chain=CHAIN)).is_taken
        assert "another signer was detected" in plan(cluster, FIRST)["why"]
        assert are_signed(cluster, 12, 13) == [False, False]
        assert re.search("was detected .* run .cmkms cluster activate", cluster.ask(prevote(14)).answer.description)
        reclaim(cluster)
        assert signs_after_node_restart(cluster, 15)

    def test_replica_that_missed_the_reclaim_does_not_stop_the_others(self, cluster):
        cluster.kill(THIRD)
        reclaim(cluster)
        start(cluster, THIRD)
        assert custodies(cluster) == {Custody(2)}
        assert signs_after_node_restart(cluster, 12)


class TestWarningAfterTakeover:
    @staticmethod
    def commit(cluster, *votes):
        """Have one replica read blocks with these precommits, and return the heights that the replicas warn about."""
        reader = cluster.process(THIRD)
        signed = [(data, KEY.sign(data)) for _, data in map(hrs_and_sign_bytes, votes)]
        reader.run(partial(reader.open_key.observe_report, "sentry", OnChain(votes[-1].vote.height), signed))
        cluster.run(2)
        return {process.open_key.on_chain.signed_elsewhere for process in cluster.running}

    @staticmethod
    def sign(cluster, height):
        for process in cluster.running:
            process.host.besieged = True
        assert cluster.ask(precommit(height)).signed
        cluster.run(1)
        return precommit(height)

    @pytest.fixture(params=[0, 2], ids=["whole key", "shares"])
    def reclaimed(self, tmp_path, request):
        cluster = signed_up_to(tmp_path, 8, size=3, threshold=request.param)
        for height in (9, 10, 11):
            self.sign(cluster, height)
        assert self.commit(cluster, precommit(10, seconds=7), precommit(11, seconds=7)) == {11}
        stop_node(cluster)
        reclaim(cluster)
        assert signs_after_node_restart(cluster, 12)
        return cluster

    def test_it_ends_everywhere_only_once_a_later_block_has_our_vote(self, reclaimed):
        assert self.commit(reclaimed, precommit(9)) == {11}
        assert self.commit(reclaimed, self.sign(reclaimed, 14)) == {0}

    def test_lagging_sentry_neither_revives_it_nor_holds_votes(self, reclaimed):
        self.commit(reclaimed, self.sign(reclaimed, 14))
        assert self.commit(reclaimed, precommit(11, seconds=7)) == {0}
        assert not any(process.open_key.on_chain.is_confirming for process in reclaimed.running)

    def test_it_returns_with_the_other_signer_and_signing_stops_again(self, reclaimed):
        *_, newest = (self.sign(reclaimed, height) for height in (14, 15, 16))
        assert self.commit(reclaimed, newest) == {0}
        assert self.commit(reclaimed, precommit(14, seconds=7), newest) == {14}
        assert self.commit(reclaimed, precommit(15, seconds=7)) == {15}
        assert custodies(reclaimed) == {Custody(3, Holder.TAKEN)}

    def test_our_vote_does_not_end_it_without_a_reclaim(self, cluster):
        self.sign(cluster, 11)
        assert self.commit(cluster, precommit(11, seconds=7), self.sign(cluster, 12)) == {11}
