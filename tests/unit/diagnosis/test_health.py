"""Evaluating a chain's health, on which the status, readiness probes and alerts are all based."""

import pytest
from msgspec import structs

from cmkms.common.reports import NodeSeen
from cmkms.core.votes.hrs import HRS, Step
from cmkms.diagnosis.status import obstacles
from cmkms.diagnosis.status.obstacles import NIL_HEIGHTS, ChainView
from cmkms.monitoring.health import Participant
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems import Remedy
from cmkms.problems.guards import NoShare, Offline
from cmkms.problems.keys import KeyNotRead
from cmkms.problems.membership import Inactive
from cmkms.problems.signing import (
    AtReplica,
    ChainReset,
    Electing,
    KeyFails,
    LeaderCutOff,
    NodeBehind,
    NodePerhapsTaken,
    NodeTaken,
    NodeTooHigh,
    OldSignerSigns,
    StartsLater,
    TooFew,
    UnansweredWithoutReplica,
)
from tests.support.reports import sign_event
from tests.support.statuses import CHAIN, evaluate_chain


def find_obstacles(view):
    return obstacles.find_obstacles(CHAIN, view)


A, B, C = parts = (Participant("a"), Participant("b"), Participant("c"))
GONE = Participant("c", Offline(), is_offline=True)
NO_SHARE = Participant("c", key=NoShare())
BOTH_GONE = (A, Participant("b", Offline(), is_offline=True), GONE)
KEYS_GONE = (A, Participant("b", key=KeyNotRead()), Participant("c", key=KeyNotRead()))

SIGNED = [
    ("all are there", ChainView(parts, 2), 1, "and 1 more replica can fail"),
    ("one is gone", ChainView((A, B, GONE), 2), 0, "but signing will stop if one more replica fails"),
    ("it is alone", ChainView((A,), 1), 0, "with a as the only replica"),
    ("all three sign together", ChainView(parts, 3, shared=True), 0, "but signing will stop if one more replica fails"),
    (
        "one has no share",
        ChainView((A, B, NO_SHARE), 2, shared=True),
        0,
        ("but signing will stop if one more replica fails"),
    ),
    (
        "the others' keys are out of reach",
        ChainView(KEYS_GONE, 2),
        0,
        ("but signing will stop if one more replica fails"),
    ),
    (
        "it has yet to join the others",
        ChainView(parts, 2, precondition=Inactive(), leader="b"),
        1,
        "and 1 more replica can fail",
    ),
    (
        "the leader reaches more than we do",
        ChainView(BOTH_GONE, 2, leader="b"),
        0,
        ("but signing will stop if one more replica fails"),
    ),
]


@pytest.mark.parametrize(("view", "spare", "prospects"), [row[1:] for row in SIGNED], ids=[row[0] for row in SIGNED])
def test_can_sign_with_expected_fault_tolerance(view, spare, prospects):
    chain = evaluate_chain(view)
    assert (chain.can_sign, chain.spare) == (True, spare)
    assert chain.prospects.startswith(prospects)


TOO_FEW = TooFew(needed=2, members=3, lacking=(AtReplica("b", Offline()), AtReplica("c", Offline())))
UNSIGNED = [
    ("it has yet to begin", ChainView(parts, 2, precondition=Inactive(), is_able=False), Inactive()),
    (
        "it is alone, and has yet to begin",
        ChainView((A,), 1, precondition=Inactive(), why_no_leader=Electing()),
        Inactive(),
    ),
    ("two are gone", ChainView(BOTH_GONE, 2, is_able=False), TOO_FEW),
    ("two are gone, nobody leads", ChainView(BOTH_GONE, 2, why_no_leader=Electing()), TOO_FEW),
    ("an election", ChainView(parts, 2, why_no_leader=Electing()), Electing()),
    ("its key is out of reach", ChainView(parts, 2, is_able=False, key=KeyNotRead()), KeyFails(KeyNotRead())),
    (
        "the leader reaches fewer than we do",
        ChainView(parts, 2, leader="b", is_able=False),
        LeaderCutOff("b"),
    ),
    (
        "too few shares",
        ChainView((A, GONE, Participant("b", key=NoShare())), 2, shared=True, is_able=False),
        TooFew(needed=2, members=3, lacking=(AtReplica("c", Offline()), AtReplica("b", NoShare()))),
    ),
]


SERVED, WAITS, WAITED = (
    NodeSeen("c-1", "tcp://n", state, seconds) for state, seconds in (("served", 60), ("waits", 3), ("waits", 60))
)
AT_ANOTHER = structs.replace(SERVED, address="tcp://m")
HAS_ANOTHER = NodeTaken("tcp://n")
NODES = [
    ("one serves it, the others wait", {"a": (SERVED,), "b": (WAITED,), "c": (WAITED,)}, True, None),
    ("it takes the next one", {"a": (WAITS,), "b": (WAITED,), "c": (WAITED,)}, True, None),
    ("a forgotten signer has it", {"a": (WAITED,), "b": (WAITED,), "c": (WAITED,)}, False, HAS_ANOTHER),
    ("it has one of two nodes", dict.fromkeys("abc", (WAITED, AT_ANOTHER)), True, HAS_ANOTHER),
    ("one of them is another's node, by its address", {"a": (WAITED,), "b": ()}, True, None),
]


@pytest.mark.parametrize(("nodes", "can_sign", "alarm"), [row[1:] for row in NODES], ids=[row[0] for row in NODES])
def test_node_that_accepts_no_replica_is_assumed_to_use_another_signer(nodes, can_sign, alarm):
    health = find_obstacles(ChainView(parts, 2, nodes=nodes))
    assert (health.obstacle, health.danger) == (None if can_sign else alarm, alarm)
    assert not find_obstacles(ChainView(parts, 2, nodes=nodes, precondition=Inactive())).danger


def test_replica_that_reaches_no_node_adds_no_fault_tolerance():
    """This exposes a firewall that admits only one replica before that replica fails."""
    away = NodeSeen("c-1", "tcp://n", "away", 3)
    gone = NodeSeen("c-1", "tcp://n", "away", 60)
    assert evaluate_chain(ChainView(parts, 2, nodes={"a": (SERVED,), "b": (away,), "c": (away,)})).spare == 1
    chain = evaluate_chain(ChainView(parts, 2, nodes={"a": (SERVED,), "b": (gone, WAITED), "c": (gone,)}))
    assert (chain.spare, sum(bool(part.node) for part in chain.participants)) == (1, 1)
    both = evaluate_chain(ChainView(parts, 2, nodes={"a": (SERVED,), "b": (gone,), "c": (gone,)}))
    assert (both.can_sign, both.spare) == (True, 0)
    assert both.participants[1].remedy == Remedy(("cmkms", "doctor"), "b")


def test_disconnected_replicas_are_not_mistaken_for_another_signer():
    """Otherwise every partition would page someone, and every restart would briefly raise the alarm."""
    waited = dict.fromkeys("ab", (WAITED,))
    cut_off = find_obstacles(ChainView(BOTH_GONE, 2, is_able=False, nodes=waited))
    assert (cut_off.obstacle, cut_off.danger) == (TOO_FEW, None)
    left = evaluate_chain(ChainView((A, B, structs.replace(GONE, just_disconnected=True)), 2, nodes=waited))
    assert (left.can_sign, left.verdict.is_danger) == (True, False)
    assert find_obstacles(ChainView((A, B, GONE), 2, nodes=waited)).danger == NodePerhapsTaken("tcp://n", ("c",))


@pytest.mark.parametrize(
    ("standing", "code", "text"),
    [
        (OnChain(is_outside=True), "no-validator", "not in the chain's validator set"),
        (OnChain(is_jailed=True, jailed_until="2026-12-26T11:00:03.000Z"), "jailed", "2026-12-26 11:00:03 UTC"),
        (OnChain(is_jailed=True, is_tombstoned=True), "tombstoned", "can never rejoin"),
    ],
)
def test_validator_whose_votes_do_not_count_is_reported_although_the_replicas_can_sign(standing, code, text):
    chain = evaluate_chain(ChainView(parts, 2, nodes={"a": (SERVED,)}, standing=standing))
    assert (chain.can_sign, chain.verdict.code) == (True, code)
    assert text in chain.notice


@pytest.mark.parametrize(("signed", "is_warned"), [(20, True), (0, False), (None, False)])
def test_inactive_cluster_warns_while_the_old_signer_signs(signed, is_warned):
    chain = evaluate_chain(
        ChainView(parts, 2, precondition=Inactive(), is_able=False, awaits_cut_over=True, newest_signed=signed)
    )
    assert (chain.verdict.code, chain.notice) == ("not-ready", str(OldSignerSigns()) if is_warned else "")


def test_starting_height_is_shown_before_the_first_signature():
    alone = ChainView((Participant("a"),), 1, passed=SEALED)
    assert evaluate_chain(alone).prospects == "starting at height 45, with a as the only replica"
    assert evaluate_chain(structs.replace(alone, passed=SIGNED_UP_TO)).prospects == "with a as the only replica"


SEALED = HRS(44, 2**31 - 1, Step.PRECOMMIT)
SIGNED_UP_TO = HRS(44, 0, Step.PRECOMMIT)
ASKED = [
    (SEALED, 30, "sealed", StartsLater(45, 30)),
    (SEALED, 45, "conflict", None),
    (SIGNED_UP_TO, 30, "regression", NodeBehind(30, 44)),
    (SIGNED_UP_TO, 1, "regression", ChainReset("c-1", asked=1, signed=44)),
    (SIGNED_UP_TO, 44, "regression", None),
    (SIGNED_UP_TO, 20_000_000, "ceiling", NodeTooHigh(20_000_000, 44)),
]


@pytest.mark.parametrize(("passed", "height", "reason", "why"), ASKED)
def test_reason_for_refusal_is_shown(passed, height, reason, why):
    refused = sign_event("c-1", "prevote", height=height, result="refused", reason=reason)
    assert find_obstacles(ChainView(parts, 2, passed=passed, refused=refused)).obstacle == why


def test_silent_node_without_new_on_chain_signatures_is_reported_as_hung():
    waited = dict.fromkeys("abc", (structs.replace(WAITED, seconds=300),))
    view = ChainView(parts, 2, passed=HRS(20, 0, Step.PRECOMMIT), nodes=waited)
    assert find_obstacles(view).danger == HAS_ANOTHER
    assert evaluate_chain(structs.replace(view, newest_signed=20)).verdict.code == "node-hangs"


def test_cannot_sign_if_requests_go_unanswered():
    """With two disagreeing nodes and one guard offline, the remaining guards may hold different votes."""
    assert evaluate_chain(ChainView((A, B, GONE), 2, unanswered_seconds=5.0)).can_sign
    health = find_obstacles(ChainView((A, B, GONE), 2, unanswered_seconds=15.2))
    assert health.obstacle == UnansweredWithoutReplica(15.2, (AtReplica("c", Offline()),))


def test_unknown_on_chain_signature_indicates_another_signer():
    """A signature above the watermark is not enough, because it may be our own from before a restore."""
    view = ChainView(parts, 2, passed=HRS(20, 0, Step.PRECOMMIT), newest_signed=21)
    assert not find_obstacles(view).danger
    chain = evaluate_chain(structs.replace(view, signed_elsewhere=21))
    assert (chain.can_sign, chain.verdict.code, chain.verdict.is_danger) == (False, "another-signer", True)


def test_node_that_votes_nil_is_reported():
    """The signer must sign nil votes, but operators tend to blame it for them."""
    chain = evaluate_chain(ChainView(parts, 2, nodes={"a": (SERVED,)}, nil_heights=NIL_HEIGHTS))
    assert (chain.can_sign, chain.verdict.code) == (True, "node-votes-nil")
    assert not evaluate_chain(ChainView(parts, 2, nil_heights=NIL_HEIGHTS - 1)).notice


@pytest.mark.parametrize(("view", "why"), [row[1:] for row in UNSIGNED], ids=[row[0] for row in UNSIGNED])
def test_cannot_sign_with_expected_reason(view, why):
    chain = evaluate_chain(view)
    assert (chain.can_sign, chain.verdict.code, chain.spare) == (False, why.code, 0)
    assert find_obstacles(view).obstacle == why
