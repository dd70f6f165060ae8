"""The rules for membership changes: a Paxos-style protocol in which a roster's members choose its successor.

The rules
---------
A guard accepts one value per HRS, in increasing order, and only under the roster that it has installed. The members
choose the next roster in ballots, which a leader runs one after another:

1. CLOSE    A member promises the ballot and stops accepting votes under its roster. It reports its watermark and the
   roster that it last voted for.
2. AGREE    The leader presents a quorum of statements, which allow only one next roster (`derive_successor`). A
   member agrees to one roster per ballot, so a leader that shows members different statements fails.
3. VOTE     The leader presents a quorum of agreements. A member stores them with the roster and votes for it.
4. INSTALL  A quorum of votes from one ballot is permanent proof, verifiable by anyone, that the roster is in effect.

The quorum is normally the signing quorum. With 2-of-3 or 3-of-5 key shares, however, two signing quorums may overlap in
a single malicious member, which could equivocate. In that case any two quorums for choosing a roster must overlap in
two members (`Roster.is_ballot_quorum`).

Every response is signed (`signed_statements.py`) and is durable before it is sent (`voting.py`). Nothing here depends
on clocks, on who the leader is or on message order. An interrupted ballot is simply followed by another.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec import Struct

from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import Member, majority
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

    def conflicts_with(self, other: Choice) -> bool:
        """Return True if `other` proposes a different roster in the same ballot."""
        return self.ballot == other.ballot and self.roster != other.roster


class Statement(Struct, frozen=True):
    """The state that a member reports when it promises a ballot."""

    member_id: str
    ballot: int
    watermark: Watermark
    voted: Choice | None = None
    """Its last vote for a roster. Except in `LEGACY_BALLOT`, agreements back the vote, so it cannot be made up."""
    is_replacement: bool = False
    """Whether its guard file replaces a lost one, and so knows nothing of what that one had accepted."""


def _min_overlap(roster_size: int, first_size: int, second_size: int) -> int:
    """Return the fewest members that two groups of these sizes must have in common."""
    return first_size + second_size - roster_size


def max_false_statements(roster_size: int, quorum_size: int, responses: int) -> int:
    """Return how many statements among the `responses` can be false without affecting safety.

    `quorum_size` is that of a signing quorum. The result is 0 for 2-of-3 and 3-of-5, and 1 for 4-of-5.
    """
    # At least this many responses come from guards that accepted the last signed vote. The true ones among them must
    # outnumber the false ones.
    accepting_guards = _min_overlap(roster_size, quorum_size, responses)
    fewer_than_half = (accepting_guards - 1) // 2
    # Any two quorums must still have an honest member in common.
    common_members = _min_overlap(roster_size, quorum_size, quorum_size)
    return min(fewer_than_half, common_members - 1)


def assumed_false_statements(roster_size: int, quorum_size: int, responses: int) -> int:
    """Return how many of the `responses` the starting watermark must assume to be false.

    This is at least one if any two signing quorums overlap in more than one member, even while another guard is lost
    and fewer than `quorum_size` can respond.
    """
    tolerated = max_false_statements(roster_size, quorum_size, responses)
    withstands_malicious_member = _min_overlap(roster_size, quorum_size, quorum_size) > 1
    return max(tolerated, 1 if withstands_malicious_member else 0)


def starting_watermark(
    roster_size: int, quorum_size: int, reported: Iterable[Watermark], highest_signed: HRS = NEVER
) -> Watermark:
    """Return the watermark at which the next roster starts: the highest vote that may have been signed.

    A signed vote was accepted by `quorum_size` guards, so some of the reports must confirm it, either by storing it or
    by having moved past it. For example, if three of five guards accept each vote and four report, the silent guard may
    be among the three, so a vote with fewer than two confirmations cannot have been signed.

    Args:
        roster_size: The size of the outgoing roster.
        quorum_size: The size of its signing quorum.
        reported: The watermarks from a quorum of closed guards, excluding replacements for lost ones.
        highest_signed: The highest HRS for which the leader has presented a signature.

    Raises:
        RosterError: If the result would rest on one guard that is too far ahead of all other evidence.
    """
    watermarks = sorted(reported, key=lambda watermark: watermark.hrs, reverse=True)
    responses = len(watermarks)
    accepting_guards = _min_overlap(roster_size, quorum_size, responses)
    false_statements = assumed_false_statements(roster_size, quorum_size, responses)
    confirmations = max(1, accepting_guards - false_statements)
    if confirmations == 1 and responses > 1:
        # The highest report alone decides the result, so compare it with the second highest.
        others_height = max(watermarks[1].hrs.height, highest_signed.height)
        _check_lead(watermarks[0].hrs.height, others_height)
    # The reports are in descending order, so this is the highest HRS that `confirmations` of them have reached.
    highest_confirmed = watermarks[confirmations - 1].hrs
    return _watermark_at(highest_confirmed, watermarks, confirmations)


def _check_lead(height: int, others_height: int) -> None:
    """Raise `RosterError` if a single report, which may be false, would make the validator skip many heights."""
    if height > others_height + MAX_HEIGHT_LEAD:
        raise RosterError(
            f"only one guard is at height {height}, and the others are at {others_height} or below; bring one more "
            "replica online"
        )


def _watermark_at(hrs: HRS, reported: list[Watermark], confirmations: int) -> Watermark:
    """Return a watermark that rules out a conflict with any vote at `hrs` that has enough confirmations."""
    reports_above = [watermark for watermark in reported if watermark.hrs > hrs]
    reports_by_vote = Counter(watermark.sign_bytes for watermark in reported if watermark.hrs == hrs)
    blocked_reports = reports_by_vote.pop(None, 0)  # A blocked watermark has no sign-bytes.
    # A guard that is above this HRS or blocked at it may have accepted any vote here, so it confirms all of them.
    wildcards = len(reports_above) + blocked_reports
    maybe_signed = [sign_bytes for sign_bytes, count in reports_by_vote.items() if count + wildcards >= confirmations]
    if wildcards >= confirmations or len(maybe_signed) > 1:
        return Watermark(hrs)  # We cannot tell which vote was signed, so block the HRS.
    if maybe_signed:
        return Watermark(hrs, maybe_signed[0])
    return Watermark(just_below(hrs))  # Nothing was signed at this HRS, so leave it open.


def derive_successor(
    roster: Roster, ballot: int, statements: Iterable[Statement], plan: Plan, highest_signed: HRS = NEVER
) -> Roster:
    """Return the only successor of `roster` that a leader may propose in `ballot`, given the members' statements.

    As in Paxos, a roster that was voted for in an earlier ballot takes precedence over the leader's `plan`. For
    `highest_signed`, see `starting_watermark`. Raises `RosterError` if the statements do not justify a proposal.
    """
    promises = _quorum_of_promises(roster, ballot, statements)
    binding = binding_roster(promises.values())
    # Which members form a quorum depends on the change, so check the one that will actually be proposed.
    effective_plan = plan if binding is None else plan_of(binding)
    if not roster.is_ballot_quorum(effective_plan, set(promises)):
        raise RosterError("too few of the remaining members are available")
    if binding is not None:
        return binding
    _check_legacy_changes(roster, promises.values(), plan)
    return Roster(
        key_id=roster.key_id,
        key_hash=roster.key_hash,
        number=roster.number + 1,
        previous=roster.id.hash,
        members=plan.members,
        needed=plan.needed,
        begins=_successor_watermark(roster, promises.values(), plan, highest_signed),
        epoch=plan.epoch,
        lowered=plan.lowers_to is not None,
    )


def _quorum_of_promises(roster: Roster, ballot: int, statements: Iterable[Statement]) -> dict[str, Statement]:
    """Return each member's statement for `ballot` by member ID. Raises `RosterError` if too few can be relied on."""
    member_ids = roster.member_ids
    promises = {
        statement.member_id: statement
        for statement in statements
        if statement.member_id in member_ids and statement.ballot == ballot
    }
    if len(promises) < roster.needed:
        raise RosterError(
            f"only {len(promises)} of the {roster.needed} members needed for a membership change are available"
        )
    # A new guard file may contradict the lost one that it replaces, so its statement counts as a false one.
    replacements = [promise for promise in promises.values() if promise.is_replacement]
    tolerated = max_false_statements(len(member_ids), roster.needed, responses=len(promises))
    if len(replacements) > tolerated:
        raise RosterError("too many members have lost their guards")
    return promises


def _successor_watermark(roster: Roster, promises: Collection[Statement], plan: Plan, highest_signed: HRS) -> Watermark:
    """Return the watermark at which `plan` starts if it succeeds `roster`."""
    if plan.lowers_to is not None:
        return Watermark(plan.lowers_to)
    if roster.keeps_watermarks(plan):
        # Repeating the old starting point leaves each guard at its own HRS (see `watermark_after_install`).
        return roster.starting_point
    reported = [promise.watermark for promise in promises if not promise.is_replacement]
    if roster.one_can_equivocate:
        # A member that is being removed may be malicious, so ignore its report if those that stay are a quorum.
        staying = roster.staying(plan)
        from_staying = [promise.watermark for promise in promises if promise.member_id in staying]
        if len(from_staying) >= roster.needed:
            reported = from_staying
    return starting_watermark(len(roster.member_ids), roster.min_quorum, reported, highest_signed)


def binding_roster(statements: Iterable[Statement]) -> Roster | None:
    """Return the roster that must be proposed again because it may already be in effect, or None.

    This is the roster that was voted for in the highest ballot.
    """
    newest_vote = max(_last_votes(statements), key=lambda vote: vote.ballot, default=None)
    # Members may have voted for different rosters in the legacy ballot. `_check_legacy_changes` handles those votes.
    if newest_vote is None or newest_vote.ballot <= LEGACY_BALLOT:
        return None
    return newest_vote.roster


def _last_votes(statements: Iterable[Statement]) -> list[Choice]:
    return [statement.voted for statement in statements if statement.voted]


def _check_legacy_changes(roster: Roster, promises: Collection[Statement], plan: Plan) -> None:
    """Raise `RosterError` if `plan` conflicts with a change that an older release may have put into effect."""
    # The caller found no binding roster, so none of these votes is newer than `LEGACY_BALLOT`.
    adoptions = Counter(_legacy_fields(plan_of(vote.roster)) for vote in _last_votes(promises))
    # Such a change took effect once a majority had adopted it, and any silent member may have done so.
    silent_members = len(roster.member_ids) - len(promises)
    quorum = majority(len(roster.members))
    maybe_in_effect = [change for change, count in adoptions.items() if count + silent_members >= quorum]
    if not maybe_in_effect:
        return
    if len(maybe_in_effect) > 1:
        raise RosterError("an older release started two different membership changes; bring one more replica online")
    change = maybe_in_effect[0]
    if change != _legacy_fields(plan):
        members, _lowers_to = change
        names = ", ".join(sorted(member.id for member in members))
        raise RosterError(f"an older release started a membership change to {names}; approve the same change again")


def _legacy_fields(plan: Plan) -> tuple[frozenset[Member], HRS | None]:
    """Return the parts of a plan that older releases stored, which exclude `needed` and `epoch`."""
    return frozenset(plan.members), plan.lowers_to


def plan_of(roster: Roster) -> Plan:
    """Return the plan that `roster` carries out."""
    lowers_to = roster.begins.hrs if roster.lowered and roster.begins is not None else None
    return Plan(roster.members, roster.needed, roster.epoch, lowers_to)


def watermark_after_install(watermark: Watermark, missed: Sequence[Roster]) -> Watermark:
    """Return the watermark of a guard that installs the last roster in `missed`, skipping the earlier ones.

    Unless there was a watermark reset, a guard that is above the roster's starting point keeps its own watermark. The
    starting point's vote may never have been signed, so it must not replace what the guard holds at the same HRS.
    """
    start = missed[-1].starting_point
    if any(roster.lowered for roster in missed):
        return Watermark(start.hrs)
    if watermark.hrs == start.hrs and watermark != start:
        return Watermark(start.hrs)
    return max(watermark, start, key=lambda candidate: candidate.hrs)
