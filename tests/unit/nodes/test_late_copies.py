"""A relay's late copy of a signed request is told apart from the request of a lagging or restored node."""

import pytest
from msgspec.structs import replace

from cmkms.monitoring.timeline import CompletedRequest
from cmkms.nodes.relay.late_copies import is_late_copy
from tests.support.reports import sign_event

SIGNED = sign_event("testnet-1", "prevote", height=21, block_hash=b"a" * 32, who="tcp://relay")
REFUSED = replace(SIGNED, result="refused", reason="regression")


@pytest.mark.parametrize(
    ("original", "age", "expected"),
    [
        pytest.param(SIGNED, 2, True, id="copy"),
        pytest.param(SIGNED, 60, False, id="restored node"),
        pytest.param(replace(SIGNED, who="tcp://other"), 2, False, id="second node lags"),
        pytest.param(replace(SIGNED, block_hash=b""), 2, False, id="different vote"),
        pytest.param(REFUSED, 2, False, id="refused everywhere"),
    ],
)
def test_only_a_vote_just_signed_for_the_same_node_is_a_copy(original, age, expected):
    assert is_late_copy(REFUSED, [CompletedRequest(1000.0, "b", original, 0.0)], 1000.0 + age) is expected
