"""Approves a membership change for every key of a chain, and waits until it is in force.

Each key has its own roster. If a pending key missed a change, its transaction would hand the validator to the old
members. All keys are approved as early as possible, because a key in shares also waits for the operators of the other
machines, and a new machine receives the other keys only after it has joined the one in use.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

import typer

from cmkms.cli.replica_client import ReplicaClient, wait_for
from cmkms.cli.terminal import printable
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.replica.commands.served_keys import ServedKey
from cmkms.replica.control import Fields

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
    request: Callable[[ServedKey], Fields | None],
    seconds: float,
    confirmed: Fields | None = None,
) -> None:
    """Approve a change on this replica, and wait until all keys that sign or may come to sign have it.

    Args:
        chains: A client for each chain.
        request: Returns the fields of the change for a key, or None to leave the key alone.
        seconds: How long to wait.
        confirmed: The plan for one key that the operator has seen. That key gets exactly this change or none.

    Raises:
        OperatorError: The confirmed plan is no longer possible.
        UnavailableError: The time is up. The message says what the change waits for.
    """
    changes: dict[KeyId, _KeyChange] = {}
    unfinished = [*chains]

    def advance(chain: ReplicaClient) -> str:
        keys = [key for key in chain.served_keys() if key.is_active]
        for key in keys:
            if key.id not in changes and (fields := request(key)) is not None:
                plan = confirmed if confirmed is not None and confirmed["chain"] == key.id else None
                changes[key.id] = _KeyChange(chain.for_key(key), fields, plan)
        affected = [(key, changes[key.id]) for key in keys if key.id in changes]
        waits = [(key, change, change.advance()) for key, change in affected]
        if why := next((why for key, change, why in waits if why and (key.is_current or change.is_lowering)), ""):
            return why
        done = [change for _, change, why in waits if not why]
        if done:
            next((change for change in done if change.has_effect), done[0]).report()
        unfinished.remove(chain)
        return ""

    def advance_all() -> str:
        return "; ".join(dict.fromkeys(filter(None, [advance(chain) for chain in tuple(unfinished)])))

    try:
        wait_for(seconds, advance_all, lambda why: why, _CONTINUE)
    except _OvertakenError as error:
        raise UnavailableError(str(error)) from None


class _OvertakenError(Exception):
    """The members voted for something other than the approved change, so waiting is pointless."""


class _KeyChange:
    """The change of one key, from its plan until it is in force."""

    def __init__(self, replica: ReplicaClient, request: Fields, confirmed: Fields | None) -> None:
        self._replica = replica
        self._request = request
        self._confirmed = confirmed
        self._retries = 0 if confirmed else _RETRIES
        self._approved: Fields = {}
        """The plan that this replica has approved."""
        self._progress: Fields = {}
        self._follow_until = 0.0

    @property
    def has_effect(self) -> bool:
        return bool(self._approved.get("changes", True))

    @property
    def is_lowering(self) -> bool:
        """Whether a watermark reset was approved. Even a replaced key must finish it, or it would count as in use."""
        return bool(self._approved.get("lowers_to"))

    def advance(self) -> str:
        """Take the next step, and return what the change waits for; empty when it is in force."""
        if not self._approved and (why := self._approve()):
            return why
        plan = self._approved
        try:
            progress = self._progress = self._replica.ask("progress")
        except OperatorError as error:
            return str(error)  # The key was retired a moment ago.
        return self._pending(plan, progress) if self.has_effect else ""

    def _pending(self, plan: Fields, progress: Fields) -> str:
        if progress["generation"] == plan["from"]:
            return str(progress["why"]) or "the members vote"
        if ({*progress["members"]}, progress["together"]) != ({*plan["members"]}, plan["together"]):
            if not self._retries:
                raise _OvertakenError(
                    f"nothing was changed: {', '.join(progress['members'])} sign, {progress['together']} together. A "
                    f"new member may have been offline. Run the command again"
                )
            self._approved, self._retries = {}, self._retries - 1
            return "another change came first"
        self._follow_until = self._follow_until or time.monotonic() + _FOLLOW_SECONDS
        behind = ", ".join(progress["left_behind"])
        return f"in force; not ready yet: {behind}" if behind and time.monotonic() < self._follow_until else ""

    def _approve(self) -> str:
        try:
            plan = self._confirmed or self._replica.ask("plan", may_be_done=True, **self._request)
            # With key shares, even a finished change is written to the list of this machine.
            if plan.get("changes", True) or self._replica.ask("progress")["in_shares"]:
                self._replica.ask("change", **{"from": plan["from"]}, **self._request)
        except OperatorError as error:
            if self._confirmed:
                raise
            unreached, new = self._replica.ask("machines")["unreached"], self._request.get("identities") or ()
            return "; ".join([str(error), *(f"{member}: {unreached[member]}" for member in new if member in unreached)])
        self._approved = plan
        if self.has_effect and plan["approvals"] > 1 and not self._confirmed:
            members = ", ".join(plan["before"])
            typer.echo(f"{self._replica.chain:<12} needs this command on {plan['approvals']} of {members}")
        return ""

    def report(self) -> None:
        """Print the result of a change that is in force."""
        done = self._progress
        signed = f"done: chain {self._replica.chain} is signed for by {', '.join(done['members'])}"
        if not self.has_effect:
            void = ". Earlier approvals on this replica are void" if done["in_shares"] else ""
            typer.echo(f"{signed}, as before; {done['together']} sign together{void}")
            return
        typer.echo(f"{signed}; member list {done['generation']}")
        for member in done["left_behind"]:
            typer.echo(f"{member} has not followed yet: {printable(done['guards'].get(member, 'not connected'))}")
        if done["in_shares"] and done["together"] == len(done["members"]):
            typer.echo(
                "If one machine is lost now, the key is lost. So each machine keeps its old share until you add a "
                "replica, or run `cmkms shares delete-old` there"
            )
