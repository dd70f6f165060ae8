"""Seeded bugs in guard verification. The search is told only which deployment to explore, and must find each one."""

from typing import NamedTuple

import pytest
from msgspec.structs import replace

from cmkms.core.guard import liveness_marker, verifier
from cmkms.core.guard import trust_transitions as events
from cmkms.core.guard.block_watch import NOT_BEGUN
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.proof_rule import may_accept
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.verifier import GuardVerifier
from cmkms.core.membership import voting
from cmkms.replica.filters import rules
from cmkms.replica.filters.vote_case import Case
from cmkms.replica.filters.watermark_reset import WatermarkReset
from cmkms.replica.key.imported_vote import ImportedVote
from tests.sim.verification.search import SETUPS, Search


class SeededBug(NamedTuple):
    """Replaces the attribute `name` of `owner` with `value`."""

    owner: object
    name: str
    value: object
    setup: str = "sentry"

    def search(self):
        with pytest.MonkeyPatch.context() as product:
            product.setattr(self.owner, self.name, self.value)
            return Search(SETUPS[self.setup]).run(SETUPS[self.setup].ci)


def _rule(name, applies, setup="sentry"):
    rows = tuple(replace(row, applies=applies) if row.name == name else row for row in rules.RULES)
    return SeededBug(rules, "RULES", rows, setup)


def _proof(rule):
    """Replace the proof rule. The filters are removed, because they would hide the bug."""
    return SeededBug(verifier, "may_accept", rule, "sentry-unfiltered")


def _also_proof(counts):
    return _proof(lambda trust, *request: counts(trust) or may_accept(trust, *request))


def _proof_with(**changes):
    return _proof(lambda trust, *request: may_accept(replace(trust, **changes), *request))


def _with_one_doubt(trust, *request):
    return may_accept(replace(trust, may_have_lost_votes=trust.has_doubt, had_other_signer=False), *request)


def _event(kind, rewrite=None, setup="sentry"):
    """Rewrite every event of this kind, or drop it if there is no `rewrite`."""

    def advance(trust, event, now):
        if not isinstance(event, kind):
            return events.advance(trust, event, now)
        return events.advance(trust, rewrite(event), now) if rewrite else trust

    return SeededBug(verifier, "advance", advance, setup)


def _tip(**changes):
    return _event(events.TipSeen, lambda seen: replace(seen, observation=replace(seen.observation, **changes)))


def _outlives_interruption(field):
    interrupted = events._without_evidence

    def patched(trust, now):
        return replace(interrupted(trust, now), **{field: getattr(trust, field)})

    return SeededBug(events, "_without_evidence", patched)


def _start_trusting(verifier, record, liveness, sequence_at_open, start=GuardVerifier.start):
    verifier.apply(events.Vouched())
    start(verifier, record, liveness, sequence_at_open)


def _adopt_quietly(guard, custody, adopt=Guard.adopt_custody):
    """A guard that never saw the export merely stores the new counter."""
    record = guard.record
    if not (custody.is_ours and record.custody.is_ours):
        adopt(guard, custody)
    elif custody > record.custody:
        guard._write(replace(record, sequence=record.sequence + 1, custody=custody))


def _arm_proven(guard, *arguments, arm=Guard._arm, **options):
    """A guard whose watermark is below the first height starts without `is_unproven`."""
    with pytest.MonkeyPatch.context() as product:
        if not guard.record.hrs.height:
            product.setattr(GuardRecord, "unproven_if_ours", lambda record: record)
        arm(guard, *arguments, **options)


BUGS = {
    "any-response-is-proof": _also_proof(lambda trust: len(trust.nodes) > 1),
    "silence-is-proof": _also_proof(lambda trust: not trust.nodes),
    "earlier-block-rules-out-other-signer": _proof(_with_one_doubt),
    "import-reaches-one-guard": SeededBug(ImportedVote, "compare", lambda *_: None, "cluster"),
    "shown-vote-is-ignored": _rule("already-voted", lambda _: False),
    "commit-is-ignored": _rule("already-committed", lambda _: False),
    "sentry-is-not-awaited": _rule("awaiting-sentry", lambda _: False),
    "wait-has-no-limit": _rule("awaiting-sentry", lambda case: bool(case.silent_sentries)),
    "one-sentry-suffices": _rule("key-needed", lambda case: case.silent_sentries < case.sentries, "needed-key"),
    "confirmation-covers-earlier-heights": _also_proof(lambda trust: trust.confirmed),
    "new-block-covers-earlier-heights": _also_proof(lambda trust: trust.watch.new_block),
    "unknown-vote-is-ignored": SeededBug(Case, "has_unknown_vote", value=False),
    "old-block-is-new": _tip(made=float("inf")),
    "syncing-tip-counts": _tip(is_lagging=False),
    "stale-response-counts": SeededBug(GuardVerifier, "_is_relevant", lambda *_: True),
    "confirmation-outlives-interruption": _outlives_interruption("confirmed"),
    "new-block-outlives-interruption": _outlives_interruption("watch"),
    "earlier-block-covers-every-height": _also_proof(lambda trust: trust.earlier_watch.new_block),
    "reconnection-discards-proof": _proof_with(earlier_watch=NOT_BEGUN),
    "later-round-is-first": _tip(commit_round=0),
    "marker-never-expires": SeededBug(liveness_marker, "LIFETIME_SECONDS", float("inf")),
    "unseen-export-needs-no-proof": SeededBug(Guard, "adopt_custody", _adopt_quietly, "cluster"),
    "chain-without-blocks-is-proof": SeededBug(Guard, "_arm", _arm_proven),
    "lost-node-goes-unnoticed": _event(events.NodeLost),
    "pause-goes-unnoticed": SeededBug(verifier, "PAUSE_SECONDS", 60),
    "clock-step-goes-unnoticed": SeededBug(verifier, "STEP_SECONDS", 60),
    "reboot-goes-unnoticed": SeededBug(GuardVerifier, "start", _start_trusting),
    "reclaim-needs-no-proof": _event(events.SignedElsewhere),
    "every-reset-confirms": _event(events.WatermarkLowered, lambda _: events.Vouched()),
    "reset-hides-sentry": SeededBug(WatermarkReset, "may_be_on_old_chain", lambda *_: True),
    "one-peer-vouches": SeededBug(verifier, "majority", lambda _: 1, "cluster"),
    "new-member-trusts-starting-point": _event(events.StartingPointAdopted, lambda _: events.Vouched(), "cluster"),
    "majority-shrinks-unnoticed": SeededBug(voting, "_shrinks_majority", lambda _: False, "cluster"),
}
