"""Every invitation to confirm a height states the condition itself, and none calls confirming safe."""

import pytest

from cmkms.cli.height_confirmation import condition
from cmkms.common.reports import ProofReason
from cmkms.monitoring.chain_status import GuardEvidence, ProofEvidence
from cmkms.problems.manual import remedy_for
from cmkms.problems.signing import ConfirmationNeeded, HeightSkipped, NodeGaveUpBeforeConfirmation, QuorumAwaitsProof
from tests.support.markdown import repository

CONDITION = "this key has signed nothing at height 9 or above"


@pytest.mark.parametrize("shown", ["", "prevote at 9/0"])
@pytest.mark.parametrize("reason", [None, *ProofReason])
def test_prompt_states_the_condition_and_warns_of_any_unknown_vote(reason, shown):
    guards = tuple(GuardEvidence("kms-0", "", "", "", one, needs_proof=True) for one in (None, reason))
    prompt = " ".join(condition(ProofEvidence(guards, {}, shown), 9))
    assert f"Confirm only if {CONDITION}." in prompt
    assert "safe" not in prompt
    assert "only votes that the guards have not recorded. Examples are" in prompt
    assert shown in prompt
    assert ("WARNING" in prompt) is (bool(shown) or reason is ProofReason.UNKNOWN_VOTE)


@pytest.mark.parametrize("kind", [ConfirmationNeeded, HeightSkipped, QuorumAwaitsProof])
def test_status_states_the_condition(kind):
    problem = kind("c-1", 9)
    assert CONDITION in str(problem)
    assert CONDITION in problem.remedy.first


def test_repeated_confirmation_states_the_condition_for_the_confirmed_height():
    assert CONDITION in str(NodeGaveUpBeforeConfirmation("c-1", height=12, confirmed=9))


@pytest.mark.parametrize("page", ["INCIDENTS", "OPERATING", "SAFETY"])
def test_manual_states_the_condition(page):
    words = (repository() / "docs" / f"{page}.md").read_text().split()
    assert CONDITION.replace("height 9", "that height") in " ".join(words).replace("height HEIGHT", "that height")


def test_explain_states_the_condition():
    assert CONDITION.replace("height 9", "height HEIGHT") in remedy_for(ConfirmationNeeded.code)
