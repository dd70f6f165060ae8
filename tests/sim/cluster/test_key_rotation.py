"""Tests for key rotation on a simulated cluster, from creation to retirement, with crashes and malicious peers."""

from random import Random

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.messages import KeyReport, KeyRequest, KeyTable, NewKey, NodeInfo
from cmkms.common.reports import KeyState, NodeSeen
from cmkms.core.errors import OperatorError
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import encode_key
from cmkms.problems import Verbatim
from cmkms.problems.signing import AtReplica
from cmkms.replica.rotation.validator_keys import MAX_LIVE_KEYS
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.support.votes import CHAIN, KEY, prevote

THIRD = f"{CHAIN}#3"
PLANTED = Ed25519Key(b"p" * 32)


@pytest.fixture
def site(tmp_path):
    return RotationCluster(tmp_path)


@pytest.fixture
def prepared(site):
    assert site.rotate(site.names[0]) == (NEXT, None)
    return site


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 12))])
def test_interrupted_rotation_can_be_finished_on_any_replica(tmp_path, seed):
    site = RotationCluster(tmp_path, seed)
    random = Random(seed)
    for _ in range(3):
        site.rotate(random.choice(site.names), seconds=random.choice([0.1, 0.2, 0.4]))
        site.cluster.kill(victim := random.choice(site.names))
        site.cluster.run(random.uniform(0, 1))
        site.cluster.start(victim)
        site.cluster.run(3)
    assert site.rotate(random.choice(site.names)) == (NEXT, None)
    assert site.cluster.ask(prevote(11)).signed
    site.cluster.kill(killed := random.choice(site.names))
    assert site.sign(NEXT, *range(12, 30)) >= 16
    site.cluster.start(killed)
    site.cluster.run(0.1)
    assert site.sign(NEXT, 39, 40)  # without a sentry, the restarted guard may skip the height after a gap
    site.ledger.validators = {site.address(NEXT)}
    site.ledger.committed[site.address(NEXT)] = 40
    assert site.becomes(CHAIN, KeyState.RETIRED)
    assert all(process.open_key.guard.record.is_exported for process in site.cluster.running)
    assert site.sign(NEXT, 41)


@pytest.mark.parametrize("lacking", ["votes", "block", "departure"])
def test_old_key_keeps_signing_until_guards_and_rpc_both_show_rotation(prepared, lacking):
    new = prepared.address(NEXT)
    if lacking != "votes":
        assert prepared.sign(NEXT, 40)
    prepared.ledger.committed = {} if lacking == "block" else {new: 40}
    prepared.ledger.validators = {new, KEY.address} if lacking == "departure" else {new}
    assert not prepared.cluster.run(5, until=lambda: KeyState.RETIRED in prepared.states(CHAIN))
    assert prepared.cluster.ask(prevote(11)).signed


@pytest.mark.parametrize(("height", "retired"), [(19, False), (20, True)])
def test_all_replicas_retire_the_old_key_at_the_same_height(prepared, height, retired):
    """The chain may halt, or the validator may stop voting, at any height."""
    new = prepared.address(NEXT)
    prepared.ledger.validators = {new}
    assert prepared.sign(NEXT, 12, height) == 2
    prepared.ledger.committed[new] = height
    prepared.cluster.run(5)
    assert prepared.states(CHAIN) == {KeyState.RETIRED if retired else KeyState.SIGNING}


@pytest.mark.parametrize("has_left_set", [True, False])
def test_replica_that_missed_the_successors_blocks_follows_the_others_if_its_rpc_agrees(prepared, has_left_set):
    prepared.cluster.kill(late := prepared.names[2])
    prepared.apply_transaction(NEXT)
    assert prepared.becomes(CHAIN, KeyState.RETIRED)
    for process in prepared.cluster.running:
        process.run(lambda replica=process.replica: replica.remove_key(CHAIN))  # as the daemon's reload does
    prepared.ledger.committed = {PLANTED.address: 60}  # The validator has been down for a while.
    prepared.ledger.validators |= set() if has_left_set else {KEY.address}
    prepared.cluster.start(late)
    assert prepared.becomes(CHAIN, KeyState.RETIRED) == has_left_set


def test_one_member_cannot_retire_the_key_of_a_jailed_validator(prepared):
    assert prepared.sign(NEXT, 40)
    prepared.ledger.validators = set()
    successor = prepared.cluster.running[0].replica.keys[NEXT].pub_key
    report = KeyReport(NEXT, KeyState.SIGNING, successor, is_active=True)
    prepared.cluster.run(2)
    prepared.send(prepared.names[2], KeyTable(CHAIN, (report,), retired_at=10))
    assert not prepared.cluster.run(5, until=lambda: KeyState.RETIRED in prepared.states(CHAIN))


def test_planted_key_of_another_validator_is_discarded(site):
    site.ledger.validators.add(PLANTED.address)
    site.ledger.committed = {PLANTED.address: 9, KEY.address: 9}
    site.send(site.names[2], NewKey(NEXT, key=encode_key(PLANTED)))
    site.cluster.kill(site.names[2])
    assert site.becomes(NEXT, KeyState.DISCARDED)
    for process in site.cluster.running:
        assert process.replica.key_rotation.retirement.standing(process.replica.keys[NEXT]).is_foreign


def test_foreign_key_is_detected_although_it_was_polled_later_than_ours(prepared):
    new = prepared.address(NEXT)
    prepared.ledger.validators.add(new)
    prepared.ledger.committed = {KEY.address: 9}
    prepared.poll(CHAIN)
    prepared.ledger.committed = {KEY.address: 10, new: 10}
    prepared.poll(NEXT)
    assert prepared.cluster.run(5, until=lambda: prepared.is_foreign(NEXT) == {True})


@pytest.mark.parametrize("is_discarded", [False, True], ids=["pending", "discarded"])
@pytest.mark.parametrize("raised", [(CHAIN,), (CHAIN, NEXT)], ids=["old key", "both keys"])
def test_successor_in_a_block_below_a_raised_watermark_is_not_foreign(prepared, raised, is_discarded):
    if is_discarded:
        prepared.on(prepared.names[0], lambda rotation, keys: rotation.abort(keys, NEXT))
    for key_id in raised:
        prepared.raise_watermarks(key_id, 30 if NEXT in raised else 1000)
    new = prepared.address(NEXT)
    prepared.ledger.validators = {new}
    prepared.ledger.committed = {new: 30}
    prepared.poll(CHAIN, NEXT)
    prepared.cluster.run(3)
    assert prepared.is_foreign(NEXT) == {False}
    assert prepared.sign(NEXT, 31, 32, 41) >= 2
    assert prepared.becomes(CHAIN, KeyState.RETIRED)
    assert all(host.keyring.entries[CHAIN].last_height < 41 for host in prepared.cluster.hosts.values())


def test_block_from_before_a_reset_does_not_make_a_key_foreign(prepared):
    prepared.ledger.committed = {KEY.address: 5000}
    prepared.poll(CHAIN)
    prepared.ledger.committed = {prepared.address(NEXT): 9}
    prepared.poll(NEXT)
    prepared.cluster.run(3)
    assert prepared.is_foreign(NEXT) == {False}


def test_raised_watermark_does_not_make_pending_key_the_current_one(prepared):
    prepared.raise_watermarks(NEXT, 1000)
    assert prepared.states(NEXT) == {KeyState.PENDING}
    plan = prepared.on(prepared.names[0], lambda rotation, keys: rotation.plan(keys, shares=False))
    assert (plan.key_id, plan.height) == (NEXT, 10)


def test_raised_watermark_is_not_the_height_that_rpc_must_have_reached(prepared):
    prepared.raise_watermarks(CHAIN, 1000)
    standing = prepared.on(prepared.names[0], lambda rotation, keys: rotation.retirement.standing(keys.in_use))
    assert standing.height == 10


def test_abort_reaches_offline_replica_and_next_rotation_uses_new_key(prepared):
    first, _, offline = prepared.names
    prepared.cluster.kill(offline)
    prepared.on(first, lambda rotation, keys: rotation.abort(keys, NEXT))
    prepared.cluster.run(2)
    prepared.cluster.start(offline)
    assert prepared.becomes(NEXT, KeyState.DISCARDED)
    assert prepared.rotate(offline) == (THIRD, None)


def test_discarded_key_signs_if_its_transaction_was_already_sent(prepared):
    prepared.on(prepared.names[0], lambda rotation, keys: rotation.abort(keys, NEXT))
    assert prepared.becomes(NEXT, KeyState.DISCARDED)
    assert prepared.rotate(prepared.names[1]) == (THIRD, None)
    prepared.apply_transaction(NEXT)
    assert prepared.becomes(CHAIN, KeyState.RETIRED)
    assert (prepared.states(NEXT), prepared.states(THIRD)) == ({KeyState.SIGNING}, {KeyState.PENDING})
    with pytest.raises(OperatorError, match="too late"):
        prepared.on(prepared.names[0], lambda rotation, keys: rotation.abort(keys, NEXT))


def test_key_created_for_other_members_is_not_offered(prepared):
    entries = prepared.cluster.hosts[prepared.names[1]].keyring.entries
    entries[NEXT] = replace(entries[NEXT], made_for="other members")
    assert prepared.rotate(prepared.names[1]) == (THIRD, None)
    assert prepared.states(NEXT) == {KeyState.DISCARDED}


def test_two_keys_created_at_once_are_both_discarded(site):
    for name in site.names[:2]:
        site.on(name, lambda rotation, keys: rotation.advance(keys, NEXT, shares=False))
    assert site.becomes(NEXT, KeyState.DISCARDED)
    assert site.rotate(site.names[2]) == (THIRD, None)


def test_failing_key_store_on_peer_is_reported_and_rotation_resumes_after_repair(site):
    keyring = site.cluster.hosts[site.names[1]].keyring
    keyring.problem = "denied"
    _, obstacle = site.rotate(site.names[0], seconds=3)
    assert (obstacle.needs_operator, obstacle.problem) == (True, AtReplica(site.names[1], Verbatim("denied")))
    keyring.problem = ""
    assert site.rotate(site.names[0]) == (NEXT, None)


def test_replica_serves_no_node_until_it_has_fetched_signing_key(prepared):
    name = prepared.names[2]
    keyring = prepared.cluster.hosts[prepared.names[2]].keyring
    prepared.lose_key(name, NEXT)
    prepared.apply_transaction(NEXT)
    keyring.problem = "full disk"
    prepared.cluster.start(name)
    rotation = prepared.cluster.process(name).replica.key_rotation
    assert prepared.cluster.run(3, until=lambda: CHAIN in rotation.ineligible_chains)
    keyring.problem = ""
    assert prepared.cluster.run(5, until=lambda: CHAIN not in rotation.ineligible_chains)
    assert prepared.states(NEXT) == {KeyState.SIGNING}
    assert prepared.sign(NEXT, 42, 43, 44) == 3


def restore_after_rotation(site):
    """Start a replica from before a rotation, cut off from its peers, which no longer have the old key."""
    site.lose_key(name := site.names[2], NEXT)
    site.apply_transaction(NEXT)
    site.cluster.run(3)
    for process in site.cluster.running:
        process.run(lambda replica=process.replica: replica.remove_key(CHAIN))
    site.cluster.run(1.5)
    site.cluster.isolate(name)
    site.cluster.start(name)
    return site.cluster.process(name).replica


def test_restored_replica_serves_no_node_if_the_chain_says_that_its_key_is_retired(prepared):
    rotation = restore_after_rotation(prepared).key_rotation
    assert not prepared.cluster.run(6, until=lambda: CHAIN not in rotation.unconfirmed_chains)


@pytest.mark.parametrize("peers", [1, 2])
def test_restored_replica_never_offers_a_key_that_its_peers_have_retired(prepared, peers):
    replica = restore_after_rotation(prepared)
    links = prepared.cluster.links
    rotation = replica.key_rotation
    old = replica.keys[CHAIN]
    prepared.ledger.validators.add(KEY.address)  # Its endpoint lags.
    old.rpc.ask(0)
    links.unblock(way for peer in prepared.names[:peers] for way in links.ways(peer, prepared.names[2]))

    def serves():
        return CHAIN not in rotation.unconfirmed_chains | rotation.ineligible_chains

    assert not prepared.cluster.run(6, until=lambda: serves() and not rotation.retirement.standing(old).is_replaced)
    assert serves() == (peers == 2)


def test_lone_replica_lets_its_node_start_if_nothing_contradicts_its_key(site):
    site.cluster.kill(*site.names)
    site.cluster.start(site.names[0])
    rotation = site.cluster.running[0].replica.key_rotation
    assert rotation.unconfirmed_chains == {CHAIN}
    assert site.cluster.run(2.5, until=lambda: not rotation.unconfirmed_chains)


def test_invented_key_does_not_make_other_members_ineligible(site):
    invented = KeyReport(NEXT, KeyState.SIGNING, PLANTED.pub_key, is_active=True)
    site.send(site.names[2], KeyTable(CHAIN, (invented,)))
    site.cluster.run(2)
    assert not any(process.replica.key_rotation.ineligible_chains for process in site.cluster.running)
    assert not any(process.replica.key_rotation.unconfirmed_chains for process in site.cluster.running)


@pytest.mark.parametrize("pub_key", [b"", bytes(33)])
def test_report_of_malformed_key_is_ignored(site, pub_key):
    site.send(
        site.names[2], KeyTable(CHAIN, (KeyReport(NEXT, KeyState.DISCARDED, pub_key, in_shares=True, is_active=True),))
    )
    site.cluster.run(2)
    assert site.states(NEXT) == {None}


@pytest.mark.parametrize("proof", [b"", PLANTED.sign(b"anything")], ids=["none", "by another key"])
def test_identity_alone_cannot_fetch_key(prepared, proof):
    """A stolen disk contains the identity key, but not the passphrase or credential for the old key."""
    thief = prepared.cluster.process(prepared.names[2])
    received = []
    thief.replica.key_rotation.exchange.receive_key = lambda _keys, _other, message: received.append(message)
    prepared.send(prepared.names[2], KeyRequest(NEXT, proof))
    assert received == []


def test_malicious_member_cannot_add_unlimited_keys(site):
    for number in range(2, MAX_LIVE_KEYS + 3):
        site.send(site.names[2], NewKey(f"{CHAIN}#{number}", key=encode_key(Ed25519Key(bytes([number]) * 32))))
    assert len(site.cluster.process(site.names[0]).replica.keys) == MAX_LIVE_KEYS
    site.on(site.names[0], lambda rotation, keys: rotation.abort(keys, keys.pending))
    with pytest.raises(OperatorError, match="delete-retired --discarded"):
        site.rotate(site.names[0])


def test_all_keys_of_chain_are_rechecked_when_peer_starts_serving_node(prepared):
    process = prepared.cluster.process(prepared.names[0])
    replica = process.replica
    for key in replica.keys.values():
        key.step()

    process.network.handlers.received(
        prepared.names[1], NodeInfo(nodes=(NodeSeen(CHAIN, "tcp://node:26659", "served", 0),))
    )

    assert {key_id for key_id, key in replica.keys.items() if key.tick(is_turn=False)} == {CHAIN, NEXT}
