"""The model of a chain: when its blocks were committed, what the key has signed, and what an endpoint may show."""

from itertools import product
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from tests.sim.verification.hosts import memoized
from tests.support.guard_records import CHAIN, NOW

GENESIS = NOW - 1000
OWN_NODE = "own node"
SENTRY = "sentry"
SECOND_SENTRY = "second sentry"
MAIN_VIEWS = 3
"""The first views of a sentry: it is current, silent, or at the requested height without any votes."""
_OLD_TIP = 1000


class Response(NamedTuple):
    """`is_stale` means that the query was sent before the guard's last interruption."""

    endpoint: str
    shown: object
    is_stale: bool = False
    is_for_other_key: bool = False


class Chain(Struct, frozen=True, cache_hash=True):
    """`commits[h]` is when block h was committed, and `votes` holds the HRS of everything that the key has signed.

    The endpoints show a commit from a later round for the blocks in `later_rounds`.
    """

    needs_key: bool
    was_reset: bool = False
    commits: tuple = (GENESIS,)
    votes: frozenset = frozenset()
    later_rounds: frozenset = frozenset()
    is_only_validator: bool = False

    @property
    def head(self):
        """The height that is being voted on."""
        return len(self.commits)

    def blocks(self, endpoint, tip, height):
        """Return the response of an endpoint at `tip`. A block's timestamp is the commit time of its predecessor."""
        dated = min(tip, height - 1)
        made = self.commits[dated] if dated else None
        newest_at = self.commits[tip - 1] if tip else None
        shown = ChainObservation(CHAIN, height, tip, made, endpoint == OWN_NODE, self.needs_key, newest_at)
        shown = replace(shown, is_from_sentry=endpoint != OWN_NODE, is_only_validator=self.is_only_validator)
        return Response(endpoint, replace(shown, commit_round=int(dated in self.later_rounds)))


def _altered(response, **changes):
    return response._replace(shown=replace(response.shown, **changes))


def _on_old_chain(response, height):
    """The old chain has kept going, so only its early blocks give it away."""
    made = GENESIS + 1 if height > 1 else None
    return _altered(response, height=height, newest=_OLD_TIP, made=made)


@memoized
def tips(chain, endpoint):
    """Return what an endpoint may show while it is watched, by description."""
    shown = [chain.blocks(endpoint, tip, tip + 1) for tip in range(chain.head)]
    found = {f"shows block {tip}": (shown[tip],) for tip in range(chain.head)}
    found |= {f"advances to block {tip}": (shown[tip - 1], shown[tip]) for tip in range(1, chain.head)}
    last = shown[-2:]
    found["advances while syncing"] = tuple(_altered(one, is_lagging=True) for one in last)
    found["advances to an undated commit"] = tuple(_altered(one, made=None) for one in last)
    found["advances on another chain"] = tuple(_altered(one, chain_id="other", made=2 * NOW) for one in last)
    found["advances from a stale response"] = last[0]._replace(is_stale=True), last[-1]
    found["advances for another key"] = tuple(
        _altered(one, needs_key=True)._replace(is_for_other_key=True) for one in last
    )
    if chain.was_reset and endpoint != OWN_NODE:
        found["shows the old chain"] = (_on_old_chain(last[-1], _OLD_TIP + 1),)
    return found


@memoized
def views(chain, endpoints, hrs, count=None):
    """Return the first `count` ways in which the endpoints may respond to a query about `hrs`, by description."""
    own = (chain.blocks(OWN_NODE, hrs.height - 1, hrs.height),) if OWN_NODE in endpoints else ()
    if SENTRY not in endpoints:
        return {"no sentry": own, "no response": ()} if own else {"no sentry": ()}
    first = _sentry_views(chain, SENTRY, hrs)
    found = {f"sentry {text}": shown for text, shown in first.items()}
    if SECOND_SENTRY in endpoints:
        second = _sentry_views(chain, SECOND_SENTRY, hrs)
        found = {f"both sentries {text}": shown + second[text] for text, shown in first.items()}
        for text, other in product(list(first)[:MAIN_VIEWS], second):
            found[f"one sentry {text}, the other {other}"] = first[text] + second[other]
        blocks, *votes = second["current"]
        disputed = (*first["current"], _altered(blocks, needs_key=not chain.needs_key), *votes)
        found["the sentries disagree on the voting power"] = disputed
    distinct = {}
    for text, shown in list(found.items())[:count]:
        distinct.setdefault(own + shown, text)
    return {text: shown for shown, text in distinct.items()}


def healthy_view(chain, endpoints, hrs):
    return next(iter(views(chain, endpoints, hrs, MAIN_VIEWS).values()))


def _sentry_views(chain, name, hrs):
    def at(tip, voted=None, round_=hrs.round):
        blocks = chain.blocks(name, tip, hrs.height)
        return (blocks, Response(name, VoteObservation((tip + 1, round_), voted))) if tip < hrs.height else (blocks,)

    latest = max((vote for vote in chain.votes if vote.height == chain.head), default=None)
    found = {"current": at(chain.head - 1, latest), "silent": (), "without votes": at(hrs.height - 1)}
    found |= {f"at block {tip} without votes": at(tip) for tip in range(chain.head)}
    # Only the last vote of a subset is reported, so this covers every subset.
    near = sorted(vote for vote in chain.votes if 0 <= hrs.height - vote.height <= 1)
    found |= {f"showing {vote}": at(vote.height - 1, vote) for vote in near}
    (blocks, votes) = at(hrs.height - 1)
    failed = Response(name, VoteObservation())
    found["a round behind"] = at(hrs.height - 1, round_=hrs.round - 1)
    found["with a provisional commit"] = _altered(blocks, made=blocks.shown.made and blocks.shown.made - 0.5), votes
    found["without the voting power"] = _altered(blocks, needs_key=None), votes
    if chain.needs_key:
        found["balanced to the own node"] = _altered(blocks, is_from_sentry=False), votes
    found["syncing"] = _altered(found["current"][0], is_lagging=True), failed
    found["stale"] = blocks._replace(is_stale=True), votes._replace(is_stale=True)
    found["on another chain"] = _altered(blocks, chain_id="other", newest=_OLD_TIP), failed
    if chain.was_reset:
        found["on the old chain"] = (_on_old_chain(found["current"][0], hrs.height),)
    return found
