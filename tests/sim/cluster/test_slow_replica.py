"""One slow replica behind the relay costs at most three seconds' worth of blocks, and leadership does not flap."""

import re
from statistics import mode

import pytest

from cmkms.cluster.peers.messages import SigningTime
from cmkms.replica.peers.speed_comparison import HOLD_DOWN_SECONDS
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import change, renew_guard
from tests.sim.cluster.slowdowns import (
    SEVERITIES,
    cpu,
    disk,
    erratic_store,
    link,
    loss,
    peer_links,
    relayed,
    store,
    worsening_link,
)

BUDGET_SECONDS = 3.0
HARMFUL = [(link, 0.19), (peer_links, 0.19), (disk, 0.33), (store, 0.33)]
"""Slowdowns that keep a leader out of every 0.5 s block, but are too mild to cost it the lease."""


def name_of(value):
    return getattr(value, "__name__", None)


def term(cluster):
    return max(process.replica.leadership.term for process in cluster.running)


def check_budget(folder, slowdown, severity, pace, *, leads, seconds=20, **options):
    cluster, node = relayed(folder, pace, has_stores=slowdown in {store, erratic_store}, **options)
    before = term(cluster)
    slowdown(cluster, cluster.leader if leads else cluster.others[0], severity)
    assert node.missed(seconds) * pace <= (BUDGET_SECONDS if leads else 0)
    assert term(cluster) - before <= (2 if leads else 0)


@pytest.mark.slow
@pytest.mark.parametrize("pace", [0.5, 2.0])
@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("slowdown", "severity"), [(one, value) for one, values in SEVERITIES.items() for value in values], ids=name_of
)
def test_every_severity_is_within_the_budget(tmp_path, slowdown, severity, leads, pace):
    check_budget(tmp_path, slowdown, severity, pace, leads=leads, seconds=45)


@pytest.mark.parametrize(
    ("slowdown", "severity"),
    [*HARMFUL, (worsening_link, 1.0), (store, 0.95), (erratic_store, 0.6), (loss, 0.2), (cpu, 0.3)],
    ids=name_of,
)
def test_slow_leader_is_within_the_budget(tmp_path, slowdown, severity):
    check_budget(tmp_path, slowdown, severity, 0.5, leads=True, seconds=10)


@pytest.mark.parametrize("options", [{"size": 5}, {"threshold": 2}], ids=str)
@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize(("slowdown", "severity"), [(peer_links, 0.19), (disk, 0.33)], ids=name_of)
def test_budget_holds_with_five_replicas_and_with_key_shares(tmp_path, slowdown, severity, leads, options):
    check_budget(tmp_path, slowdown, severity, 0.5, leads=leads, seconds=8, **options)


def test_reconnecting_follower_causes_no_election(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    leader = cluster.leader
    lossy = cluster.others[0]
    before = term(cluster)
    loss(cluster, lossy, 0.25)
    for _ in range(12):
        cluster.links.end(frozenset((leader, lossy)))
        assert not node.missed(2)
    assert term(cluster) == before


def test_budget_holds_after_a_guard_was_replaced(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    renew_guard(cluster, renewed := cluster.others[0])
    change(cluster, cluster.leader)
    node.connect(cluster.process(renewed))
    cluster.run(3)
    peer_links(cluster, cluster.leader, 0.19)
    assert node.missed(8) * 0.5 <= BUDGET_SECONDS


@pytest.mark.parametrize(("slowdown", "severity"), [*HARMFUL, (link, 0.03), (store, 0.95), (cpu, 0.1)], ids=name_of)
def test_leadership_stays_if_all_replicas_slow_down_together(tmp_path, slowdown, severity):
    cluster, node = relayed(tmp_path, 2.0, has_stores=slowdown in {store, erratic_store})
    before = term(cluster)
    for name in cluster.hosts:
        slowdown(cluster, name, severity)
    node.missed(15)
    assert term(cluster) == before


@pytest.mark.parametrize(("seconds", "moves"), [(0.017, False), (0.025, True)])
def test_difference_under_20_ms_moves_nothing(tmp_path, seconds, moves):
    cluster, node = relayed(tmp_path, 0.5)
    disk(cluster, leader := cluster.leader, seconds)
    assert not node.missed(8)
    assert (cluster.leader != leader) == moves


def test_occasional_slow_writes_move_nothing(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    before = term(cluster)
    for _ in range(4):
        disk(cluster, cluster.leader, 0.1)
        node.missed(0.5)
        disk(cluster, cluster.leader, 0.0)
        node.missed(2)
    assert term(cluster) == before


def test_every_replica_reports_both_times(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    disk(cluster, slow := cluster.leader, 0.2)
    node.missed(5)
    for process in cluster.running:
        reason = rf"because {slow} was slow: [2-9]\d\d ms per signature, against \d\.\d+ ms"
        assert re.fullmatch(reason, process.replica.placement.handover)


def test_slowness_that_moves_on_is_escaped_each_time(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    for _ in range(3):
        cluster.links.slow.clear()
        peer_links(cluster, cluster.leader, 0.19)
        assert node.missed(HOLD_DOWN_SECONDS / 2) * 0.5 <= BUDGET_SECONDS


def test_leadership_returns_to_the_node_only_after_the_hold_down(tmp_path):
    cluster, node = relayed(tmp_path, 1.0, has_stores=True)
    store(cluster, first := cluster.leader, 0.3)
    assert cluster.run(5, until=lambda: cluster.leader not in {"", first})
    store(cluster, first, 0.005)
    cluster.run(1)
    cluster.process(first).open_key.consensus_key.durations.extend(
        [0.005] * 20
    )  # As if many probes had been prompt since.
    assert not cluster.run(HOLD_DOWN_SECONDS - 2, until=lambda: cluster.leader == first)
    assert not node.missed(15)
    # A follower wins a hedged request now and then, so one sample does not show which replica the relay prefers.
    preferred = []
    for _ in range(9):
        assert not node.missed(1)
        preferred.append(node.dispatcher.order[0])
    assert cluster.leader == mode(preferred)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", range(1, 4))
def test_slow_replica_that_wins_an_election_gives_way_at_once(tmp_path, seed, size):
    cluster, node = relayed(tmp_path, 0.5, size, has_stores=True, seed=seed)
    store(cluster, slow := cluster.leader, 0.4)
    node.missed(5)
    cluster.kill(cluster.leader)
    cluster.run(0.25)
    assert cluster.leader in cluster.others_than(slow)


def test_operators_choice_yields_to_a_slowdown_but_not_back_to_the_replica_that_was_left(tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    left = cluster.leader
    (chosen, third) = cluster.others
    operate(cluster.process(left).replica, {"do": "hand over", "to": chosen})
    node.missed(2)
    assert cluster.leader == chosen
    peer_links(cluster, chosen, 0.19)
    assert node.missed(5) * 0.5 <= BUDGET_SECONDS
    assert cluster.leader == third


def test_operator_can_choose_the_leader_from_a_slow_replica(tmp_path):
    cluster, node = relayed(tmp_path, 0.5, 5)
    slow, *_, chosen = cluster.others
    peer_links(cluster, slow, 0.1)
    node.missed(3)
    operate(cluster.process(slow).replica, {"do": "hand over", "to": chosen})
    assert node.missed(5) * 0.5 <= BUDGET_SECONDS
    assert cluster.leader == chosen


def rewrite_times(cluster, monkeypatch, sender, rewrite):
    """Replace each time that a replica publishes, or drop it if `rewrite` returns None."""
    send = cluster.links.send

    def rewriting(process, member, message):
        if process.host.name == sender and isinstance(message, SigningTime):
            return (time := rewrite(message)) is None or send(process, member, time)
        return send(process, member, message)

    monkeypatch.setattr(cluster.links, "send", rewriting)


def test_liar_cannot_make_the_leader_give_way_twice_in_one_hold_down(tmp_path, monkeypatch):
    cluster, node = relayed(tmp_path, 1.0)
    liar = cluster.others[0]
    before = term(cluster)
    for name in cluster.hosts:
        disk(cluster, name, 0.05)
    rewrite_times(cluster, monkeypatch, liar, lambda _time: SigningTime(0.0, 0.0, 0.0, 0.0))
    honest = cluster.leader
    assert cluster.run(8, until=lambda: cluster.leader == liar)
    cluster.run(0.1)
    cluster.process(liar).replica.leadership.hand_over(honest)
    assert not node.missed(HOLD_DOWN_SECONDS - 2)
    assert (cluster.leader, term(cluster)) == (honest, before + 2)
