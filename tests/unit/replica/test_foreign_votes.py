"""What a replica does to its guard when a block or a peer shows a vote that the guard has no record of."""

import pytest

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.roster import Watermark
from cmkms.core.votes.hrs import HRS, Step, chain_and_hrs_of
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.state_file import SignState, render_state
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.key.on_chain_signatures import SETTLED_SECONDS, Findings
from cmkms.replica.membership.guard_set import GuardSet
from tests.support.votes import BLOCK_B, CHAIN, KEY, precommit, prevote
from tests.unit.replica.served_replica import ServedReplica

SOURCES = {
    "sentry": lambda key, signed: key.observe_report("sentry", OnChain(), [signed]),
    "peer": lambda key, signed: key.observe_precommit(*signed),
}


@pytest.fixture
async def served(tmp_path):
    async with ServedReplica(tmp_path) as served:
        yield served


def find_precommit(served, height, source="sentry", sign=KEY.sign):
    sign_bytes = vote_sign_bytes(CHAIN, precommit(height).vote)
    SOURCES[source](served.open_key, (sign_bytes, sign(sign_bytes)))
    served.clock.advance(SETTLED_SECONDS)
    served.open_key.step()


@pytest.mark.parametrize("source", SOURCES)
async def test_unknown_precommit_raises_the_guard_and_makes_it_unproven(served, source):
    find_precommit(served, 5, source)
    assert (served.open_key.guard.record.hrs.height, served.verification.trust) == (5, "unproven")


@pytest.mark.parametrize("source", SOURCES)
async def test_precommit_with_a_false_signature_is_ignored(served, source):
    find_precommit(served, 5, source, sign=lambda _: bytes(64))
    assert served.is_verified


async def test_older_precommit_does_not_lower_an_unproven_guard(served):
    find_precommit(served, 5)
    find_precommit(served, 4)
    assert served.open_key.guard.record.hrs.height == 5


async def test_guard_without_a_readable_record_is_left_alone(served, monkeypatch):
    key = served.open_key
    key.guard.disable("its file is unreadable")
    with monkeypatch.context() as unreadable:
        unreadable.setattr(type(key.guard), "record", None)
        unreadable.setattr(key.on_chain, "recheck", lambda: Findings(Watermark(HRS(5, 0, Step.PRECOMMIT))))
        key.step()
    assert key.guard.record.hrs.height == 1


async def test_precommit_found_during_a_membership_change_is_applied_after_it(served, monkeypatch):
    with monkeypatch.context() as change:
        change.setattr(GuardSet, "is_closed", True)
        find_precommit(served, 5)
        assert served.open_key.guard.record.hrs.height == 1
    served.open_key.step()
    assert served.open_key.guard.record.hrs.height == 5


def signed(vote, roster_number=1):
    sign_bytes = vote_sign_bytes(CHAIN, vote.vote)
    return SignState(chain_and_hrs_of(sign_bytes)[1], sign_bytes, KEY.sign(sign_bytes), roster_number)


def learn(served, issued):
    served.open_key.signatures.learn(issued)
    served.open_key.step()
    return served.open_key.guard.record


async def test_signature_by_the_cluster_raises_the_guard_without_an_interruption(served):
    issued = signed(precommit(5))
    assert (learn(served, issued).hrs, served.is_verified) == (issued.hrs, True)


async def test_signature_for_another_block_blocks_the_vote_that_the_guard_holds(served):
    assert learn(served, signed(prevote(1, block=BLOCK_B))).sign_bytes is None


async def test_signature_from_another_roster_does_not_raise_the_guard(served):
    assert learn(served, signed(precommit(5), roster_number=0)).hrs.height == 1


@pytest.mark.parametrize("state", [signed(precommit(2)), SignState(HRS(5, 0, Step.PRECOMMIT))], ids=["old", "unsigned"])
async def test_state_file_is_passed_on_only_if_it_has_the_signature_at_the_watermark(served, state):
    served.open_key.guard.raise_to(HRS(5, 0, Step.PRECOMMIT), None)
    served.open_key.files.state_file.write_bytes(render_state(state))
    served.open_key.step()
    assert (served.open_key.signatures.last, served.open_key.files.state_file.exists()) == (None, False)


async def test_state_file_is_left_to_the_activation_while_the_key_has_no_roster(served):
    served.open_key.guards.membership.roster = None
    served.open_key.files.state_file.write_bytes(render_state(signed(precommit(5))))
    served.open_key.step()
    assert (served.open_key.guard.record.hrs.height, served.open_key.guards.note) == (1, None)


async def test_precommits_after_an_export_are_no_takeover(served):
    served.open_key.export_key()
    for height in (5, 6, 7):
        find_precommit(served, height)
    assert served.open_key.custody.own == Custody(1, Holder.EXPORTED)


async def test_reclaiming_a_key_that_is_ours_is_no_interruption(served):
    served.open_key.reclaim_key()
    assert served.is_verified
