"""List a chain's problems, most urgent first. The first is the main problem, and the others are shown after "Also".

Every case needs an example state in `tests/support/states.py`, which a test checks.
"""

from collections.abc import Iterator
from typing import Final

from cmkms.diagnosis.case import Case
from cmkms.diagnosis.concerns import Concern, absences, sentry_errors
from cmkms.diagnosis.outages import OTHER_CHAIN, STALLS, find_outage
from cmkms.monitoring.miss_causes import CAUSE_OF, MissCause, code_of
from cmkms.problems import Verbatim
from cmkms.problems.host import RestartNeeded
from cmkms.problems.inclusion import ChainHalted, LongBlock, MissesShared, ProposalsLost, VotesSlow
from cmkms.problems.manual import remedy_for
from cmkms.problems.network import LinkDown, OldMembership, RelayRejects, ReplicasTooFar

NO_SPARE: Final = "no-spare"

_STALL_SYMPTOMS: Final = frozenset({*STALLS, NO_SPARE, VotesSlow.code, LinkDown.code})
_CONSEQUENCES: Final = dict.fromkeys((*STALLS, code_of(MissCause.DISK)), _STALL_SYMPTOMS)
"""For a main problem's code, the codes that are not shown, because they only follow from it."""
_RANKED_WARNINGS: Final = frozenset({VotesSlow.code, ProposalsLost.code, MissesShared.code, OldMembership.code})
"""The warnings that have a place of their own."""
_LAST_HOST_PROBLEMS: Final = {RestartNeeded.code: 1, ReplicasTooFar.code: 2}
"""A restart comes after the host's other problems, because they may keep the replica from starting."""


def rank(case: Case) -> tuple[Concern | None, tuple[str, ...]]:
    """Return the main problem, and the reasons of those others that it neither causes nor quotes."""
    concerns = _concerns(case)
    main = next(concerns, None)
    if main is None:
        return None, ()
    consequences = _CONSEQUENCES.get(main.code, ())
    unrelated = (concern for concern in concerns if concern.code not in consequences)
    reasons = dict.fromkeys(reason for concern in unrelated for reason in concern.briefly or concern.reasons)
    quoted = "\n".join(main.reasons)
    return main, tuple(reason for reason in reasons if reason not in quoted)


def _concerns(case: Case) -> Iterator[Concern]:
    are_replicas_ready = not (case.danger or case.obstacle)
    guard_tasks = [Concern(Verbatim.code, [task]) for task in case.guard_tasks]
    if are_replicas_ready and not case.has_node:
        yield from guard_tasks  # A state file must be applied before anyone follows the advice to start the node.
    if outage := find_outage(case):
        yield outage
    if case.notice and case.chain.jail == "Jailed":
        yield Concern.of(case.notice)  # Unjailing comes after any outage, or the validator would be jailed again.
    yield from guard_tasks

    is_voting = are_replicas_ready and not (case.task or case.chain.missing or case.is_overdue)
    is_outside_set = case.chain.on_chain is not None and case.chain.on_chain.is_outside
    if case.notice and not case.chain.jail and (is_voting or is_outside_set):
        yield Concern.of(case.notice)  # An outage explains any other notice, such as nil votes.
    if are_replicas_ready:
        yield from _lost_redundancy(case)
    if is_voting and (slowness := _slowness(case)):
        yield slowness
    yield from (Concern.of(problem) for problem in case.warnings if problem.code not in _RANKED_WARNINGS)
    yield from _surroundings(case)
    yield from _nothing_to_repair(case)


def _lost_redundancy(case: Case) -> Iterator[Concern]:
    here = case.replica.id
    lacking = case.lacking
    if case.warned(RelayRejects.code):  # That warning already says why this replica reaches no node.
        lacking = [member for member in lacking if member.trouble or member.replica != here]
    if lacking:
        yield Concern(NO_SPARE, absences(lacking)).repaired_at(lacking, here)
    if case.key_notice and not any(member.key == case.key_notice for member in case.members):
        yield Concern("key-unavailable", [str(case.key_notice)])


def _slowness(case: Case) -> Concern | None:
    if (slow_votes := case.warned(VotesSlow.code)) and case.chain.timeline:
        slowest_stage = next(iter(case.chain.timeline))
        return Concern.of(slow_votes[0])._replace(instruction=remedy_for(code_of(CAUSE_OF[slowest_stage])))
    return next(map(Concern.of, case.warned(ProposalsLost.code)), None)


def _surroundings(case: Case) -> Iterator[Concern]:
    """Yield the problems of the sentries, the relays, this host and its links to the peers."""
    chain = case.chain
    # An endpoint that responds may only look stale because the chain is.
    is_explained_by_chain = bool(chain.rpc and chain.inclusion.code) and all(endpoint.is_up for endpoint in chain.rpc)
    if case.sentries and not is_explained_by_chain:
        yield Concern("rpc-fails", sentry_errors(case.sentries, with_hints=True), briefly=sentry_errors(case.sentries))
    if case.has_node and chain.foreign_nodes:
        yield Concern(OTHER_CHAIN, chain.foreign_nodes)
    # The replicas that an outdated member does not know may be current members.
    if chain.relay_notice and not case.warned(OldMembership.code):
        yield Concern.of(chain.relay_notice)
    yield from map(Concern.of, sorted(case.host_problems, key=lambda each: _LAST_HOST_PROBLEMS.get(each.code, 0)))
    for peer in case.replica.peers:
        if peer.reported_by:
            yield Concern.of(LinkDown(case.replica.id, peer.id, peer.reported_by, peer.detail))


def _nothing_to_repair(case: Case) -> Iterator[Concern]:
    chain = case.chain
    yield from map(Concern.of, case.warned(MissesShared.code))
    if chain.inclusion.code in {LongBlock.code, ChainHalted.code}:
        yield Concern(chain.inclusion.code, [chain.inclusion.text])
    if chain.spare == 0 and len(case.members) > 1:
        yield Concern(NO_SPARE, [])  # There are too few members to spare one. The headline already says so.
