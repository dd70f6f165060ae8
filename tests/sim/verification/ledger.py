"""What a guard has been through and has been shown, and the answer that SAFETY therefore requires of it.

This is the specification against which every answer is checked. It shares no code or constant with the guard, and never
reads the guard's trust. The double-sign trials in turn check the specification against what the key has really signed.
"""

import math
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

ACCEPTS = "accepts"
HOLDS = "holds"
REFUSES = "refuses"
SIGNING = "signing"
INTACT = "intact"
RESTORED = "possibly restored"
HANDED_OVER = "handed over"
WAIT_SECONDS = 3
OWN_TIP_SECONDS = 0.25
PAUSE_SECONDS = 2
STEP_SECONDS = 1
MARKER_SECONDS = 60
PRECOMMIT = 3


class Endpoint(Struct, frozen=True):
    """What an endpoint has shown. Only `is_own` and `needs_key` outlast an interruption."""

    is_own: bool = False
    needs_key: bool | None = None
    blocks: object = None
    position: tuple | None = None


class Tips(Struct, frozen=True):
    """Each endpoint's first tip after `since`, and whether its last commit was dated later.

    Heights from `unsigned_from` on had not begun at that time.
    """

    since: float = 0
    shown: tuple = ()
    unsigned_from: int | None = None

    def with_tip(self, name, blocks, wall_offset, ledger):
        """A block is new if it is dated after `since`, is not below the watermark, and its endpoint had a lower tip.

        The filters also require that no endpoint with such dates had it at first.
        """
        first, was_recent = dict(self.shown).get(name, (blocks.newest, False))
        is_recent = blocks.made is not None and blocks.made > self.since + wall_offset
        if not ledger.has_filters or (is_recent and not was_recent):
            first = min(first, blocks.newest)  # A lower block with a later date means that the endpoint changed chains.
        shown = dict(self.shown) | {name: (first, is_recent)}
        block = min(blocks.newest, blocks.height - 1)
        after = replace(self, shown=tuple(sorted(shown.items())))
        others = [tip for tip, counts in shown.values() if counts and ledger.has_filters]
        if not is_recent or block <= max([first, *others]) or block < ledger.watermark_height:
            return after
        height = block + (1 if blocks.commit_round == 0 else 2)
        return replace(after, unsigned_from=min(height, self.unsigned_from or height))

    def proves(self, height):
        return self.unsigned_from is not None and height >= self.unsigned_from


class Request(NamedTuple):
    """A request at the monotonic time `now`. `last` is the key's last vote, as far as the guard can know.

    `remembered` is the watermark, or None unless the key's last signer has recorded it.
    """

    hrs: object
    now: float
    last: object
    reset: object
    is_first_after_reset: bool
    remembered: object


class Ledger(Struct, frozen=True, cache_hash=True):
    """The fields from `tips` onward describe the time after the last interruption, except for `earlier_tips`.

    Those began with the node's first connection, and outlast its reconnections. After a handover, `tips` begin only
    when a replica reports the node. Without `has_filters`, only the proof rule applies, which ignores the node.
    `watermark_height` is from the last interruption that was not a reconnection. `has_state_file` is set from an
    activation with a state file until the process ends, or the key or the membership changes hands.
    `is_also_restored` means that a guard which was handed over may have been restored as well.
    """

    rpc: tuple
    has_filters: bool
    standing: str = RESTORED
    has_node: bool = False
    endpoints: tuple = ()
    shown_vote: object = None
    interrupted_at: float = 0
    tips: Tips = Tips()
    watermark_height: int = 0
    earlier_tips: Tips | None = None
    confirmed: int | None = None
    once_confirmed: int | None = None
    has_state_file: bool = False
    is_also_restored: bool = False
    skipped: int | None = None
    deadlines: frozenset = frozenset()
    timed_out: frozenset = frozenset()

    @property
    def has_lost_nothing(self):
        return self.standing in {SIGNING, INTACT}

    @property
    def may_be_restored(self):
        return self.standing is RESTORED or self.is_also_restored

    @property
    def misses_node(self):
        return self.has_filters and not self.has_node

    def has_lost_nothing_at(self, height):
        if self.has_lost_nothing or self.tips.proves(height):
            return True
        return self.standing is RESTORED and self.earlier_tips is not None and self.earlier_tips.proves(height)

    def cleared(self, standing, *, has_node=False):
        return Ledger(self.rpc, self.has_filters, standing, has_node)

    def interrupted(self, now, standing=None):
        standing = standing or (INTACT if self.standing is SIGNING else self.standing)
        endpoints = tuple((name, Endpoint(one.is_own, one.needs_key)) for name, one in self.endpoints)
        tips = Tips(math.inf if standing is HANDED_OVER and self.has_filters else now)
        return replace(
            self.cleared(standing, has_node=self.has_node),
            endpoints=endpoints,
            shown_vote=self.shown_vote,
            interrupted_at=now,
            tips=tips,
            watermark_height=self.watermark_height,
            has_state_file=self.has_state_file,
            is_also_restored=standing is HANDED_OVER and self.may_be_restored,
        )

    def with_reported_node(self, now):
        return replace(self, tips=Tips(now)) if self.tips.since == math.inf else self

    def with_node(self, now, *, has_node):
        """A confirmation survives the node's return. A reconnection loses no votes, so earlier tips keep counting."""
        earlier = self.earlier_tips or (self.tips if self.has_node and not self.has_lost_nothing else None)
        return replace(
            self.interrupted(now),
            has_node=has_node,
            confirmed=self.confirmed if has_node else None,
            once_confirmed=self.once_confirmed,
            earlier_tips=earlier,
        )

    def noting(self, **facts):
        """A guard that is signing gathers no evidence."""
        return self if self.standing is SIGNING else replace(self, **facts)

    def with_blocks(self, name, blocks):
        endpoints = self._updated(name, is_own=blocks.is_own, needs_key=blocks.needs_key, blocks=blocks)
        return replace(self, endpoints=endpoints)

    def with_votes(self, name, votes):
        after = self.noting(endpoints=self._updated(name, position=votes.position))
        is_new = votes.voted and not (self.shown_vote and self.shown_vote >= votes.voted)
        return after.noting(shown_vote=votes.voted, timed_out=frozenset()) if is_new else after

    def with_tip(self, name, blocks, wall_offset):
        if blocks.is_lagging or self.misses_node:
            return self
        earlier = self.earlier_tips and self.earlier_tips.with_tip(name, blocks, wall_offset, self)
        return self.noting(tips=self.tips.with_tip(name, blocks, wall_offset, self), earlier_tips=earlier)

    def _endpoint(self, name):
        return dict(self.endpoints).get(name) or Endpoint()

    def _updated(self, name, **facts):
        return tuple(sorted((dict(self.endpoints) | {name: replace(self._endpoint(name), **facts)}).items()))

    @property
    def sentries(self):
        return frozenset(self.rpc).difference([name for name, one in self.endpoints if one.is_own])

    def silent(self, hrs):
        return self.sentries.difference([name for name, one in self.endpoints if reaches(one.position, hrs)])

    def awaited(self, hrs, now):
        """Return the sentries that must be given more time to object."""
        return self.silent(hrs) - self.timed_out if now < self._deadline(hrs, now) else frozenset()

    def _deadline(self, hrs, now):
        return dict(self.deadlines).get(hrs.height, now + WAIT_SECONDS)

    def answered(self, request):
        """Return the ledger after a request above the watermark, the required answer, and the reason for it."""
        if self.standing is SIGNING:
            return self, ACCEPTS, "nothing has interrupted it"
        hrs = request.hrs
        now = request.now
        skipped = self.skipped
        is_committed = any(shows_commit(one.blocks, hrs.height, request.reset) for _, one in self.endpoints)
        if self.has_filters:
            required = self._by_evidence(request, is_committed) or self._by_record(request)
        else:
            required = self._by_proof(request)
        if required is None:
            required = (REFUSES, "the key has missed a height")
            skipped = hrs.height
        if required[0] is ACCEPTS:
            return replace(self.interrupted(0, SIGNING), shown_vote=None), *required
        deadline = self._deadline(hrs, now)
        silent = self.silent(hrs)
        timed_out = silent if now >= deadline and not is_committed else silent & self.timed_out
        deadlines = self.deadlines | {(hrs.height, deadline)}
        return replace(self, deadlines=deadlines, timed_out=timed_out, skipped=skipped), *required

    def _by_proof(self, request):
        height = request.hrs.height
        if self.has_lost_nothing_at(height):
            return ACCEPTS, "it has lost nothing there"
        if self.confirmed and height >= self.confirmed:
            return ACCEPTS, "an operator has confirmed the height"
        if self._awaits_key(request):
            return ACCEPTS, "the chain needs the key, and it remembers the latest block"
        if self.relies_on_state_file:
            return ACCEPTS, "an operator vouches for its state file"
        return HOLDS, "it has no proof"

    @property
    def relies_on_state_file(self):
        return self.has_state_file and not self.rpc

    def _awaits_key(self, request):
        height = request.hrs.height
        remembered = request.remembered
        shown = [self._endpoint(name).blocks for name in self.rpc]
        if not shown or not remembered or any(_has_block(one.blocks, height) for _, one in self.endpoints):
            return False
        if not all(one and one.needs_key and not one.is_lagging and one.newest == height - 1 for one in shown):
            return False
        if self.may_be_restored and not any(one.is_from_sentry or one.is_only_validator for one in shown):
            return False
        position = remembered.height, remembered.round, remembered.step
        return all(not one.newest or position >= (one.newest, one.commit_round, PRECOMMIT) for one in shown)

    def _by_evidence(self, request, is_committed):
        hrs = request.hrs
        shown = self.shown_vote
        if shown and shown >= hrs:
            return REFUSES, "a sentry has shown this vote or a later one"
        suggests_other_signer = shown and shown > request.last and hrs.height - shown.height < 2
        if self.tips.proves(hrs.height) and not suggests_other_signer:
            return ACCEPTS, "it has seen a new block"
        if is_committed:
            return REFUSES, "the height is committed"
        if self.awaited(hrs, request.now):
            return HOLDS, "a sentry still has time to object"
        is_round_in_doubt = suggests_other_signer and (shown.height, shown.round) >= (hrs.height, hrs.round)
        if self.confirmed and hrs.height >= self.confirmed and not is_round_in_doubt:
            return ACCEPTS, "an operator has confirmed the height"
        if self.has_lost_nothing and request.is_first_after_reset and not is_round_in_doubt:
            return ACCEPTS, "an operator has reset the watermark"
        if self._awaits_key(request) and not self.silent(hrs) and not suggests_other_signer:
            return ACCEPTS, "the chain needs the key and no sentry objects"
        if self.has_lost_nothing or (self.has_lost_nothing_at(hrs.height) and not suggests_other_signer):
            has_no_objection = self.sentries and not self.silent(hrs)
            return (ACCEPTS, "it has lost nothing there and no sentry objects") if has_no_objection else None
        return None if self.relies_on_state_file else self._without_proof(hrs, request.now)

    def _without_proof(self, hrs, now):
        needs = {name: one.needs_key for name, one in self.endpoints if not _has_block(one.blocks, hrs.height)}
        if not self.rpc:
            return HOLDS, "it has no proof and no source of blocks"
        if any(one.position and one.position[0] == hrs.height for _, one in self.endpoints):
            return HOLDS, "it has no proof and a sentry is at this height"
        if True in needs.values() and False not in needs.values():
            return HOLDS, "it has no proof and the chain needs the key"
        own = [one.blocks for name, one in self.endpoints if one.is_own and name in self.rpc]
        has_just_arrived = now < self._deadline(hrs, now) - WAIT_SECONDS + OWN_TIP_SECONDS
        if has_just_arrived and any(not blocks or blocks.dated < hrs.height - 1 for blocks in own):
            return HOLDS, "its own node is about to show the block before this height"
        return REFUSES, "it has no proof and the node must advance"

    def _by_record(self, request):
        height = request.hrs.height
        last = request.last.height
        if height <= last + 1 or height == self.once_confirmed or not last:
            return ACCEPTS, "the request continues its record"
        return (ACCEPTS, "it has skipped a height") if self.skipped and height > self.skipped else None


def reaches(position, hrs):
    return position is not None and position[0] == hrs.height and position[1] >= hrs.round


def shows_commit(blocks, height, reset):
    """After a reset, a commit counts only if the response can be placed on the new chain."""
    if reset is None or not _has_block(blocks, height):
        return _has_block(blocks, height)
    dated_at = (blocks.height <= height and blocks.made) if reset.is_exact else blocks.newest_at
    return int(dated_at or 0) > reset.at


def _has_block(blocks, height):
    return blocks is not None and blocks.newest >= height
