"""Which addresses are still served after a series of edits to `validator_addr`, and which nodes count as voting."""

from itertools import pairwise

import pytest

from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.nodes.replacement import NodeReplacement
from tests.support.reports import sign_event


@pytest.mark.parametrize(
    ("lists", "old", "new"),
    [
        ("a b", "a", "b"),
        ("a ab", "", ""),
        ("ab b", "", ""),
        ("ax bx", "a", "b"),
        ("a b b", "a", "b"),
        ("a b c", "a", "c"),
        ("a b a", "", ""),
        ("a b bc b", "a", "b"),
        ("a b ab b", "", ""),
        ("ax bx x", "", ""),
    ],
)
def test_address_is_kept_only_while_another_is_meant_to_take_its_place(lists, old, new):
    replacement = NodeReplacement()
    for before, after in pairwise(map(tuple, lists.split())):
        replacement = replacement.after_edit(before, after, after.__contains__)
    assert replacement == NodeReplacement(tuple(old), tuple(new))


@pytest.mark.parametrize(
    ("height", "seconds", "result", "is_voting"),
    [
        pytest.param(99, 6.0, "replayed", True, id="previous height, long ago"),
        pytest.param(98, 2.0, "signed", True, id="older height, recently"),
        pytest.param(98, 2.1, "signed", False, id="older height, too long ago"),
        pytest.param(100, 0.0, "refused", False, id="refused"),
        pytest.param(100, 0.0, "gone", False, id="gave up"),
    ],
)
def test_node_is_voting_only_if_it_got_one_of_the_latest_signatures(height, seconds, result, is_voting):
    now = 1000.0
    recent = RecentActivity("me", ["c-1"], lambda _request: None, lambda: now)
    recent.record_request(sign_event("c-1", "prevote", height=height, who="new", result=result))
    now += seconds
    recent.record_request(sign_event("c-1", "prevote", height=100, who="old"))
    assert recent.requests.voting_nodes("c-1") == ({"old", "new"} if is_voting else {"old"})
