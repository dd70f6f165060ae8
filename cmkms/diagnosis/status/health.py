"""Render a chain's problems as the fields of the JSON status. Nothing changes these fields afterward."""

from __future__ import annotations

from msgspec.structs import replace

from cmkms.common.reports import Stage
from cmkms.diagnosis.status.obstacles import HOLDS, ChainView, Obstacles, exclusion, find_obstacles
from cmkms.monitoring.chain_health import ChainHealth, Code, ReplicaHealth
from cmkms.monitoring.health import Participant, fault_tolerance
from cmkms.monitoring.miss_causes import CAUSE_OF, MissCause, code_of
from cmkms.problems import Problem, text_of
from cmkms.problems.signing import (
    NotReady,
    QuorumAwaitsBlock,
    VoteHeld,
)


def evaluate_chain(view: ChainView) -> ChainHealth:
    """Return the health of a chain that has no operator task and no warning."""
    return render_health(view, find_obstacles(view), task=None, warning_code=None)


def render_health(view: ChainView, found: Obstacles, *, task: Problem | None, warning_code: str | None) -> ChainHealth:
    """Return a chain's health. `task` is what an operator must do before the next vote, if anything."""
    hears = tuple(sorted(view.hears.items()))
    spare = fault_tolerance(found.participants, view.needed, view.shared, hears)
    blocker = _blocker(view, found)
    # The precedence of these codes is part of the released JSON. `diagnosis/rules.py` ranks what an operator sees.
    if isinstance(blocker, VoteHeld) and view.stall is not None:
        health = ChainHealth(code=blocker.code, cause=code_of(CAUSE_OF[view.stall.stage]))
    elif blocker is not None:
        health = _health_about(blocker)
    elif view.missing is not None and not exclusion(view.standing):
        health = replace(_health_about(task), code=Code.MISSING_BLOCKS, cause=code_of(view.missing.cause))
    elif task or found.notice:
        health = _health_about(task or found.notice)
    elif spare == 0 and len(found.participants) > 1:
        health = ChainHealth(code=Code.NO_SPARE)
    elif warning_code:
        health = ChainHealth(code=warning_code, cause=warning_code)
    else:
        health = ChainHealth()
    return replace(
        health,
        can_sign=found.obstacle is None,
        waiting_for=text_of(found.obstacle),
        spare=0 if found.obstacle else spare,
        needed=view.needed,
        participants=tuple(map(_render_member, found.participants)),
        in_shares=view.shared,
        next=view.next_hrs,
        elsewhere=found.elsewhere or "",
        alarm=text_of(found.alarm),
        notice=text_of(found.notice),
        served=view.served if view.nodes else None,
        missing=view.missing,
        held=_why_held(view) if found.obstacle else None,
    )


def _blocker(view: ChainView, found: Obstacles) -> Problem | None:
    """Return the alarm or obstacle that determines the chain's code, if there is one."""
    if view.unloaded_key or view.is_on_standby:
        return found.obstacle  # An alarm would be about a key or chain that the nodes are not using.
    return found.alarm or found.obstacle


def _health_about(problem: Problem | None) -> ChainHealth:
    """Return a health in which only the fields about `problem` are set."""
    if problem is None:
        return ChainHealth()
    cause = problem.cause if isinstance(problem, NotReady) else problem
    return ChainHealth(
        code=problem.code,
        cause=cause.code,
        remedy=problem.remedy,
        diagnosis=problem.diagnosis,
        instruction=problem.instruction,
    )


def _why_held(view: ChainView) -> MissCause | None:
    """Return the cause of the stall that is holding a vote, if there is one."""
    if isinstance(view.precondition, QuorumAwaitsBlock):
        return CAUSE_OF[Stage.VERIFICATION]  # The guards may refuse each vote too quickly for it to count as a stall.
    return CAUSE_OF[view.stall.stage] if view.stall and view.stall.stage in HOLDS else None


def _render_member(member: Participant) -> ReplicaHealth:
    problem = member.trouble or member.node
    guard, key, node = map(text_of, (member.guard, member.key, member.node))
    health = ReplicaHealth(member.replica, guard, key, node, member.just_disconnected, member.is_offline)
    return health if problem is None else replace(health, remedy=problem.remedy, diagnosis=problem.diagnosis)
