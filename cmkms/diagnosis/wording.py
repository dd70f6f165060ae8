"""The reasons and remedies that are too long to fit in a row of `rules.py`. Nothing here ranks problems."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.diagnosis.facts import Concern, Facts
from cmkms.monitoring.chain_health import ReplicaHealth
from cmkms.monitoring.miss_causes import CAUSE_OF, MissCause, code_of, describe
from cmkms.monitoring.summaries import merge_subjects
from cmkms.problems import Remedy
from cmkms.problems.actions import Action
from cmkms.problems.manual import remedy_for

LINK_DOWN: Final = "link-down"

_DOCTOR: Final = Remedy(("cmkms", "doctor"))
_KEY_CHECK: Final = Remedy(("cmkms", "key", "check"), first="restore access to the key")
_STOPPED_GUARDS: Final = frozenset({MissCause.NO_QUORUM, MissCause.DISK, MissCause.VERIFICATION})
"""Causes of a miss for which the current obstacle gives the specifics."""

# ------------------------------------------------------------------------------------------------------------ headlines


def readiness_in_jail(facts: Facts) -> str:
    if not facts.chain.can_sign:
        return "and the replicas cannot sign"
    return "but the replicas are ready to sign" if facts.has_node else "and no node is connected"


def prospects(facts: Facts) -> str:
    return facts.chain.prospects


def limited_view(facts: Facts) -> str:
    members = len(facts.chain.participants)
    return f"as far as {facts.status.id} can tell: it can reach {members - len(facts.offline)} of {members} replicas"


# -------------------------------------------------------------------------------------------------------------- reasons


def diagnosis(facts: Facts) -> list[str]:
    """Return the replica's own account of what blocks the votes. Earlier releases include the advice in it."""
    return [facts.chain.diagnosis or facts.chain.alarm or facts.chain.waiting_for]


def obstacle(facts: Facts) -> list[str]:
    return [_tied_to_misses(facts, reason) for reason in diagnosis(facts)]


def too_few(facts: Facts) -> list[str]:
    quorum = f"{facts.chain.needed} of {len(facts.chain.participants)} replicas are needed to sign"
    return [_tied_to_misses(facts, quorum), *absences(facts.lacking)]


def _tied_to_misses(facts: Facts, reason: str) -> str:
    return describe(facts.miss_cause, reason) if facts.miss_cause in _STOPPED_GUARDS else reason


def task(facts: Facts) -> list[str]:
    return [facts.chain.diagnosis or facts.chain.operator_task]


def last_miss(facts: Facts) -> list[str]:
    return [facts.chain.missing.why] if facts.chain.missing else []


def inclusion(facts: Facts) -> list[str]:
    return [facts.inclusion.text]


def absences(members: Sequence[ReplicaHealth]) -> list[str]:
    """Say why these members are not taking part, with one line for those that have the same problem."""
    return [*merge_subjects((_absence(member), member.replica) for member in members)]


def _absence(member: ReplicaHealth) -> str:
    """Return why a member is not taking part. A guard's problem is cut off before its advice."""
    text = member.diagnosis or member.trouble or member.node
    if not member.guard:
        return text  # Only a key store's own error says how to restore access.
    # The peer protocol carries a guard's problem as prose, whose advice is meant for that peer's own host.
    first_sentence = text.partition(". ")[0]
    return first_sentence.partition("; ")[0]


def no_node(facts: Facts, reasons: Sequence[str]) -> Sequence[str]:
    """Return the reasons that no node is connected, as the cause of the misses if there are any."""
    if facts.miss_cause is None:
        return reasons
    return [describe(facts.miss_cause, "; ".join(reasons))]


def dial_errors(facts: Facts) -> Sequence[str]:
    failed = [link for link in facts.chain.connections if link.detail]
    return no_node(facts, merge_subjects((link.diagnosis or link.detail, link.address) for link in failed))


def sentry_errors(facts: Facts) -> list[str]:
    return [*merge_subjects((failure.diagnosis, failure.subject) for failure in facts.chain.failing_endpoints)]


def sentry_errors_with_hints(facts: Facts) -> list[str]:
    return [*merge_subjects((failure.text, failure.subject) for failure in facts.chain.failing_endpoints)]


def broken_links(facts: Facts) -> list[Concern]:
    here = facts.status.id
    return [
        Concern(LINK_DOWN, (f"{here} is not connected to {peer.id}, although {peer.reported_by} is: {peer.detail}",))
        for peer in facts.status.peers
        if peer.reported_by
    ]


# ------------------------------------------------------------------------------------------------------------- remedies


def own_instruction(facts: Facts) -> str:
    """Return the advice that came with the replica's `diagnosis`, if any."""
    return facts.chain.instruction


def repair_first(facts: Facts, members: Sequence[ReplicaHealth]) -> str:
    """Say how to repair the first of these members, and any others that need the same command."""
    first = members[0]
    remedy = _repair(first)
    # A problem's own remedy may change the whole cluster, so it must not run on several replicas at once.
    targets = [first] if first.remedy else [member for member in members if _repair(member) == remedy]
    names = " and ".join(member.replica for member in targets)
    if isinstance(remedy, Action):
        return f"{remedy.render()} on {names}. If it is running already, check the network"
    return replace(remedy, replica=remedy.replica or names).render(facts.status.id)


def _repair(member: ReplicaHealth) -> Remedy | Action:
    if member.remedy:
        return member.remedy
    if member.is_offline:
        return Action.START
    return _DOCTOR if member.guard or member.node else _KEY_CHECK


def check_leaders_key(facts: Facts) -> str:
    return replace(_KEY_CHECK, replica=facts.status.leader_id).render(facts.status.id)


def sentry_before_confirmation(facts: Facts) -> str:
    """Advise repairing a sentry, because its proof is safer than an operator's confirmation."""
    repair = remedy_for(code_of(MissCause.VERIFICATION))
    if facts.chain.remedy is None:
        return repair
    confirm = Concern(facts.chain.cause, (), facts.chain.instruction).advice
    return f"{repair} Failing that, {confirm[0].lower()}{confirm[1:]}"


def speed_up_slowest_stage(facts: Facts) -> str:
    slowest = next(iter(facts.chain.timeline))
    return remedy_for(code_of(CAUSE_OF[slowest]))
