"""The rules for membership changes: a Paxos-style protocol in which a roster's members choose its successor.

The rules
---------
A guard accepts one value per HRS, in increasing order, and only under the roster that it has installed. The members
choose the next roster in ballots, which a leader runs one after another:

1. CLOSE    A member promises the ballot and stops accepting votes under its roster. It reports its watermark and the
   roster that it last voted for.
2. AGREE    The leader presents a quorum of statements, from which `derive_successor` derives the only possible next roster. A
   member agrees to one roster per ballot, so a leader that shows members different statements fails.
3. VOTE     The leader presents a quorum of agreements. A member stores them with the roster and votes for it.
4. INSTALL  A quorum of votes from one ballot is permanent proof, verifiable by anyone, that the roster is in effect.

The quorum is normally the signing quorum. With 2-of-3 or 3-of-5 key shares, however, two signing quorums may overlap in
a single malicious member, which could equivocate. In that case any two quorums for choosing a
roster must overlap in two members (`Roster.is_ballot_quorum`).

Every response is signed (`signed_statements.py`) and is durable before it is sent (`voting.py`). Nothing here depends
on clocks, on who the leader is or on message order. An interrupted ballot is simply followed by another.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import Member
from cmkms.core.votes.hrs import HRS, NEVER, just_below

LEGACY_BALLOT: Final = 1
"""The implicit ballot of a guard that adopted a change under a release that predates ballots."""
FIRST_BALLOT: Final = LEGACY_BALLOT + 1
MAX_BALLOT_INCREMENT: Final = 1_000
"""Maximum ballot increment per step, so that one bogus message cannot exhaust the ballot number space."""
MAX_HEIGHT_LEAD: Final = 100
"""How many heights one guard may be ahead of all others before its watermark needs corroboration."""


class RosterError(Exception):
    """A step of the protocol was refused, and nothing changed. The message gives the reason."""


class Choice(Struct, frozen=True):
    """A roster proposed in a ballot. Once a quorum agrees to it, no other roster can get a vote in that ballot."""

    ballot: int
    roster: Roster


class Statement(Struct, frozen=True):
    """The state that a member reports when it promises a ballot.

    `watermark` is its watermark. `voted` is its last vote, which is backed by agreements and so cannot be fabricated.
    `is_replacement` is True for a new guard file that replaces a lost one and has no record of its votes.
    """

    member_id: str
    ballot: int
    watermark: Watermark
    voted: Choice | None = None
    is_replacement: bool = False


def max_false_statements(members: int, needed: int, heard: int) -> int:
    """Return how many of `heard` statements can be false without affecting safety.

    This number is less than half of the statements guaranteed to come from any given signing quorum, and less than the
    overlap of two signing quorums. The result is 0 for 2-of-3 and 3-of-5, and 1 for 4-of-5 if all members respond.
    """
    return min((needed + heard - members - 1) // 2, 2 * needed - members - 1)


def assumed_false_statements(members: int, needed: int, heard: int) -> int:
    """Return how many false statements must be tolerated when `heard` closed guards report their watermarks.

    This is at least one if any two signing quorums overlap in more than one member, even while another guard is lost
    and fewer than `needed` can respond.
    """
    return max(max_false_statements(members, needed, heard), min(1, 2 * needed - members - 1))


def starting_watermark(members: int, needed: int, reported: Iterable[Watermark], signed: HRS = NEVER) -> Watermark:
    """Return the watermark at which the next roster starts.

    `reported` holds the watermarks from a quorum of closed guards, excluding replacements for lost ones. An HRS and a
    value must be confirmed by `enough` guards, each of which either holds them or may have accepted them earlier. For
    example, if three of five guards accept each signature and four report, the silent guard may be among the three that
    accepted, so two of the four reports must confirm the value. `signed` is the highest HRS for which the leader has
    presented a signature.

    Raises:
        RosterError: If the result would rest on one guard that is more than `MAX_HEIGHT_LEAD` heights ahead of all other evidence.
    """
    watermarks = sorted(reported, key=lambda watermark: watermark.hrs, reverse=True)
    enough = max(1, needed + len(watermarks) - members - assumed_false_statements(members, needed, len(watermarks)))
    if enough == 1 < len(watermarks):
        top, next_one = watermarks[0].hrs.height, max(watermarks[1].hrs.height, signed.height)
        if top > next_one + MAX_HEIGHT_LEAD:
            raise RosterError(
                f"only one guard is at height {top}, and the others are at {next_one} or below; bring one more "
                "replica online"
            )
    hrs = watermarks[enough - 1].hrs
    here = [watermark.sign_bytes for watermark in watermarks if watermark.hrs == hrs]
    # Guards that are above this HRS or blocked at it may have accepted any value here.
    any_value = sum(watermark.hrs > hrs for watermark in watermarks) + here.count(None)
    values = [value for value in set(here) - {None} if here.count(value) + any_value >= enough]
    if any_value >= enough or len(values) > 1:
        return Watermark(hrs)
    return Watermark(hrs, values[0]) if values else Watermark(just_below(hrs))  # nothing was signed at this HRS


def derive_successor(
    roster: Roster, ballot: int, statements: Iterable[Statement], plan: Plan, signed: HRS = NEVER
) -> Roster:
    """Return the only roster that a leader with `plan` may propose given these statements, or raise `RosterError`."""
    ids = {member.id for member in roster.members}
    made = {said.member_id: said for said in statements if said.member_id in ids and said.ballot == ballot}
    if len(made) < roster.needed:
        raise RosterError(
            f"only {len(made)} of the {roster.needed} members needed for a membership change are available"
        )
    if sum(statement.is_replacement for statement in made.values()) > max_false_statements(
        len(ids), roster.needed, len(made)
    ):
        raise RosterError("too many members have lost their guards")
    bound = binding_roster(made.values())
    # An earlier vote overrides the plan, so the statements must form a quorum for the roster that was voted for.
    if not roster.is_ballot_quorum(plan if bound is None else plan_of(bound), {*made}):
        raise RosterError("too few of the remaining members are available")
    if bound is not None:
        return bound
    votes = [statement.voted for statement in made.values() if statement.voted]
    _check_legacy_changes(roster, votes, plan, silent=len(ids) - len(made))
    if plan.lowers_to is not None:
        begins = Watermark(plan.lowers_to)
    elif roster.keeps_watermarks(plan):
        begins = roster.begins or Watermark(NEVER)
    else:
        staying = roster.staying(plan) if roster.one_can_equivocate else set[str]()
        reported = [statement.watermark for statement in made.values() if statement.member_id in staying]
        if len(reported) < roster.needed:
            reported = [statement.watermark for statement in made.values() if not statement.is_replacement]
        begins = starting_watermark(len(ids), roster.min_quorum, reported, signed)
    return Roster(
        roster.chain_id,
        roster.key_hash,
        roster.number + 1,
        roster.id.hash,
        plan.members,
        plan.needed,
        begins,
        plan.epoch,
        lowered=plan.lowers_to is not None,
    )


def binding_roster(statements: Iterable[Statement]) -> Roster | None:
    """Return the roster voted for in the highest ballot, or None. That roster may already be in effect."""
    votes = [statement.voted for statement in statements if statement.voted]
    newest = max(votes, key=lambda vote: vote.ballot, default=None)
    return newest.roster if newest is not None and newest.ballot > LEGACY_BALLOT else None


def _check_legacy_changes(roster: Roster, votes: list[Choice], plan: Plan, *, silent: int) -> None:
    """Raise `RosterError` if `plan` conflicts with a change that an older release started.

    Other replicas may already be signing under that change. Older releases did not store `needed` or `epoch`, so those
    are not compared.
    """
    moved = [_bound_by(plan_of(vote.roster)) for vote in votes]
    begun = {change for change in moved if 2 * (moved.count(change) + silent) > len(roster.members)}
    if len(begun) > 1:
        raise RosterError("an older release started two different membership changes; bring one more replica online")
    if begun and begun != {_bound_by(plan)}:
        names = ", ".join(sorted(member.id for member in next(iter(begun))[0]))
        raise RosterError(f"an older release started a membership change to {names}; approve the same change again")


def _bound_by(plan: Plan) -> tuple[frozenset[Member], HRS | None]:
    return frozenset(plan.members), plan.lowers_to


def plan_of(roster: Roster) -> Plan:
    lowers_to = roster.begins.hrs if roster.lowered and roster.begins is not None else None
    return Plan(roster.members, roster.needed, roster.epoch, lowers_to)


def watermark_after_install(watermark: Watermark, missed: Sequence[Roster]) -> Watermark:
    """Return the watermark of a guard that installs the last roster in `missed`, skipping the earlier ones.

    Unless there was a watermark reset, a guard that is above the roster's starting point keeps its own watermark, which
    no majority can have accepted.
    """
    begins = missed[-1].begins or Watermark(NEVER)
    keeps = watermark.hrs > begins.hrs and not any(roster.lowered for roster in missed)
    return watermark if keeps else begins
