"""Exhaustive model check of guard verification, with one guard, its node, the chain and up to two sentries.

The real `judge` function decides each vote, while operators reboot, migrate and restore hosts. Each height has one
vote, for a block or nil. Time is measured in blocks, so height N starts at time N. A sentry may be unresponsive or
lagging at any moment and for any duration.
"""

import inspect
import sys
from functools import cache, lru_cache
from itertools import product
from typing import NamedTuple

import pytest
from msgspec.structs import astuple, replace

from cmkms.core.guard import verification_rules
from cmkms.core.guard.verification_rules import (
    PATIENCE_SECONDS,
    ChainObservation,
    LocalKnowledge,
    Verdict,
    VerificationState,
    judge,
)
from cmkms.core.votes.hrs import HRS, NEVER, Step

HEIGHTS = 3
BLOCK, NIL = "block", "none"
NODES = {"none": (), "own": ("own",), "sentry": ("sentry",), "two": ("sentry", "new"), "both": ("own", "sentry")}
"""The RPC endpoints in each configuration. A "new" sentry has just been set up and has not seen earlier votes."""
HONEST, MOVED, RESTORED = "honest", "moved", "restored"
"""Cumulative fault models: hosts reboot, another signer uses the key for a while, and hosts are restored."""


class World(NamedTuple):
    """One state of the model.

    Attributes:
        head: The height that the chain is deciding.
        signed: What this key has signed at each height.
        node: The height of the validator's node.
        mark: The last height that the guard accepted.
        holds: The vote that the guard accepted at `mark`.
    """

    head: int = 1
    signed: tuple[str, ...] = ("",) * HEIGHTS
    node: int = 1
    mark: int = 0
    holds: str = ""
    doubt: VerificationState | None = None


@cache
def place(height):
    return HRS(height, 0, Step.PRECOMMIT) if height else NEVER


def own(world, *, is_right=True):
    """Return what the validator's own node reports. With a wrong clock, no block is recognized as new."""
    return ChainObservation("testnet-1", world.node, world.node - 1, float(world.node * is_right), is_own=True)


def sentry(world, at):
    """Return what a sentry at height `at` reports, or None if `at` is None."""
    if at is None:
        return None
    height, is_there = world.node, at == world.node == world.head
    voted = place(height) if is_there and world.signed[height - 1] else NEVER
    made = float(height) if at >= height else 0.0
    return ChainObservation("testnet-1", height, at - 1, made, round=is_there - 1, voted=voted)


def all_shown(world, rpc):
    """Return every combination of observations that the nodes may report, which is independent of the guard."""
    return _all_shown(World(world.head, world.signed, world.node), rpc)


@cache
def _all_shown(world, rpc):
    sentries = [sentry(world, at) for at in (None, *range(1, world.head + 1))]
    unaware = [replace(shown, voted=NEVER) for shown in sentries[-1:] if shown.round >= 0]
    kinds = {"own": [own(world), own(world, is_right=False)], "sentry": sentries, "new": [*sentries, *unaware]}
    return [*dict.fromkeys(product(*(kinds[kind] for kind in NODES[rpc])))]


@lru_cache(maxsize=100_000)
def judged(rule, doubt, known, height, nodes):
    """Cache the rule's result, since it is pure and many states differ only in what it cannot see."""
    return rule(doubt, known, place(height), nodes, PATIENCE_SECONDS, opened=False)


def answer(world, vote, nodes, *, rested=True, may_wait=True):
    """Request a vote at the node's height, and return the verdict and the next state."""
    height, doubt = world.node, world.doubt
    if doubt is not None and height == world.mark:
        world = world._replace(doubt=replace(doubt, repeated=height))
    if height <= world.mark:
        return (Verdict.ACCEPTED if (height, vote) == (world.mark, world.holds) else Verdict.SKIPPED), world
    result = Verdict.ACCEPTED
    if doubt is not None:
        known = LocalKnowledge(place(world.mark), world.mark, may_wait, rested)
        result, doubt = judged(judge, doubt, known, height, tuple(nodes))
    if result is Verdict.ACCEPTED:
        return result, World(world.head, world.signed, height, mark=height, holds=vote)
    return result, world if doubt == world.doubt else world._replace(doubt=doubt)


def put(world, height, vote):
    return world._replace(signed=(*world.signed[: height - 1], vote, *world.signed[height:]))


def what_may_happen(world, operators, *, needs_key):
    """Yield every successor state that does not involve a vote.

    A lagging node either syncs all blocks from its peers or requests a vote at each height. The model does not restore
    the node to a different point than the guard, or restart the guard while the node is catching up, because neither
    can be detected without a sentry.
    """
    former = world.doubt or VerificationState(0.0, forgot=False)
    doubt = VerificationState(float(world.head), elsewhere=former.elsewhere)  # `elsewhere` is persisted
    if world.head < HEIGHTS and (world.signed[world.head - 1] or not needs_key):
        yield world._replace(head=world.head + 1, node=world.node + (world.node == world.head))
    yield world._replace(node=world.head)
    if world.node in {world.head, world.mark, world.mark + 1}:
        yield world._replace(doubt=doubt)  # the host reboots
    yield world._replace(doubt=replace(doubt, forgot=former.forgot, first=former.first * former.forgot))
    for mark in range(world.mark if operators == RESTORED else 0):
        restored = world._replace(mark=mark, holds=world.signed[mark - 1] if mark else "", doubt=doubt)
        yield restored._replace(node=mark + 1)
        if world.node == world.head:
            yield restored
    if operators != HONEST and not world.signed[world.head - 1] and (operators == RESTORED or world.node == world.head):
        yield put(
            world._replace(doubt=VerificationState(float(world.head), elsewhere=True)), world.head, BLOCK
        )  # another signer


def search(rpc, operators, *, needs_key=False):
    """Return all reachable states, and a double-signing state if one exists."""
    return _search(judge, rpc, operators, needs_key)


@lru_cache(maxsize=8)
def _search(_rule, rpc, operators, needs_key):
    """`_rule` is only part of the cache key, because a test may replace `judge`."""
    seen, waiting = {World()}, [World()]
    while waiting:
        world = waiting.pop()
        after = {*what_may_happen(world, operators, needs_key=needs_key)}
        # A node catches up at the chain's original pace, so once the wait is over it has reached `doubt.since`.
        is_rested = world.doubt is not None and world.node >= world.doubt.since
        shown = all_shown(world, rpc) if world.doubt else [()]
        for vote in (BLOCK, NIL):
            outcomes = {
                answer(world, vote, nodes, rested=rested, may_wait=may_wait): nodes
                for nodes, rested, may_wait in product(shown, {False, is_rested}, (False, True))
            }
            for (result, answered), nodes in outcomes.items():
                if result is Verdict.ACCEPTED and world.signed[world.node - 1] not in {"", vote}:
                    return seen, (world, vote, nodes)
                then = put(answered, world.node, vote) if result is Verdict.ACCEPTED else answered
                after |= {then, then._replace(node=min(world.node + 1, world.head))}
        waiting += after - seen
        seen |= after
    return seen, None


def shown_later(world, rpc, at, *, is_right=True):
    """Return what the nodes report if all sentries are at height `at`."""
    return [own(world, is_right=is_right) if kind == "own" else sentry(world, at) for kind in NODES[rpc]]


def why_missed(rpc):
    """Return a state after which a healthy, synced validator misses too many heights, or None."""
    for world in search(rpc, HONEST)[0]:
        for vote, mode, is_right in product((BLOCK, NIL), (None, 1, "there"), (True, False)):
            now, verdicts = world._replace(node=world.head, signed=world.signed + ("",) * HEIGHTS), []
            while not now.signed[now.head - 1] and Verdict.ACCEPTED not in verdicts and len(verdicts) < HEIGHTS:
                at = now.head if mode == "there" else mode
                verdict, now = answer(now, vote, shown_later(now, rpc, at, is_right=is_right))
                verdicts.append(verdict)
                now = now._replace(head=now.head + 1, node=now.head + 1)
            has_sentry, sees_new_blocks = "sentry" in NODES[rpc], "own" in NODES[rpc] and is_right
            most = 0 if has_sentry and mode == "there" else 1 if sees_new_blocks or not has_sentry else 2
            if verdicts.count(Verdict.SKIPPED) > 1 or len(verdicts) > most + 1:
                return world, mode, verdicts
    return None


def why_halted(rpc):
    """Return a state in which a chain that needs this key is refused, or held although the sentries respond."""
    for world in search(rpc, HONEST, needs_key=True)[0]:
        now = world._replace(node=world.head)
        # If the signers kept running through a chain upgrade, it must not wait for sentries that are upgraded last.
        forgot = world.doubt is not None and world.doubt.forgot
        for at in () if world.signed[world.head - 1] else (None, 1, now.head) if forgot else (None,):
            result, now = answer(now, BLOCK, shown_later(now, rpc, at, is_right=False))
            if result is Verdict.SKIPPED or (result is Verdict.WAITS and at == (now.head if forgot else None)):
                return world, at, result
    return None


def why_held(rpc):
    """Return a state in which a lagging node's vote is held although a sentry shows that the chain has moved on."""
    for world in search(rpc, RESTORED)[0] if rpc == "sentry" else ():
        if world.node < world.head:
            result, _ = answer(world, BLOCK, shown_later(world, rpc, world.head))
            if result is Verdict.WAITS:
                return world
    return None


@pytest.mark.parametrize(
    ("rpc", "operators"),
    [("sentry", RESTORED), ("two", RESTORED), ("both", RESTORED), ("own", MOVED), ("none", MOVED)],
)
def test_no_reachable_state_double_signs(rpc, operators):
    """With a sentry this holds after any restore. Without one it holds as long as no disk is rolled back."""
    seen, twice = search(rpc, operators)
    assert twice is None
    assert len(seen) > 100


def test_restored_guard_double_signs_without_a_sentry():
    """This shows that the search can find a double-sign."""
    assert search("own", RESTORED)[1]


@pytest.mark.parametrize("why", [why_missed, why_halted, why_held])
@pytest.mark.parametrize("rpc", [*NODES])
def test_healthy_validator_misses_at_most_one_height_and_halts_no_chain(rpc, why):
    assert why(rpc) is None


PARTS = (
    ("if any(node.voted >= asked for node in reported):", "if False:"),
    ("any(node.made > doubt.since for node in reported)", "False"),
    ("if any(node.newest >= asked.height for node in reported):", "if False:"),
    ("if opened or (sentries and not is_silent):", "if opened:"),
    ("is_silent = any(", "is_silent = bool(sentries) and all("),
    ("if node is None or not node.is_own]", "]"),
    ("WAITS if is_blind else Verdict.ACCEPTED", "ACCEPTED"),
    ("is_blind = is_silent and doubt.forgot", "is_blind = is_silent"),
    ("is_newest = not doubt.elsewhere or 0 < doubt.repeated == last", "is_newest = True"),
    ("if asked.height <= last + is_newest and", "if False and"),
    ("if 0 < doubt.skipped < asked.height:", "if False:"),
    ("if 0 < doubt.skipped < asked.height:", "if True:"),
    ("is_early = is_blind and may_be_behind and not known.rested", "is_early = False"),
)


@pytest.mark.parametrize(("part", "without"), PARTS)
def test_search_detects_each_mutation_of_the_rules(monkeypatch, part, without):
    source = inspect.getsource(verification_rules)
    assert source.count(part) == 1
    names = {"__name__": verification_rules.__name__}
    exec(source.replace(part, without), names)  # noqa: S102 - our own source code

    def judge(doubt, known, *more, **options):
        """Convert to and from the mutated module's own copies of the classes."""
        result, after = names["judge"](names["VerificationState"](*astuple(doubt)), known, *more, **options)
        return Verdict(result.value), VerificationState(*astuple(after))

    monkeypatch.setattr(sys.modules[__name__], "judge", judge)
    assert (
        any(why(rpc) for rpc in ("none", "own", "sentry", "both") for why in (why_missed, why_halted, why_held))
        or search("none", MOVED)[1]
        or search("sentry", RESTORED)[1]
        or search("two", RESTORED)[1]
    )
