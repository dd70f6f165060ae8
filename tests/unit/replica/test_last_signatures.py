"""Last signatures reported by peers are verified before they are stored, and invalid ones are harmless."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cmkms.cluster.replicated_state import View
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.hrs import HRS, Step
from cmkms.keys.state_file import SignState
from cmkms.replica.peers.signature_exchange import SignatureExchange
from cmkms.signing.last_signature import Signatures
from tests.support.guard_records import CHAIN, KEY, KEY_HASH, hrs, precommit

PLACE = HRS(5, 0, Step.PREVOTE)


class FakeOpenKey:
    """A fake active key with just what `SignatureExchange` needs."""

    def __init__(self):
        self.roster = Roster(CHAIN, KEY_HASH, number=2, previous=bytes(32), members=(), needed=1)
        self.signatures = Signatures()

    @property
    def files(self):
        return self

    def verify(self, sign_bytes, signature):
        return KEY.sign(sign_bytes) == signature


@pytest.fixture
def key():
    return FakeOpenKey()


@pytest.fixture
def releases(key):
    return SignatureExchange({CHAIN: key})


def test_signature_by_our_key_is_stored(key, releases):
    state = SignState(hrs(5, 0, 3), precommit(5), KEY.sign(precommit(5)), 1)
    assert releases.view.merge(View({CHAIN: state}))
    assert key.signatures.last == state


def test_future_roster_number_is_clamped_but_signature_is_kept(key, releases):
    """Otherwise one member's report would outrank all later signatures. A joining guard needs it for repeats."""
    for height, roster_number, counts_as in [(5, 1, 1), (6, 2**40, 2), (7, 3, 2), (8, 2, 2)]:
        message = precommit(height)
        state = SignState(hrs(height, 0, 3), message, KEY.sign(message), roster_number)
        assert releases.view.merge(View({CHAIN: state}))
        assert key.signatures.last == replace(state, roster_number=counts_as)


@given(st.binary(min_size=1, max_size=200), st.binary(min_size=64, max_size=64))
def test_arbitrary_bytes_raise_no_error(sign_bytes, signature):
    key = FakeOpenKey()
    releases = SignatureExchange({CHAIN: key})
    releases.view.merge(View({CHAIN: SignState(PLACE, sign_bytes, signature, 1)}))
    assert key.signatures.last is None
