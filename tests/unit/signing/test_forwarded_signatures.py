"""A replica remembers the last signature that the leader returned."""

import pytest

from cmkms.signing.answers import Signed
from tests.support.votes import prevote
from tests.unit.signing.routed_signer import FAR, RoutedSigner, answer_to


@pytest.fixture
def far():
    """Node-1 leads."""
    return RoutedSigner(FAR)


def test_a_repeated_request_gets_the_forwarded_signature(far):
    far.ask(prevote())
    far.answer(answer_to(prevote()))
    again = far.ask(prevote())
    assert isinstance(again.answer, Signed)
    assert again.answer.replayed
    assert len(far.forwards) == 1


def test_an_old_signature_does_not_count_for_the_current_roster(far):
    """The guards started lower since. Stored as new, it would be above all later signatures."""
    far.signatures.roster_number = 2
    old = far.ask(prevote(1500))
    far.answer(answer_to(prevote(1500), replayed=True))
    assert isinstance(old.answer, Signed)
    far.ask(prevote(1))
    far.answer(answer_to(prevote(1)))
    assert (far.signatures.last.roster_number, far.signatures.last.hrs.height) == (2, 1)
