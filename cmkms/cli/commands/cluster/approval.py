"""Approve a membership change for every key of a chain, and wait for it to take effect.

Each key has its own roster. If a pending key missed a change, completing the rotation would hand the validator back to
the old members. All keys are approved as early as possible, because a threshold key also needs approval on the other
hosts, and a new host receives the other keys only after it has joined the roster of the key in use.
"""

import time
from collections.abc import Callable, Collection, Sequence
from functools import cache
from typing import Final, NamedTuple

import typer
from msgspec.structs import replace

from cmkms.cli.deadline import Deadline, NotYetError, WaitAbortedError
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import printable
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.problems.commands import ChangeNeedsSentry
from cmkms.replica.control.replies import (
    PlanReply,
    Progress,
    ServedKey,
)
from cmkms.replica.control.requests import (
    ApproveChange,
    GetKeyHistory,
    GetMachines,
    GetProgress,
    PlanChange,
)

_LAGGING_MEMBER_SECONDS: Final = 2.0
"""How long to wait for lagging members once a change has taken effect. Each needs one heartbeat to catch up."""
_RETRIES: Final = 2
"""How many times to approve a change again after another operator's change has superseded it."""
_RESUME_ADVICE: Final = (
    "Your change has been saved, and your approval is valid for one day. Run the command again to resume. If a "
    "replica cannot be reached, look for `peer unreachable` in the log"
)


def approve(
    chains: Sequence[ReplicaClient],
    request: Callable[[ServedKey], PlanChange | None],
    deadline: Deadline,
    confirmed: PlanReply | None = None,
) -> None:
    """Approve a change on the local replica, and wait until it applies to every current or pending key.

    Args:
        chains: A client for each chain.
        request: Returns the change for a key, or None to skip the key.
        deadline: The command's deadline.
        confirmed: A plan that the operator has reviewed. Its key gets exactly this change or none at all.

    Raises:
        OperatorError: If the confirmed plan is no longer possible.
        UnavailableError: On timeout. The message explains what the change is waiting for.
    """
    unfinished = [_ChainChange(chain, request, confirmed) for chain in chains]

    def advance() -> None:
        """Advance each unfinished chain once, and raise NotYetError with the reasons if any remain."""
        reasons: list[str] = []
        # Query this at most once per attempt, and only if it is needed.
        unreachable = cache(lambda: chains[0].call(GetMachines()).unreachable)
        for change in deadline.each_chain(tuple(unfinished), "changing"):
            if waiting := change.advance():
                causes = (f"{member}: {unreachable()[member]}" for member in waiting.joining if member in unreachable())
                reasons.append("; ".join((waiting.reason, *causes)))
            else:
                unfinished.remove(change)
        if unfinished:
            raise NotYetError("; ".join(dict.fromkeys(reasons)))

    deadline.wait_for(advance, _RESUME_ADVICE)


def require_signing_to_resume(
    replica: ReplicaClient, before: Collection[str], after: Collection[str], new: Collection[str] = ()
) -> None:
    """Raise OperatorError if changing the members would halt a chain whose validator is signing.

    The `new` guards need proof, which a majority of the others supplies unless that majority gets smaller. Failing
    that, a chain that needs the key stops until a sentry waives the proof or an operator confirms a height.
    """
    needed = majority(len(after))
    if needed >= majority(len(before)) and len(after) - len(new) >= needed:
        return
    history = replica.call(GetKeyHistory())
    is_signing = history.chain_node_count > 0 and not history.waiting_for
    if is_signing and history.lacks_needed_sentry:
        raise OperatorError(ChangeNeedsSentry(history.chain_id))


class _Waiting(NamedTuple):
    """Why a change has not taken effect yet."""

    reason: str
    joining: Collection[str] = ()
    """The new members, if the replica cannot approve the change. Often, it cannot reach one of them."""


class _ChainChange:
    """Tracks a change across all keys of one chain, including keys that are activated while it is in progress."""

    def __init__(
        self, replica: ReplicaClient, request: Callable[[ServedKey], PlanChange | None], confirmed: PlanReply | None
    ) -> None:
        self._replica = replica
        self._request = request
        self._confirmed_plan = confirmed
        self._changes: dict[KeyId, _KeyChange] = {}

    def advance(self) -> _Waiting | None:
        """Advance every key. Return what the first required key is waiting for, or else print the result."""
        keys = [key for key in self._replica.served_keys() if key.is_active]
        done: list[_ChangeResult] = []
        blockers: list[_Waiting] = []
        for key in keys:
            if (change := self._change_of(key)) is None:
                continue
            outcome = change.advance()
            if isinstance(outcome, _ChangeResult):
                done.append(outcome)
            elif key.is_current or change.resets_watermark:
                blockers.append(outcome)
        if blockers:
            return blockers[0]
        if done:
            # One line covers the whole chain, so prefer a key for which something has changed.
            effective = [result for result in done if result.has_effect]
            _report(keys[0].chain_id, effective[0] if effective else done[0])
        return None

    def _change_of(self, key: ServedKey) -> _KeyChange | None:
        """Return a key's change, creating it on first use, or None if the key is to be skipped."""
        if key.id not in self._changes and (request := self._request(key)) is not None:
            is_confirmed = self._confirmed_plan is not None and self._confirmed_plan.key_id == key.id
            confirmed = self._confirmed_plan if is_confirmed else None
            self._changes[key.id] = _KeyChange(self._replica.for_key(key), request, confirmed)
        return self._changes.get(key.id)


class _ChangeResult(NamedTuple):
    """A key's membership after the change, and whether the change altered anything."""

    progress: Progress
    has_effect: bool


class _KeyChange:
    """Tracks one key's change from planning until it takes effect."""

    def __init__(self, replica: ReplicaClient, request: PlanChange, confirmed: PlanReply | None) -> None:
        self._replica = replica
        self._request = request
        self._confirmed_plan = confirmed
        self._retries_left = 0 if confirmed else _RETRIES
        self._approved_plan: PlanReply | None = None
        """The plan that this replica has approved."""
        self._await_lagging_until: float | None = None
        """When to stop waiting for lagging members, or None until the change has taken effect."""

    @property
    def resets_watermark(self) -> bool:
        """Whether a watermark reset was approved.

        Even a superseded key must complete the reset, or it would appear to be the key in use.
        """
        return self._approved_plan is not None and self._approved_plan.lowers_to is not None

    def advance(self) -> _ChangeResult | _Waiting:
        """Approve the change if necessary, and check its progress.

        Raises:
            WaitAbortedError: If the members chose a different roster, and no retry is left.
        """
        if self._approved_plan is None:
            try:
                self._approved_plan = self._approve()
            except OperatorError as error:
                if self._confirmed_plan:
                    raise
                return _Waiting(str(error), joining=self._request.identities or ())
        plan = self._approved_plan
        try:
            progress = self._replica.call(GetProgress())
        except OperatorError as error:
            return _Waiting(str(error))  # The key has just been retired.
        if not plan.has_effect:
            return _ChangeResult(progress, has_effect=False)

        if progress.generation == plan.generation:
            return _Waiting(progress.waiting_for or "the members are voting")
        if set(progress.members) != set(plan.members) or progress.quorum_size != plan.quorum_size:
            self._prepare_retry(plan, progress)
            return _Waiting("another change took effect first")

        if self._await_lagging_until is None:
            self._await_lagging_until = time.monotonic() + _LAGGING_MEMBER_SECONDS
        if progress.lagging and time.monotonic() < self._await_lagging_until:
            return _Waiting(f"the change has taken effect; still waiting for {', '.join(progress.lagging)}")
        return _ChangeResult(progress, has_effect=True)

    def _prepare_retry(self, plan: PlanReply, progress: Progress) -> None:
        """Drop a plan that another change has superseded, or raise WaitAbortedError if no retry is left."""
        is_removal = set(plan.members) < set(plan.former_members)
        is_stalled_removal = is_removal and set(progress.members) == set(plan.former_members)
        # Renewing the roster voids the approvals, so a member could dodge its removal until we ran out of retries.
        # A stalled removal therefore costs no retry, unless the operator confirmed one specific plan.
        if self._confirmed_plan or not is_stalled_removal:
            self._retries_left -= 1
        if self._retries_left < 0:
            raise WaitAbortedError(
                f"nothing was changed: the members are {', '.join(progress.members)}, with a quorum of "
                f"{progress.quorum_size}. A new member may have been offline; run the command again"
            )
        self._approved_plan = None

    def _approve(self) -> PlanReply:
        """Have the local replica approve the change, and return the plan that it has approved."""
        plan = self._confirmed_plan or self._replica.call(replace(self._request, allow_no_effect=True))
        # With key shares, even a completed change must be recorded in this host's approved list.
        if plan.has_effect or self._replica.call(GetProgress()).in_shares:
            self._replica.call(ApproveChange.approving(self._request, plan.generation))
        needs_other_hosts = plan.has_effect and plan.approvals > 1
        if needs_other_hosts and not self._confirmed_plan:  # A confirmed plan has already shown this.
            members = ", ".join(plan.former_members)
            typer.echo(f"{self._replica.chain:<12} run this command on {plan.approvals} of {members}")
        return plan


def _report(chain_id: ChainId, result: _ChangeResult) -> None:
    """Print the result of a completed change."""
    progress = result.progress
    summary = f"done: the members for chain {chain_id} are {', '.join(progress.members)}"
    if not result.has_effect:
        revocation = ". Earlier approvals on this replica have been revoked" if progress.in_shares else ""
        typer.echo(f"{summary}, as before (quorum {progress.quorum_size}){revocation}")
        return
    typer.echo(f"{summary} (membership version {progress.generation})")
    for member in progress.lagging:
        typer.echo(
            f"{member} has not applied the change yet: {printable(progress.guards.get(member, 'not connected'))}"
        )
    if progress.in_shares and progress.quorum_size == len(progress.members):
        typer.echo(
            "Losing any one host would now lose the key, so each host keeps its old share until you add a replica or "
            "run `cmkms shares delete-old` there"
        )
