"""The relay's list follows the members that a majority of it reports, and no single replica can change it."""

import json
import random

import pytest
from msgspec.structs import replace

from cmkms.core.votes.errors import WireFormatError
from cmkms.keys.identity import Identity
from cmkms.nodes.relay import listener
from cmkms.nodes.relay.replica_list import ReplicaList
from cmkms.privval.member_report import (
    MemberReport,
    NamedIdentity,
    decode_member_report,
    encode_member_report,
    identity_of,
    list_digest,
)
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.message_reader import delimit
from tests.support.timeouts import eventually
from tests.unit.nodes.link_harness import IDENTITY_SEED
from tests.unit.nodes.relay.running_relays import REPLICA_KEYS, Relays, expect_closed, new_replica

A, B, C = (
    NamedIdentity(f"kms-{number}", identity_of(key.public_key().public_bytes_raw()))
    for number, key in enumerate(REPLICA_KEYS)
)
NEW = NamedIdentity("new", identity_of(Identity.from_seed(IDENTITY_SEED).public_key))
THIEF = NamedIdentity("thief", b"t" * 32)


def report(number, *members, key=b"k"):
    return MemberReport(frozenset(members), (KeyMembership("testnet-1", key * 20, number),))


def tell(replicas, senders, told):
    for sender in senders:
        replicas.record(sender.identity, told)


def settled(*members, number=1):
    """Return a list of these members, all of which have reported it."""
    replicas = ReplicaList(frozenset(members))
    tell(replicas, members, report(number, *members))
    return replicas


@pytest.mark.parametrize(
    ("before", "after", "senders"),
    [
        ((A,), (A, B, C), (A,)),
        ((A, B, C), (A, B, NEW), (A, B)),
        ((A, B, C), (A,), (C, A)),
        ((A, B), (B,), (A, B)),
    ],
)
def test_list_changes_with_the_report_that_completes_a_majority(before, after, senders):
    replicas = settled(*before)
    tell(replicas, senders[:-1], report(2, *after))
    assert replicas.state.listed == set(before)
    tell(replicas, senders[-1:], report(2, *after))
    assert replicas.state.listed == set(after)


@pytest.mark.parametrize("seed", range(20))
def test_malicious_replica_neither_lists_an_accomplice_nor_blocks_its_own_removal(seed):
    rng = random.Random(seed)
    replicas = settled(A, B, C, number=5)
    for _ in range(200):
        members = rng.sample([A, B, C, NEW, THIEF], rng.randint(1, 5))
        lie = report(rng.choice([0, 5, 6, 2**63]), *members)
        tell(replicas, [C, C, THIEF, NEW], replace(lie, keys=lie.keys * rng.randint(1, 3)))
        tell(replicas, rng.sample([A, B], rng.randint(0, 2)), report(5, A, B, C))
        assert replicas.state.listed == {A, B, C}
    tell(replicas, [A, B], report(6, A, B))
    tell(replicas, [C, THIEF], report(7, A, B, C))
    assert replicas.state.listed == {A, B}


@pytest.mark.parametrize("old", [report(1, A, B, C), report(7, A, B, C, key=b"o")], ids=["same key", "former key"])
def test_restored_majority_does_not_take_the_list_back(old):
    replicas = settled(A, B, NEW, number=2)
    tell(replicas, [A, B], old)
    assert replicas.state.listed == {A, B, NEW}


def test_liar_cannot_lend_its_number_to_a_restored_replica():
    replicas = settled(A, B, NEW, number=2)
    tell(replicas, [A], report(1, A, B, C))
    tell(replicas, [B], report(9, A, B, C))
    assert replicas.state.listed == {A, B, NEW}


def test_edit_holds_until_the_membership_changes():
    replicas = settled(A, B, C)
    replicas.edit(frozenset({A, B}))
    tell(replicas, [A, B, C], report(2, A, B, C))  # A guard was renewed.
    assert replicas.state.listed == {A, B}
    tell(replicas, [A, B], report(3, A, B, NEW))
    assert replicas.state.listed == {A, B, NEW}


def test_first_agreement_does_not_admit_a_member_that_the_setting_leaves_out():
    replicas = ReplicaList(frozenset({A, B}))
    tell(replicas, [A, B], report(4, A, B, C))
    assert replicas.state.listed == {A, B}


def test_edit_lets_a_rebuilt_cluster_start_again_at_a_lower_number():
    replicas = settled(A, B, C, number=9)
    replicas.edit(frozenset({NEW}))
    tell(replicas, [NEW], report(1, NEW))
    tell(replicas, [NEW], report(2, NEW, A))
    assert replicas.state.listed == {NEW, A}


@pytest.mark.parametrize(("setting", "listed"), [({A}, {A, B, C}), ({A, B}, {A, B})], ids=["unchanged", "edited"])
def test_restart_keeps_the_followed_list_unless_the_setting_was_edited(setting, listed):
    stopped = settled(A)
    tell(stopped, [A], report(2, A, B, C))
    restarted = ReplicaList(frozenset(setting))
    restarted.resume(stopped.state)
    tell(restarted, [A, B], report(2, A, B, C))
    assert restarted.state.listed == listed


@pytest.mark.parametrize(
    "members",
    [
        [],
        [A, NamedIdentity("other", A.identity)],
        [A, NamedIdentity(A.name, B.identity)],
        [NamedIdentity("a\nb", A.identity)],
        [NamedIdentity("a", b"short")],
        [NamedIdentity(f"n{number}", bytes([number]) * 32) for number in range(17)],
    ],
)
def test_report_that_would_make_an_invalid_list_is_rejected(members):
    with pytest.raises(WireFormatError):
        decode_member_report(encode_member_report(report(1, *members)))


# ------------------------------------------------------------------------------------------------------ running relays


def listed(relay):
    return {replica["id"] for replica in json.loads(relay.monitor.status())["replicas"]}


async def change_to(relays, *members):
    """Have both connected replicas report the founders, and then these members."""
    for replica in relays.replicas:
        await replica.write(delimit(encode_member_report(report(1, A, B, C))))
    await eventually(lambda: relays.first.replica_list.state.agreed)
    for replica in relays.replicas:
        await replica.write(delimit(encode_member_report(report(2, *members))))
    await eventually(lambda: listed(relays.first) == {member.name for member in members})


async def test_removed_replica_is_disconnected_and_stays_out_after_a_restart(tmp_path):
    async with Relays(tmp_path) as relays:
        await change_to(relays, A, NEW)
        await expect_closed(relays.replicas[1])
        await eventually(lambda: relays.first.replica_list.durable_digest == list_digest([A.identity, NEW.identity]))
        await relays.stop_first()
        restarted = await relays.start()
        await eventually(lambda: listed(restarted) == {"kms-0", "new"})


async def test_list_that_cannot_be_stored_is_handed_over_but_not_announced(tmp_path):
    (tmp_path / "replicas.json").mkdir()
    async with Relays(tmp_path) as relays:
        await change_to(relays, A, B)
        await eventually(lambda: any("cannot store the list" in line for line in relays.log))
        assert relays.first.replica_list.durable_digest == list_digest([A.identity, B.identity, C.identity])
        successor = await relays.start()
        await relays.first.hand_over()
        await relays.stop_first()
        await eventually(lambda: listed(successor) == {"kms-0", "kms-1"})


async def test_new_member_that_dials_just_before_the_reports_is_not_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "UNLISTED_SECONDS", 60)
    async with Relays(tmp_path) as relays, new_replica(relays) as (_, link):
        await eventually(lambda: link.remote_id)
        waiting = link.connection
        assert not link.is_served
        await change_to(relays, A, B, NEW)
        await eventually(lambda: link.is_served)
        assert link.connection is waiting


async def test_flood_of_reports_disconnects_only_its_sender(tmp_path):
    async with Relays(tmp_path) as relays:
        flood = delimit(encode_member_report(report(2, THIEF))) * (2 * listener.MAX_REPORTS_A_SECOND + 1)
        await relays.replicas[0].write(flood)
        await expect_closed(relays.replicas[0])
        assert relays.first._dispatcher.order == ["kms-1"]
        assert listed(relays.first) == {"kms-0", "kms-1", "kms-2"}
