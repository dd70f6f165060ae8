"""The decision table for a vote above the watermark of an unverified guard.

A guard cannot tell that its disk was restored or that another signer used the key, but the chain can: every block has a
timestamp, and nodes expose the votes at their current height. The first row of `RULES` that applies decides the vote.
`vote_case.py` defines the terms that the rows use.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cmkms.core.guard.verdict import Outcome, Rule, Verdict
from cmkms.core.guard.vote_case import Case

PATIENCE_SECONDS: Final = 3.0
"""How long a vote waits for a sentry to respond before the remaining rules are applied without it."""


class Row(Rule, frozen=True):
    """A rule together with its condition, which `reason` describes."""

    applies: Callable[[Case], bool]


RULES: Final = (
    Row(
        "already-voted",
        Outcome.SKIP,
        "a node has shown a vote by this key at this height, at or after the requested step",
        lambda case: case.has_voted,
    ),
    Row(
        "new-block",
        Outcome.VERIFY,
        "the previous block is newer than the last interruption, and no unknown vote was seen",
        lambda case: case.has_new_block and not case.has_unknown_vote,
    ),
    Row(
        "brief-interruption",
        Outcome.ACCEPT,
        "the key voted seconds ago, and this height was committed without it",
        lambda case: case.is_brief and case.is_in_commit is False,
    ),
    Row(
        "awaiting-commit",
        Outcome.WAIT,
        "the key voted seconds ago, and no node has shown the commit for this height yet",
        lambda case: case.is_brief and case.is_in_commit is None and case.waited < PATIENCE_SECONDS,
    ),
    Row(
        "already-committed",
        Outcome.SKIP,
        "the chain has already committed this height, so no node shows its votes any more",
        lambda case: bool(case.committed),
    ),
    Row(
        "awaiting-sentry",
        Outcome.WAIT,
        "a sentry was queried moments ago and has not shown the votes yet",
        lambda case: case.waited < PATIENCE_SECONDS and bool(case.silent - case.inquiry.timed_out),
    ),
    Row(
        "no-vote",
        Outcome.VERIFY,
        "there is a sentry, and every sentry shows that this key has not voted",
        lambda case: bool(case.sentries) and not case.silent,
    ),
    Row(
        "confirmed",
        Outcome.VERIFY,
        "an operator has confirmed that nothing was signed at this height",
        lambda case: case.asked.height in {case.inquiry.confirmed, case.known.record.allowed_height},
    ),
    Row(
        "next-height",
        Outcome.VERIFY,
        "the key has missed no block, and either the guard has lost no votes or no sentry is silent",
        lambda case: case.is_next and not case.is_blind,
    ),
    Row(
        "sentry-needed",
        Outcome.WAIT,
        "the chain may be waiting for this key, the guard may have lost votes, and a silent sentry still has time",
        lambda case: case.is_next and (case.needs_key or case.may_wait),
    ),
    Row(
        "after-skip",
        Outcome.VERIFY,
        "the request is above the height that the guard gave up under skip-one-height",
        lambda case: case.inquiry.skipped is not None and case.inquiry.skipped < case.asked.height,
    ),
    Row(
        "node-may-lag",
        Outcome.SKIP,
        "the node may still be behind the key's last vote, and a sentry is silent",
        lambda case: case.is_blind and case.may_node_lag,
    ),
    LAST_RESORT := Row(
        "skip-one-height",
        Outcome.SKIP,
        "the chain may have advanced without this key, and no other rule applies",
        lambda _: True,
    ),
)


def judge(case: Case) -> Verdict:
    return Verdict(next(row for row in RULES if row.applies(case)), case.asked)
