"""Approves a membership change for every key of a chain, and waits until it is in force.

Each key has its own roster. If a pending key missed a change, its transaction would hand the validator to the old
members. All keys are approved as early as possible, because a key in shares also waits for the operators of the other
machines, and a new machine receives the other keys only after it has joined the one in use.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import typer
from msgspec.structs import replace

from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import printable
from cmkms.cli.waiting import NotYetError, WaitAbortedError, wait_for
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.replica.control.replies import (
    PlanReply,
    Progress,
    ServedKey,
)
from cmkms.replica.control.requests import (
    Change,
    GetMachines,
    GetProgress,
    Plan,
)

_FOLLOW_SECONDS: Final = 2.0
"""How long to wait for the last members after the change is in force. Each needs one heartbeat."""
_RETRIES: Final = 2
"""How often a change is approved again on top of another operator's change."""
_CONTINUE: Final = (
    "What you typed is saved, and your approval counts for a day. Run the command again to continue. The log shows why "
    "a replica is not reached (`peer unreachable`)"
)


def approve(
    chains: Sequence[ReplicaClient],
    request: Callable[[ServedKey], Plan | None],
    seconds: float,
    confirmed: PlanReply | None = None,
) -> None:
    """Approve a change on this replica, and wait until all keys that sign or may come to sign have it.

    Args:
        chains: A client for each chain.
        request: Returns the change for a key, or None to leave the key alone.
        seconds: How long to wait.
        confirmed: The plan for one key that the operator has seen. That key gets exactly this change or none.

    Raises:
        OperatorError: The confirmed plan is no longer possible.
        UnavailableError: The time is up. The message says what the change waits for.
    """
    unfinished = [_ChainChange(chain, request, confirmed) for chain in chains]

    def advance() -> None:
        reasons: list[str] = []
        for change in tuple(unfinished):
            try:
                change.advance()
            except NotYetError as wait:
                reasons.append(str(wait))
            else:
                unfinished.remove(change)
        if unfinished:
            raise NotYetError("; ".join(dict.fromkeys(reasons)))

    wait_for(seconds, advance, _CONTINUE)


class _ChainChange:
    """The change of all keys of one chain, including keys that become active while it is under way."""

    def __init__(
        self, replica: ReplicaClient, request: Callable[[ServedKey], Plan | None], confirmed: PlanReply | None
    ) -> None:
        self._replica = replica
        self._request = request
        self._confirmed = confirmed
        self._changes: dict[KeyId, _KeyChange] = {}

    def advance(self) -> None:
        """Advance every key, and print the result. Raises NotYetError until all keys that matter have the change."""
        keys = [key for key in self._replica.served_keys() if key.is_active]
        done: list[_Outcome] = []
        waits: list[NotYetError] = []
        for key in keys:
            if (change := self._change_of(key)) is None:
                continue
            try:
                done.append(change.advance())
            except NotYetError as wait:
                if key.is_current or change.is_lowering:
                    waits.append(wait)
        if waits:
            raise waits[0]
        if done:
            _report(keys[0].chain_id, next((outcome for outcome in done if outcome.has_effect), done[0]))

    def _change_of(self, key: ServedKey) -> _KeyChange | None:
        if key.id not in self._changes and (request := self._request(key)) is not None:
            is_confirmed = self._confirmed is not None and self._confirmed.key_id == key.id
            confirmed = self._confirmed if is_confirmed else None
            self._changes[key.id] = _KeyChange(self._replica.for_key(key), request, confirmed)
        return self._changes.get(key.id)


class _Outcome(NamedTuple):
    """The membership of a key once its change has taken effect, and whether the change altered anything."""

    progress: Progress
    has_effect: bool


class _KeyChange:
    """The change of one key, from its plan until it is in force."""

    def __init__(self, replica: ReplicaClient, request: Plan, confirmed: PlanReply | None) -> None:
        self._replica = replica
        self._request = request
        self._confirmed = confirmed
        self._retries = 0 if confirmed else _RETRIES
        self._approved: PlanReply | None = None
        """The plan that this replica has approved."""
        self._follow_until = 0.0

    @property
    def is_lowering(self) -> bool:
        """Whether a watermark reset was approved. Even a replaced key must finish it, or it would count as in use."""
        return self._approved is not None and self._approved.lowers_to is not None

    def advance(self) -> _Outcome:
        """Take the next step.

        Raises:
            NotYetError: The change has not taken effect yet.
            WaitAbortedError: The members voted for something else.
        """
        plan = self._approved = self._approved or self._approve()
        try:
            progress = self._replica.call(GetProgress())
        except OperatorError as error:
            raise NotYetError(error) from None  # The key was retired a moment ago.
        if plan.has_effect:
            self._require_in_effect(plan, progress)
        return _Outcome(progress, plan.has_effect)

    def _require_in_effect(self, plan: PlanReply, progress: Progress) -> None:
        if progress.generation == plan.generation:
            raise NotYetError(progress.waiting_for or "the members vote")
        if ({*progress.members}, progress.quorum_size) != ({*plan.members}, plan.quorum_size):
            if not self._retries:
                raise WaitAbortedError(
                    f"nothing was changed: {', '.join(progress.members)} sign, {progress.quorum_size} together. A "
                    f"new member may have been offline. Run the command again"
                )
            self._approved, self._retries = None, self._retries - 1
            raise NotYetError("another change came first")
        self._follow_until = self._follow_until or time.monotonic() + _FOLLOW_SECONDS
        if progress.lagging and time.monotonic() < self._follow_until:
            raise NotYetError(f"in force; not ready yet: {', '.join(progress.lagging)}")

    def _approve(self) -> PlanReply:
        try:
            plan = self._confirmed or self._replica.call(replace(self._request, allow_no_effect=True))
            # With key shares, even a finished change is written to the list of this machine.
            if plan.has_effect or self._replica.call(GetProgress()).in_shares:
                self._replica.call(Change.approving(self._request, plan.generation))
        except OperatorError as error:
            if self._confirmed:
                raise
            unreachable, new = self._replica.call(GetMachines()).unreachable, self._request.identities or {}
            reasons = [str(error), *(f"{member}: {unreachable[member]}" for member in new if member in unreachable)]
            raise NotYetError("; ".join(reasons)) from None
        if plan.has_effect and plan.approvals > 1 and not self._confirmed:
            members = ", ".join(plan.former_members)
            typer.echo(f"{self._replica.chain:<12} needs this command on {plan.approvals} of {members}")
        return plan


def _report(chain_id: ChainId, outcome: _Outcome) -> None:
    """Print the result of a change that is in force."""
    done = outcome.progress
    signed = f"done: chain {chain_id} is signed for by {', '.join(done.members)}"
    if not outcome.has_effect:
        void = ". Earlier approvals on this replica are void" if done.in_shares else ""
        typer.echo(f"{signed}, as before; {done.quorum_size} sign together{void}")
        return
    typer.echo(f"{signed}; member list {done.generation}")
    for member in done.lagging:
        typer.echo(f"{member} has not followed yet: {printable(done.guards.get(member, 'not connected'))}")
    if done.in_shares and done.quorum_size == len(done.members):
        typer.echo(
            "If one machine is lost now, the key is lost. So each machine keeps its old share until you add a "
            "replica, or run `cmkms shares delete-old` there"
        )
