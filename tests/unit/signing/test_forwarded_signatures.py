"""A follower caches the last signature that the leader returned."""

import pytest

from cmkms.signing.answers import Signed
from tests.support.votes import prevote
from tests.unit.signing.routed_signer import FAR, RoutedSigner, answer_to


@pytest.fixture
def far():
    """A follower whose leader is node-1."""
    return RoutedSigner(FAR)


def test_repeated_request_gets_the_cached_signature(far):
    far.ask(prevote())
    far.answer(answer_to(prevote()))
    again = far.ask(prevote())
    assert isinstance(again.answer, Signed)
    assert again.answer.replayed
    assert len(far.forwards) == 1


def test_replayed_signature_is_not_attributed_to_the_current_roster(far):
    """The watermark has been reset since, so storing it as current would rank it above every later signature."""
    far.signatures.roster_number = 2
    old = far.ask(prevote(1500))
    far.answer(answer_to(prevote(1500), replayed=True))
    assert isinstance(old.answer, Signed)
    far.ask(prevote(1))
    far.answer(answer_to(prevote(1)))
    assert (far.signatures.last.roster_number, far.signatures.last.hrs.height) == (2, 1)
