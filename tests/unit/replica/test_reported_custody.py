"""A peer's reclaim must interrupt the local guard. Only repeated ones are ignored, and only until the node is lost."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import GuardPhase, ObservedGuard, with_custody
from tests.unit.replica.served_replica import ServedReplica


@pytest.fixture
async def served(tmp_path):
    async with ServedReplica(tmp_path) as served:
        yield served


def follows(served, custody, *, is_served=True, **changes):
    """Report a custody in the name of the roster's only member, and return True if the guard has it afterward."""
    key = served.open_key
    claim = replace(key.guards.report, initial=with_custody(UNKNOWN, custody))
    peer = ObservedGuard(key.files.member_id, key.files.identity, replace(claim, **changes))
    key.custody.follow(key.roster, {"peer": peer}, is_served=is_served)
    return key.custody.own == custody


async def test_reclaim_makes_a_signing_guard_unproven(served):
    assert follows(served, Custody(2))
    assert served.verification.trust == "unproven"


async def test_second_reclaim_is_ignored_while_the_node_stays_connected(served):
    assert follows(served, Custody(2))
    assert not follows(served, Custody(4))


async def test_second_reclaim_is_followed_once_the_node_has_reconnected(served):
    follows(served, Custody(2))
    follows(served, Custody(2), is_served=False)
    follows(served, Custody(2))
    assert follows(served, Custody(4))


async def test_reclaim_without_a_node_does_not_count_as_the_first(served):
    assert follows(served, Custody(2), is_served=False)
    assert follows(served, Custody(4))


async def test_reclaim_of_an_exported_key_does_not_count_as_the_first(served):
    served.open_key.export_key()
    assert follows(served, Custody(2))
    assert follows(served, Custody(4))


async def test_stopped_guard_follows_a_second_reclaim(served):
    follows(served, Custody(2))
    served.open_key.export_key()
    assert follows(served, Custody(4))


@pytest.mark.parametrize("changes", [{"roster_id": NO_ROSTER}, {"file_id": bytes(16)}], ids=["roster", "guard file"])
async def test_reclaim_by_a_guard_outside_the_roster_is_ignored(served, changes):
    served.open_key.export_key()
    assert not follows(served, Custody(2), **changes)


async def test_only_a_change_of_the_holder_is_logged(served):
    served.log.clear()
    for counter in (1, 3, 5):
        assert follows(served, Custody(counter, Holder.EXPORTED), is_served=False)
    served.open_key.export_key()
    served.open_key.reclaim_key()
    served.open_key.export_key()
    exported = "the key was exported to another signer; signing has stopped"
    assert served.log == [exported, "the key was reclaimed", exported]


async def test_reclaim_is_logged_even_if_this_guard_missed_the_export(served):
    served.open_key.custody.transfer(Holder.OURS)
    assert "the key was reclaimed" in served.log


async def test_disabled_guard_ignores_a_reclaim(served):
    served.open_key.guard.disable("the disk has failed")
    assert not follows(served, Custody(2), phase=GuardPhase.ARMED)
