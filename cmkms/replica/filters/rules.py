"""The filters for an unverified guard's votes, as a table. The first row that applies is the ruling.

A row either objects to the vote, or ends the search for an objection and names the reason. No row can admit a vote: the
guard applies `core/guard/proof_rule.py` afterward, whatever the ruling. `vote_case.py` defines the rows' terms.

The comments give an example for each row, in which the node requests a prevote at height 1012. The rows' names appear
in the status and the log, so they must not change.
"""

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
    # A sentry already has the key's prevote.
    Row(
        "already-voted",
        Action.SKIP,
        "a node has shown a vote by this key at or after the requested height, round and step",
        lambda case: case.has_voted,
    ),
    # Block 1011 was committed after the reboot.
    Row(
        "new-block",
        Action.VERIFY,
        "a new block shows that this height began after the last interruption, and no unknown vote was seen",
        lambda case: case.evidence.current.watch.covers(case.asked.height) and not case.has_unknown_vote,
    ),
    # The chain is at 1015.
    Row(
        "already-committed",
        Action.SKIP,
        "the chain has already committed this height, so no node shows its votes any more",
        lambda case: case.is_committed,
    ),
    # A sentry is still at 1011. If it stays silent, the wait is not repeated at the following heights.
    AWAITING_SENTRY := Row(
        "awaiting-sentry",
        Action.WAIT,
        "a sentry was queried moments ago and has not shown the votes yet",
        lambda case: (
            case.seconds_waited < PATIENCE_SECONDS and bool(case.silent_sentries - case.inquiry.timed_out_sentries)
        ),
    ),
    # The operator ran `cmkms chain allow-height` for 1012.
    Row(
        "confirmed",
        Action.VERIFY,
        "an operator has confirmed that nothing was signed at this height or above",
        lambda case: case.is_confirmed,
    ),
    # After a quick restart, neither sentry shows a vote by the key at 1012.
    Row(
        "no-vote",
        Action.VERIFY,
        "the guard has lost no votes at this height, and every sentry has responded without objection",
        lambda case: case.has_complete_record and case.have_all_responded,
    ),
    # The validator has 40% of the voting power, so no new block can arrive, and the guard has its precommit at 1011.
    Row(
        "key-needed",
        Action.VERIFY,
        "the chain cannot advance without this key, the guard has its latest block's vote, and no sentry objects",
        lambda case: case.chain_awaits_key and not case.silent_sentries,
    ),
    # All hosts have rebooted, and a sentry shows the chain at 1012. It will show a new block once the chain moves on.
    Row(
        "awaiting-proof",
        Action.WAIT,
        "the guard needs proof, and refusing the vote would not produce any, or could halt the chain",
        lambda case: case.needs_proof and not case.would_refusal_help,
    ),
    # All hosts have rebooted, and no sentry is up. The refusal lets the node move on and show a new block.
    Row(
        "no-proof",
        Action.SKIP,
        "the guard needs proof, and only the validator's own node can supply it by moving past this height",
        lambda case: case.needs_proof,
    ),
    # The remaining rows apply if the guard needs no proof, but a sentry is silent or there is none. They can only look
    # for a gap after the guard's last vote. Here, that vote was at 1011, so there is none.
    Row(
        "next-height",
        Action.VERIFY,
        "the request continues from the guard's own record",
        lambda case: case.continues_record,
    ),
    # The guard has given up 1011 under the next row.
    Row(
        "after-skip",
        Action.VERIFY,
        "the request is above the height that the guard gave up under skip-one-height",
        lambda case: case.inquiry.skipped is not None and case.inquiry.skipped < case.asked.height,
    ),
    # The last vote was at 1000. Another signer may have been voting since, perhaps even at 1012.
    LAST_RESORT := Row(
        "skip-one-height",
        Action.SKIP,
        "the chain may have advanced without this key, and no other rule applies",
        lambda _: True,
    ),
)


def judge(case: Case) -> Ruling:
    """Return the first rule that applies to the vote."""
    # If the vote lacks proof, skip the rules that would verify the guard, so that the ruling gives a reason
    # for the objection.
    rows = (row for row in RULES if case.is_allowed or row.action is not Action.VERIFY)
    return Ruling(next(row for row in rows if row.applies(case)), case.asked)
