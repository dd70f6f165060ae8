"""The filters for an unverified guard's votes, as a table. The first row that applies is the ruling.

A row either objects to the vote, or ends the search for an objection and names the reason. No row can admit a vote: the
guard applies `core/guard/proof_rule.py` afterward, whatever the ruling. `vote_case.py` defines the rows' terms.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cmkms.replica.filters.ruling import Action, Rule, Ruling
from cmkms.replica.filters.vote_case import Case

PATIENCE_SECONDS: Final = 3.0
"""How long a vote waits for a sentry to respond before the remaining rules are applied without it."""


class Row(Rule, frozen=True):
    """A rule together with its condition, which `reason` describes."""

    applies: Callable[[Case], bool]


RULES: Final = (
    Row(
        "already-voted",
        Action.SKIP,
        "a node has shown a vote by this key at or after the requested height, round and step",
        lambda case: case.has_voted,
    ),
    Row(
        "new-block",
        Action.VERIFY,
        "a new block shows that this height began after the last interruption, and no unknown vote was seen",
        lambda case: case.trust.watch.covers(case.asked.height) and not case.has_unknown_vote,
    ),
    Row(
        "already-committed",
        Action.SKIP,
        "the chain has already committed this height, so no node shows its votes any more",
        lambda case: case.is_committed,
    ),
    AWAITING_SENTRY := Row(
        "awaiting-sentry",
        Action.WAIT,
        "a sentry was queried moments ago and has not shown the votes yet",
        lambda case: (
            case.seconds_waited < PATIENCE_SECONDS and bool(case.silent_sentries - case.inquiry.timed_out_sentries)
        ),
    ),
    Row(
        "confirmed",
        Action.VERIFY,
        "an operator has confirmed that nothing was signed at this height or above",
        lambda case: case.is_confirmed,
    ),
    Row(
        "no-vote",
        Action.VERIFY,
        "the guard has lost no votes at this height, and every sentry has responded without objection",
        lambda case: case.has_complete_record and case.have_all_responded,
    ),
    Row(
        "key-needed",
        Action.VERIFY,
        "the chain cannot advance without this key, and every sentry has responded without objection",
        lambda case: case.chain_needs_key and case.have_all_responded,
    ),
    Row(
        "awaiting-proof",
        Action.WAIT,
        "the guard needs proof, and either a sentry is at this height or the chain may be waiting for this key",
        lambda case: case.needs_proof and (case.may_be_halted or case.may_need_key or case.is_identifying),
    ),
    Row(
        "no-proof",
        Action.SKIP,
        "the guard needs proof, and only the validator's own node can supply it by moving past this height",
        lambda case: case.needs_proof,
    ),
    Row(
        "next-height",
        Action.VERIFY,
        "the request continues from the guard's own record",
        lambda case: case.continues_record,
    ),
    Row(
        "after-skip",
        Action.VERIFY,
        "the request is above the height that the guard gave up under skip-one-height",
        lambda case: case.inquiry.skipped is not None and case.inquiry.skipped < case.asked.height,
    ),
    LAST_RESORT := Row(
        "skip-one-height",
        Action.SKIP,
        "the chain may have advanced without this key, and no other rule applies",
        lambda _: True,
    ),
)


def judge(case: Case) -> Ruling:
    """Return the first rule that applies to the vote."""
    # If the proof rule forbids the vote, skip the rules that would verify the guard, so that the ruling gives a reason
    # for the objection.
    rows = (row for row in RULES if case.is_allowed or row.action is not Action.VERIFY)
    return Ruling(next(row for row in rows if row.applies(case)), case.asked)
