"""Rosters: which guards sign for one chain and key, and how the members choose the next roster. Pure.

The rules
---------
A guard accepts one value at each height/round/step, only upwards, and only for the roster that it has installed. The
members also choose the next roster, in ballots. A leader holds one ballot after the other:

1. CLOSE    A member promises the ballot and accepts nothing more for its roster. It states what it accepted last, and
            what it voted for.
2. AGREE    The leader shows enough statements. `may_follow` derives the only possible next roster from them. A member
            agrees to one roster in a ballot, so a leader that shows different statements to different members fails.
3. VOTE     The leader shows enough agreements. A member stores the roster with them, and votes for it.
4. INSTALL  Enough votes in one ballot permanently prove to everybody that the roster is in force.

"Enough" is as many as sign together. With key shares, where 2 of 3 or 3 of 5 sign, two such groups may have only a
hostile common member, which gives each group other answers. Then two groups that choose have two common members
(`Roster.chooses`).

Each answer is on disk before it leaves (`voting.py`), and signed (`signed_statements.py`). Nothing here depends on a
clock, on the leader, or on the order of messages. An interrupted ballot is followed by another one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import Member
from cmkms.core.votes.hrs import HRS, NEVER, just_below

OLD_BALLOT: Final = 1
"""Releases without rosters had no ballots. A guard that moved to a change then has voted in this one."""
FIRST_BALLOT: Final = OLD_BALLOT + 1
MOST_BALLOTS_AT_ONCE: Final = 1_000
"""A member raises its ballot by at most so much at once. So one false message cannot use up all numbers."""
FAR: Final = 100
"""Heights. A guard that is further above all others needs a witness."""


class RosterError(Exception):
    """This step is refused, and nothing changes. The message has the reason."""


class Choice(Struct, frozen=True):
    """A roster in a ballot. After enough members agreed to it, nobody can vote for another one in that ballot."""

    ballot: int
    roster: Roster


class Statement(Struct, frozen=True):
    """The statement of a member that promises a ballot. `voted` includes the agreements, so a vote cannot be invented.

    `forgot`: a new guard file replaces a lost one, and does not know its votes.
    """

    member_id: str
    ballot: int
    stand: Watermark
    voted: Choice | None = None
    forgot: bool = False


def most_false(members: int, needed: int, heard: int) -> int:
    """Return how many of these statements may be false: fewer than half of the sure ones, and fewer than the common
    members of two signing groups. That is none if 2 of 3 or 3 of 5 sign together, and 1 if 4 of 5 do and all are
    heard.
    """
    return min((needed + heard - members - 1) // 2, 2 * needed - members - 1)


def false_to_withstand(members: int, needed: int, heard: int) -> int:
    """Return how many false statements must do no harm. `heard`: the number of closed guards that state their
    watermark.

    At least one, if two signing groups have an honest common member. That is also true while another guard is lost, and
    fewer than `needed` can answer.
    """
    return max(most_false(members, needed, heard), min(1, 2 * needed - members - 1))


def where_it_begins(members: int, needed: int, reported: Iterable[Watermark], signed: HRS = NEVER) -> Watermark:
    """Return where the next roster starts, from the watermarks of closed guards: `needed` or more, without those that
    forgot.

    `enough` guards have to confirm a height/round/step, and a value: they have it, or may have accepted it before. Of
    five guards, three accept each signature. Four state their watermarks, and the silent one may be one of the three.
    So two of these four have to confirm it. `signed`: the highest one for which the leader shows a signature. Raises
    RosterError.
    """
    stands = sorted(reported, key=lambda stand: stand.hrs, reverse=True)
    enough = max(1, needed + len(stands) - members - false_to_withstand(members, needed, len(stands)))
    if enough == 1 < len(stands):
        top, next_one = stands[0].hrs.height, max(stands[1].hrs.height, signed.height)
        if top > next_one + FAR:
            raise RosterError(
                f"one guard alone stands at height {top}, and the others at {next_one} at most: bring back one more "
                f"replica"
            )
    hrs = stands[enough - 1].hrs
    here = [stand.sign_bytes for stand in stands if stand.hrs == hrs]
    # Guards above it, and guards that are blocked here, may have accepted any value before.
    any_value = sum(stand.hrs > hrs for stand in stands) + here.count(None)
    values = [value for value in set(here) - {None} if here.count(value) + any_value >= enough]
    if any_value >= enough or len(values) > 1:
        return Watermark(hrs)
    return Watermark(hrs, values[0]) if values else Watermark(just_below(hrs))  # Nothing was signed here.


def may_follow(roster: Roster, ballot: int, statements: Iterable[Statement], plan: Plan, signed: HRS = NEVER) -> Roster:
    """Return the only roster that a leader with `plan` may propose after these statements. Raises RosterError."""
    ids = {member.id for member in roster.members}
    made = {said.member_id: said for said in statements if said.member_id in ids and said.ballot == ballot}
    if len(made) < roster.needed:
        raise RosterError(f"{len(made)} of the {roster.needed} members are there that choose who signs next")
    if sum(statement.forgot for statement in made.values()) > most_false(len(ids), roster.needed, len(made)):
        raise RosterError("too many members lost their guard")
    bound = bound_to(made.values())
    # A vote binds only the members that would have received any other one.
    if not roster.chooses(plan if bound is None else plan_of(bound), {*made}):
        raise RosterError("too few of the members are there that stay")
    if bound is not None:
        return bound
    votes = [statement.voted for statement in made.values() if statement.voted]
    _check_begun(roster, votes, plan, silent=len(ids) - len(made))
    if plan.lowers_to is not None:
        begins = Watermark(plan.lowers_to)
    elif roster.keeps_watermarks(plan):
        begins = roster.begins or Watermark(NEVER)
    else:
        staying = roster.staying(plan) if roster.one_may_split else set[str]()
        reported = [statement.stand for statement in made.values() if statement.member_id in staying]
        if len(reported) < roster.needed:
            reported = [statement.stand for statement in made.values() if not statement.forgot]
        begins = where_it_begins(len(ids), roster.fewest, reported, signed)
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


def bound_to(statements: Iterable[Statement]) -> Roster | None:
    """Return the roster that may be in force by now: the one that a member voted for last."""
    votes = [statement.voted for statement in statements if statement.voted]
    newest = max(votes, key=lambda vote: vote.ballot, default=None)
    return newest.roster if newest is not None and newest.ballot > OLD_BALLOT else None


def _check_begun(roster: Roster, votes: list[Choice], plan: Plan, *, silent: int) -> None:
    """Raise RosterError if an older release began a change and the plan has other members.

    Others may already sign after that change. The older release did not store `needed` and `epoch`.
    """
    moved = [_bound_by(plan_of(vote.roster)) for vote in votes]
    begun = {change for change in moved if 2 * (moved.count(change) + silent) > len(roster.members)}
    if len(begun) > 1:
        raise RosterError("an older release began two changes: bring back one more replica")
    if begun and begun != {_bound_by(plan)}:
        names = ", ".join(sorted(member.id for member in next(iter(begun))[0]))
        raise RosterError(f"an older release began a change to {names}: approve the same change again")


def _bound_by(plan: Plan) -> tuple[frozenset[Member], HRS | None]:
    return frozenset(plan.members), plan.lowers_to


def plan_of(roster: Roster) -> Plan:
    lowers_to = roster.begins.hrs if roster.lowered and roster.begins is not None else None
    return Plan(roster.members, roster.needed, roster.epoch, lowers_to)


def where_it_stands(stand: Watermark, missed: Sequence[Roster]) -> Watermark:
    """Return the watermark of a guard that installs the last of these rosters, after it missed the others.

    A guard above the start keeps what it accepted, because no majority ever has.
    """
    begins = missed[-1].begins or Watermark(NEVER)
    keeps = stand.hrs > begins.hrs and not any(roster.lowered for roster in missed)
    return stand if keeps else begins
