"""Check that a flood from one compromised replica causes bounded work, and cannot keep that replica in the cluster."""

import pytest

from tests.sim.cluster.effects import all_messages
from tests.sim.siege import floods
from tests.sim.siege.floods import HONEST, SIGNED_HEIGHT, Siege
from tests.support.votes import prevote

WHOLE_KEY = 0
SHARES = 2
SLOW_SYNC_SECONDS = 0.02


def attacks(*pairs, slow=()):
    cases = [(pair, ()) for pair in pairs] + [(pair, pytest.mark.slow) for pair in slow]
    params = [
        pytest.param(attack, threshold, id=f"{attack.__name__}-{'shares' if threshold else 'whole'}", marks=marks)
        for (attack, threshold), marks in cases
    ]
    return pytest.mark.parametrize(("attack", "threshold"), params)


def most(work):
    """Return the largest amount of any one kind of work on any one replica."""
    return max(work.values(), default=0)


def test_rejected_plan_costs_no_write(tmp_path, monkeypatch):
    siege = Siege(tmp_path, monkeypatch, threshold=SHARES)
    siege.cluster.run(2)  # The last signature is saved in the background.
    before = siege.work
    refusals = []
    siege.attacker.open_key.sharing.received = lambda member, _data: refusals.append(member)
    for number in range(50):
        siege.send(*floods.outdated_plans(siege, number))
    siege.cluster.run(0.1)
    assert sorted(refusals) == sorted(HONEST * 50)
    assert siege.work == before


def test_repeating_any_message_causes_bounded_work(tmp_path, monkeypatch):
    siege = Siege(tmp_path, monkeypatch, threshold=SHARES)
    examples = floods.one_of_each(siege)
    assert examples.keys() == {*all_messages()}
    for name, message in examples.items():
        before = siege.work
        for _ in range(30):
            siege.cluster.links.send(siege.attacker, HONEST[0], message)
        siege.cluster.run(0.02)
        assert most(siege.work - before) <= 10, name
        assert siege.cluster.run(2, until=lambda: siege.attacker.network.is_connected(HONEST[0]))


@attacks(
    (floods.abandoned_plans, SHARES),
    (floods.recovery_deposits, SHARES),
    (floods.prepared_ballots, WHOLE_KEY),
    (floods.closing_ballots, WHOLE_KEY),
    (floods.new_terms, WHOLE_KEY),
    (floods.leadership_transfers, WHOLE_KEY),
    (floods.vote_extensions, WHOLE_KEY),
    (floods.discarded_keys, WHOLE_KEY),
)
def test_flood_of_valid_requests_causes_bounded_work(tmp_path, monkeypatch, attack, threshold):
    siege = Siege(tmp_path, monkeypatch, threshold=threshold)
    siege.flood(attack, per_second=100)
    siege.cluster.run(0.5)  # An initial burst is allowed.
    before = siege.work
    siege.cluster.run(2)
    assert most(siege.work - before) <= 40


@attacks(
    (floods.outdated_plans, SHARES),
    (floods.plans_from_unknown_shares, SHARES),
    (floods.rising_rounds, WHOLE_KEY),
    slow=[
        (floods.abandoned_plans, SHARES),
        (floods.recovery_deposits, SHARES),
        (floods.prepared_ballots, SHARES),
        (floods.closing_ballots, SHARES),
        (floods.rising_rounds, SHARES),
    ],
)
def test_flooding_replica_is_removed_despite_slow_disks(tmp_path, monkeypatch, attack, threshold):
    siege = Siege(tmp_path, monkeypatch, threshold=threshold, sync_seconds=SLOW_SYNC_SECONDS)
    siege.flood(attack, per_second=100)
    siege.cluster.run(2)
    assert siege.remove_attacker(seconds=10)
    siege.cluster.sentries[0].connect(HONEST[0])
    assert siege.cluster.ask(prevote(SIGNED_HEIGHT + 1)).signed


@pytest.mark.parametrize("threshold", [WHOLE_KEY, pytest.param(SHARES, marks=pytest.mark.slow)])
def test_flood_of_inflated_ballots_does_not_block_removal(tmp_path, monkeypatch, threshold):
    siege = Siege(tmp_path, monkeypatch, threshold=threshold)
    siege.flood(floods.inflated_ballots, per_second=100)
    siege.cluster.run(2.5)
    assert siege.remove_attacker(seconds=10)


def test_backlog_of_one_replica_delays_neither_commands_nor_votes(tmp_path, monkeypatch):
    """Votes cannot be rate limited, so this relies on the peers taking turns."""
    siege = Siege(tmp_path, monkeypatch, threshold=WHOLE_KEY, sync_seconds=SLOW_SYNC_SECONDS)
    cluster = siege.cluster
    before = siege.work
    for number in range(200):
        siege.send(*floods.rising_rounds(siege, number))
    cluster.run(0.01)
    at_command = []
    cluster.process(HONEST[0]).run(lambda: at_command.append(siege.work - before))
    assert cluster.run(10, until=lambda: bool(at_command))
    assert at_command[0][HONEST[0], "syncs"] <= 10
    assert cluster.ask(prevote(SIGNED_HEIGHT + 1)).signed
    assert most(siege.work - before) <= 50


def test_backlog_is_handled_at_the_speed_of_the_disk(tmp_path, monkeypatch):
    """An honest leader of many chains may keep the disk busy all the time."""
    siege = Siege(tmp_path, monkeypatch, threshold=WHOLE_KEY, sync_seconds=SLOW_SYNC_SECONDS)
    before = siege.work
    for number in range(100):
        siege.send(*floods.rising_rounds(siege, number))

    def has_accepted_all():
        return siege.cluster.hosts[HONEST[0]].watermark[0].round == 100

    started_at = siege.cluster.events.now
    assert siege.cluster.run(10, until=has_accepted_all)
    busy_seconds = (siege.work - before)[HONEST[0], "syncs"] * SLOW_SYNC_SECONDS
    assert siege.cluster.events.now - started_at <= busy_seconds + 0.01
