"""The decision table for a vote above the watermark of an unverified guard.

A guard cannot tell that its disk was restored or that another signer used the key, but the chain can: every block has a
timestamp, and nodes expose the votes at their current height. The first row of `RULES` that applies decides the vote.
`vote_case.py` defines the terms that the rows use.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final

from msgspec import Struct

from cmkms.core.guard.vote_case import Case
from cmkms.core.votes.hrs import HRS

PATIENCE_SECONDS: Final = 3.0
"""How long a vote waits for a sentry to respond before the remaining rules are applied without it."""


class Outcome(Enum):
    """What happens to a vote."""

    VERIFY = "verify"
    """The guard accepts this vote and becomes verified, so it accepts later ones without evidence."""
    ACCEPT = "accept"
    """The guard accepts only this vote, because the evidence says nothing about later heights."""
    WAIT = "wait"
    SKIP = "skip"


class Rule(Struct, frozen=True):
    """A row of the table. `reason` describes `applies` for operators."""

    name: str
    outcome: Outcome
    reason: str
    applies: Callable[[Case], bool]


class Verdict(Struct, frozen=True):
    """The rule that decided the vote at `hrs`."""

    rule: Rule
    hrs: HRS


RULES: Final = (
    Rule(
        "already-voted",
        Outcome.SKIP,
        "a node shows a vote by this key at or above the requested one",
        lambda case: any(node.voted is not None and node.voted >= case.asked for node in case.responses),
    ),
    Rule(
        "new-block",
        Outcome.VERIFY,
        "the previous block is newer than the interruption, and no unknown vote was seen",
        lambda case: case.has_new_block and not case.has_unknown_vote,
    ),
    Rule(
        "brief-interruption",
        Outcome.ACCEPT,
        "the key voted seconds ago, and the next block was committed without it",
        lambda case: case.is_brief and case.is_in_commit is False,
    ),
    Rule(
        "awaiting-commit",
        Outcome.WAIT,
        "the key voted seconds ago, and no node has shown yet who signed the next block",
        lambda case: case.is_brief and case.is_in_commit is None and case.waited < PATIENCE_SECONDS,
    ),
    Rule(
        "already-committed",
        Outcome.SKIP,
        "the chain has already committed this height, so no node shows its votes any more",
        lambda case: bool(case.committed),
    ),
    Rule(
        "awaiting-sentry",
        Outcome.WAIT,
        "a sentry was queried moments ago and has not shown the votes yet",
        lambda case: case.waited < PATIENCE_SECONDS and bool(case.silent - case.inquiry.timed_out),
    ),
    Rule(
        "no-vote",
        Outcome.VERIFY,
        "every sentry shows that this key has not voted",
        lambda case: bool(case.sentries) and not case.silent,
    ),
    Rule(
        "confirmed",
        Outcome.VERIFY,
        "an operator has confirmed that nothing was signed at this height",
        lambda case: case.asked.height in {case.inquiry.confirmed, case.known.record.allowed_height},
    ),
    Rule(
        "next-height",
        Outcome.VERIFY,
        "the key has missed no block, so the chain may be waiting for it",
        lambda case: case.is_next and not case.is_blind,
    ),
    Rule(
        "sentry-needed",
        Outcome.WAIT,
        "the chain may be waiting for this key, but the guard may have lost votes and a sentry is silent",
        lambda case: case.is_next and (case.needs_key or case.may_wait),
    ),
    Rule(
        "after-skip",
        Outcome.VERIFY,
        "the chain has advanced past a height that the guard skipped",
        lambda case: case.inquiry.skipped is not None and case.inquiry.skipped < case.asked.height,
    ),
    Rule(
        "node-may-lag",
        Outcome.SKIP,
        "the node may still be behind the key's last vote, and a sentry is silent",
        lambda case: case.is_blind and case.may_node_lag,
    ),
    LAST_RESORT := Rule(
        "skip-one-height",
        Outcome.SKIP,
        "the chain may have advanced without this key, and no sentry shows what the key has signed",
        lambda _: True,
    ),
)


def judge(case: Case) -> Verdict:
    return Verdict(next(rule for rule in RULES if rule.applies(case)), case.asked)
