"""When an import requires a reclaim."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.roster import IN_SHARES, Watermark
from cmkms.core.guard.status import GuardPhase, GuardStatus, encode_verification, with_custody
from cmkms.replica.key.imported_vote import ImportedVote
from tests.support.guard_records import CHAIN, KEY_HASH, hrs, record
from tests.support.voters import first

BEFORE = hrs(3, 0, 3)
IMPORTED = hrs(5, 0, 3)
AFTER = hrs(6, 0, 3)
OWN = Custody(2)
PROVEN = replace(record(IMPORTED), custody=OWN, sign_bytes=None)
UNPROVEN = replace(PROVEN.unproven_if_ours(), is_imported=True)
FOUR_OF_FIVE = replace(first("abcde", 4), epoch=IN_SHARES)


class StoredGuard:
    record = UNPROVEN

    def adopt_custody(self, custody):
        self.record = replace(self.record, custody=custody)


def peer(at=BEFORE, counter=2, holder=Holder.OURS, *, is_intact=True):
    trust = encode_verification(is_intact=is_intact)
    initial = with_custody(trust, Custody(counter, holder))
    return GuardStatus(CHAIN, KEY_HASH, GuardPhase.ARMED, hrs=at, initial=initial)


def from_file():
    imported = ImportedVote(None)
    imported.note(Watermark(IMPORTED))
    return imported


def needs_reclaim(imported, *peers, own=UNPROVEN):
    imported.compare(own, peers)
    return imported.needs_reclaim


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        pytest.param(peer(), True, id="behind"),
        pytest.param(peer(counter=3), True, id="behind, after a reclaim that we missed"),
        pytest.param(peer(counter=0), False, id="about to follow a reclaim"),
        pytest.param(peer(IMPORTED), True, id="level, without the doubt"),
        pytest.param(peer(IMPORTED, is_intact=False), False, id="level, with a doubt"),
        pytest.param(peer(AFTER), False, id="ahead"),
    ],
)
def test_reclaim_is_needed_for_a_peer_that_has_not_learned_of_the_import(other, expected):
    assert needs_reclaim(from_file(), other) is expected
    assert needs_reclaim(ImportedVote(UNPROVEN), other) is expected


@pytest.mark.parametrize("at_start", [PROVEN, PROVEN.unproven_if_ours()], ids=["while running", "before a restart"])
def test_guard_that_becomes_unproven_without_an_import_reclaims_nothing(at_start):
    imported = ImportedVote(at_start)
    assert (imported.is_pending, needs_reclaim(imported, peer(), peer(IMPORTED))) == (False, False)


def test_need_outlasts_the_peers_catch_up_but_not_the_doubt():
    imported = ImportedVote(UNPROVEN)
    assert needs_reclaim(imported, peer())
    assert needs_reclaim(imported, peer(IMPORTED, is_intact=False))
    assert not needs_reclaim(imported, peer(), own=PROVEN)


def test_each_import_causes_one_reclaim_above_every_counter():
    imported = from_file()
    guard = StoredGuard()
    assert imported.reclaim(guard, FOUR_OF_FIVE, [peer(counter=0), peer(), peer(counter=7)])
    assert guard.record.custody == Custody(8)
    imported.note(Watermark(IMPORTED))
    assert not needs_reclaim(imported, peer())
    imported.note(Watermark(AFTER))
    assert needs_reclaim(imported, peer())


@pytest.mark.parametrize(
    ("own", "peers"),
    [
        pytest.param(OWN, [peer()] * 2, id="no quorum"),
        pytest.param(OWN, [*[peer()] * 3, peer(holder=Holder.EXPORTED)], id="a peer has stopped"),
        pytest.param(Custody(2, Holder.TAKEN), [peer()] * 4, id="this guard has stopped"),
    ],
)
def test_import_never_resumes_a_key_that_may_have_been_exported(own, peers):
    guard = StoredGuard()
    guard.adopt_custody(own)
    assert (from_file().reclaim(guard, FOUR_OF_FIVE, peers), guard.record.custody) == (False, own)
