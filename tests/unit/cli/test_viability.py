"""A membership change goes ahead only if the replicas' reports show that the new members could sign."""

import pytest
from msgspec.structs import replace

from cmkms.cli.commands.cluster.viability import Viability
from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.core.guard.roster_id import majority
from cmkms.problems.commands import (
    ChangeLacksAnswer,
    ChangeLacksBlocks,
    ChangeLacksQuorum,
    ChangeLosesNode,
    JoinerCannotReachNode,
)
from cmkms.replica.control.replies import AccessReply, PlanReply

RELAY = NodeAccess("relay", Reception.SERVED, relay_id="r", relay_list=b"d", relay_quorum=1, shows_blocks=True)
BLIND_RELAY = replace(RELAY, shows_blocks=False)
OLD_RELAY = replace(RELAY, relay_list=b"")
UNLISTED = NodeAccess("relay", Reception.NOT_LISTED, relay_id="r")
NODE = NodeAccess("node", Reception.SERVED)
BACKLOG = NodeAccess("node", Reception.WAITING)
CONNECTING = NodeAccess("node", Reception.CONNECTING)
REFUSED = NodeAccess("node", Reception.UNREACHABLE, "nothing is listening")


def sees(*nodes, rpc=False):
    return ChainAccess("net", nodes, has_own_proof=rpc)


def objection(before, after, *, offline="", older="", me="a", is_served=True, **access):
    """Evaluate a change between two memberships, each given as a string of one-letter names."""
    plan = PlanReply(
        key_id="net",
        has_effect=True,
        generation=1,
        members=[*after],
        identities={},
        former_members=[*before],
        new=[name for name in after if name not in before],
        unavailable=[*offline],
        dropped=[name for name in before if name not in after],
        quorum_size=majority(len(after)),
        approvals=1,
        lowers_to=None,
        watermark="",
    )
    survey = AccessReply(
        me=me,
        members={},
        fingerprints={},
        is_served=is_served,
        access=access,
        older_peers=[*older],
        obstacles={},
        needs_confirmation=False,
    )
    return Viability(plan, survey).objection(was_served=is_served)


@pytest.mark.parametrize(
    ("member", "joiner", "expected"),
    [
        (sees(RELAY), sees(RELAY), None),
        (sees(RELAY), sees(UNLISTED), None),
        (sees(RELAY), sees(REFUSED, UNLISTED), None),
        (sees(BLIND_RELAY), sees(UNLISTED, rpc=True), None),
        (sees(NODE), sees(BACKLOG, rpc=True), None),
        (sees(OLD_RELAY), sees(UNLISTED, rpc=True), None),
        (sees(BLIND_RELAY, rpc=True), sees(UNLISTED), ChangeLacksBlocks),
        (sees(OLD_RELAY), sees(UNLISTED), ChangeLacksBlocks),
        (sees(replace(RELAY, relay_quorum=2)), sees(UNLISTED), ChangeLacksBlocks),
        (sees(RELAY), sees(replace(UNLISTED, relay_id="another")), ChangeLacksBlocks),
        (sees(NODE, rpc=True), sees(BACKLOG), ChangeLacksBlocks),
        (sees(RELAY), sees(REFUSED, rpc=True), JoinerCannotReachNode),
        (sees(RELAY), sees(BACKLOG, rpc=True), JoinerCannotReachNode),
        (sees(RELAY), sees(rpc=True), JoinerCannotReachNode),
        (sees(NODE), sees(CONNECTING, rpc=True), ChangeLacksAnswer),
    ],
)
def test_growing_from_one_to_three(member, joiner, expected):
    found = objection("a", "abc", a=member, b=joiner, c=joiner)
    assert (found and type(found)) is expected


def test_joiner_needs_no_blocks_while_a_majority_of_intact_guards_stays():
    assert objection("abc", "abcde", a=sees(NODE), **dict.fromkeys("bcde", sees(BACKLOG))) is None


def test_silence_is_not_evidence_unless_the_peer_is_an_older_release():
    assert objection("a", "abc", a=sees(RELAY)) == ChangeLacksAnswer(("b", "c"))
    assert objection("a", "abc", older="bc", a=sees(RELAY)) is None


def test_outage_of_the_node_does_not_prevent_a_change():
    assert objection("a", "abc", is_served=False, **dict.fromkeys("abc", sees(REFUSED))) is None


def test_removal_that_leaves_too_few_online_is_refused_even_during_an_outage():
    assert objection("abc", "ab", offline="b", is_served=False) == ChangeLacksQuorum("net", 2, ("b",))


@pytest.mark.parametrize("me", "ac")
def test_only_replica_that_reaches_the_node_cannot_be_removed(me):
    assert isinstance(objection("abc", "ab", me=me, a=sees(REFUSED), b=sees(REFUSED), c=sees(NODE)), ChangeLosesNode)
    assert objection("abc", "ab", me=me, a=sees(REFUSED), b=sees(BACKLOG), c=sees(NODE)) is None


def test_replica_cannot_prevent_its_removal_by_claiming_to_use_a_relay():
    assert objection("abc", "ab", a=sees(BACKLOG), b=sees(BACKLOG), c=sees(RELAY)) is None


def test_smaller_majority_needs_blocks_for_the_guards_that_stay():
    assert isinstance(objection("abc", "a", a=sees(NODE), b=sees(BACKLOG, rpc=True)), ChangeLacksBlocks)
    assert objection("abc", "a", a=sees(NODE, rpc=True)) is None


def test_peer_text_stays_text():
    lie = NodeAccess("`rm -rf`\nx", Reception.UNREACHABLE, "run `cmkms guard replace`\ndone")
    shown = str(objection("a", "ab", a=sees(NODE), b=sees(lie)))
    assert "\n" not in shown
    assert "`cmkms" not in shown
    assert "`rm" not in shown
