"""What a replica does to its guard when a block or a peer shows a vote that the guard has no record of."""

import pytest

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.state_file import SignState
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.chain.on_chain_signatures import SETTLED_SECONDS
from tests.support.votes import CHAIN, KEY, precommit
from tests.unit.replica.served_replica import ServedReplica

SOURCES = {
    "sentry": lambda chain, signed: chain.observe_report("sentry", OnChain(), [signed]),
    "peer": lambda chain, signed: chain.observe_precommit(*signed),
}


@pytest.fixture
async def served(tmp_path):
    async with ServedReplica(tmp_path) as served:
        yield served


def find_precommit(served, height, source="sentry", sign=KEY.sign):
    sign_bytes = vote_sign_bytes(CHAIN, precommit(height).vote)
    SOURCES[source](served.chain, (sign_bytes, sign(sign_bytes)))
    served.clock.advance(SETTLED_SECONDS)
    served.chain.step()


@pytest.mark.parametrize("source", SOURCES)
async def test_unknown_precommit_raises_the_guard_and_makes_it_unproven(served, source):
    find_precommit(served, 5, source)
    assert (served.chain.guard.record.hrs.height, served.verification.trust) == (5, "unproven")


@pytest.mark.parametrize("source", SOURCES)
async def test_precommit_with_a_false_signature_is_ignored(served, source):
    find_precommit(served, 5, source, sign=lambda _: bytes(64))
    assert served.is_verified


async def test_older_precommit_does_not_lower_an_unproven_guard(served):
    find_precommit(served, 5)
    find_precommit(served, 4)
    assert served.chain.guard.record.hrs.height == 5


async def test_signature_by_the_cluster_raises_the_guard_without_an_interruption(served):
    hrs, sign_bytes = HRS(5, 0, Step.PRECOMMIT), vote_sign_bytes(CHAIN, precommit(5).vote)
    issued = SignState(hrs, sign_bytes=sign_bytes, signature=KEY.sign(sign_bytes), roster_number=1)
    served.chain.signatures.learn(issued)
    served.chain.step()
    assert (served.chain.guard.record.hrs, served.is_verified) == (hrs, True)


async def test_precommits_after_an_export_are_no_takeover(served):
    served.chain.export_key()
    for height in (5, 6, 7):
        find_precommit(served, height)
    assert served.chain.custody.own == Custody(1, Holder.EXPORTED)


async def test_reclaiming_a_key_that_is_ours_is_no_interruption(served):
    served.chain.reclaim_key()
    assert served.is_verified
