"""Seeded bugs in guard verification. The search is told only which deployment to explore, and must find each one."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard import liveness_marker, proof_rule, verifier
from cmkms.core.guard import trust_transitions as events
from cmkms.core.guard.block_watch import NOT_BEGUN
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.proof_rule import may_accept
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.verifier import GuardVerifier
from cmkms.core.membership import voting
from cmkms.replica.filters import rules
from cmkms.replica.filters.node_evidence import NodeEvidence
from cmkms.replica.filters.vote_case import Case
from cmkms.replica.filters.vote_filters import VoteFilters
from cmkms.replica.filters.watermark_reset import WatermarkReset
from cmkms.replica.key.imported_vote import ImportedVote
from tests.sim.campaign import Outcome
from tests.sim.mutations.bug import QUICK, SeededBug
from tests.sim.mutations.patching import replacing
from tests.sim.mutations.simulations import exhaustive
from tests.sim.verification.search import SETUPS, Search

_UNFILTERED = "sentry-unfiltered"
"""The deployment for bugs in the proof rule and its evidence, which the filters would hide."""


def _bug(owner, name, value, setup="sentry"):
    """Return the bug that replaces the attribute `name` of `owner` with `value`."""

    def run(seed):
        search = Search(SETUPS[setup]).run(SETUPS[setup].ci)
        return Outcome(seed, [search.violation], story=[search.counterexample]) if search.violation else Outcome(seed)

    return SeededBug(replacing(owner, name, value), exhaustive(f"guard verification in {setup}", run), QUICK)


def _rule(name, applies, setup="sentry"):
    rows = tuple(replace(row, applies=applies) if row.name == name else row for row in rules.RULES)
    return _bug(rules, "RULES", rows, setup)


def _proof(rule):
    return _bug(verifier, "may_accept", rule, _UNFILTERED)


def _also_proof(counts):
    return _proof(lambda trust, *request: counts(trust) or may_accept(trust, *request))


def _new_block_if(counts):
    """Replace the filters' test for a new block."""
    return _bug(NodeEvidence, "has_new_block", lambda evidence, _trust, height: counts(evidence, height))


def _by_current_watch(evidence, height):
    return evidence.current.watch.covers(height)


def _by_either_watch(evidence, height):
    return evidence.current.watch.covers(height) or evidence.earlier.watch.covers(height)


def _at_any_height(evidence, height):
    return evidence.current.watch.covers(height) or evidence.earlier.watch.new_block is not None


def _advance_without_watermark(trust, event, now, _watermark_height):
    return events.advance(trust, event, now, 0)


def _event(kind, rewrite=None, setup="sentry"):
    """Rewrite every event of this kind, or drop it if there is no `rewrite`."""

    def advance(trust, event, *moment):
        if not isinstance(event, kind):
            return events.advance(trust, event, *moment)
        return events.advance(trust, rewrite(event), *moment) if rewrite else trust

    return _bug(verifier, "advance", advance, setup)


def _tip(**changes):
    def rewrite(seen):
        return replace(seen, observation=replace(seen.observation, **changes))

    return _event(events.TipSeen, rewrite, _UNFILTERED)


def _outlives_interruption(field):
    interrupted = events._without_evidence

    def patched(trust, *moment):
        is_opening = trust.watch is NOT_BEGUN
        after = interrupted(trust, *moment)
        return after if is_opening else replace(after, **{field: getattr(trust, field)})

    return _bug(events, "_without_evidence", patched, _UNFILTERED)


def _start_trusting(verifier, record, liveness, start=GuardVerifier.start):
    verifier.apply(events.Vouched())
    start(verifier, record, liveness)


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
    "earlier-block-rules-out-other-signer": _new_block_if(_by_either_watch),
    "import-reaches-one-guard": _bug(ImportedVote, "compare", lambda *_: None, "cluster"),
    "shown-vote-is-ignored": _rule("already-voted", lambda _: False),
    "commit-is-ignored": _rule("already-committed", lambda _: False),
    "sentry-is-not-awaited": _rule("awaiting-sentry", lambda _: False),
    "wait-has-no-limit": _rule("awaiting-sentry", lambda case: bool(case.silent_sentries)),
    "votes-are-not-awaited": _rule("key-needed", lambda case: case.chain_awaits_key, "needed-key"),
    "needed-key-forgets-a-block": _bug(proof_rule, "_covers_tip", lambda *_: True, "only-validator"),
    "own-node-waives-proof": _bug(proof_rule, "_vouches_for_tip", lambda _: True, "needed-own-node"),
    "reclaimed-record-is-current": _bug(proof_rule, "_knows_last_vote", lambda _: True, "needed-own-node"),
    "no-source-is-proof": _bug(proof_rule, "starts_from_state_file", lambda *_: True, "no-rpc-unfiltered"),
    "confirmation-covers-earlier-heights": _also_proof(lambda trust: trust.confirmed),
    "new-block-covers-earlier-heights": _also_proof(lambda trust: trust.watch.new_block),
    "unknown-vote-is-ignored": _bug(Case, "has_unknown_vote", value=False),
    "old-block-is-new": _tip(made=float("inf")),
    "syncing-tip-counts": _tip(is_lagging=False),
    "stale-response-counts": _bug(GuardVerifier, "_is_relevant", lambda *_: True, _UNFILTERED),
    "confirmation-outlives-interruption": _outlives_interruption("confirmed"),
    "new-block-outlives-interruption": _outlives_interruption("watch"),
    "block-below-watermark-is-new": _bug(verifier, "advance", _advance_without_watermark, _UNFILTERED),
    "earlier-block-covers-every-height": _new_block_if(_at_any_height),
    "reconnection-discards-proof": _new_block_if(_by_current_watch),
    "later-round-is-first": _tip(commit_round=0),
    "marker-never-expires": _bug(liveness_marker, "LIFETIME_SECONDS", float("inf")),
    "unseen-export-needs-no-proof": _bug(Guard, "adopt_custody", _adopt_quietly, "cluster"),
    "chain-without-blocks-is-proof": _bug(Guard, "_arm", _arm_proven),
    "lost-node-goes-unnoticed": _bug(VoteFilters, "node_lost", lambda _: None),
    "pause-goes-unnoticed": _bug(verifier, "PAUSE_SECONDS", 60),
    "clock-step-goes-unnoticed": _bug(verifier, "STEP_SECONDS", 60),
    "reboot-goes-unnoticed": _bug(GuardVerifier, "start", _start_trusting),
    "reclaim-needs-no-proof": _event(events.SignedElsewhere),
    "every-reset-confirms": _event(events.WatermarkLowered, lambda _: events.Vouched()),
    "reset-hides-sentry": _bug(WatermarkReset, "may_be_on_old_chain", lambda *_: True),
    "one-peer-vouches": _bug(verifier, "majority", lambda _: 1, "cluster"),
    "new-member-trusts-starting-point": _event(events.StartingPointAdopted, lambda _: events.Vouched(), "cluster"),
    "majority-shrinks-unnoticed": _bug(voting, "_shrinks_majority", lambda _: False, "cluster"),
}
