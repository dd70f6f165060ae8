"""`cmkms cluster change --shares`: convert a chain's whole keys into key shares on a running cluster."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Collection
from functools import partial
from shlex import quote
from typing import Final

import typer

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.open_chains import open_key, saved_config
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm, printable
from cmkms.core.errors import OperatorError
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.control.replies import (
    SharesReply,
)
from cmkms.replica.control.requests import (
    GetProgress,
    GetShares,
    PlanChange,
    Reopen,
    SplitKey,
)

_RESTART_SECONDS: Final = 10.0
"""How long a replica may be offline while the same command, run on its host, restarts it."""


def split_keys(home: str | None, chain: str | None, deadline: Deadline, *, yes: bool, plan_only: bool) -> None:
    """Split the key in use and any whole key that may succeed it, then list the copies to delete."""
    replica = open_key(home, chain)
    in_use, *others = replica.served_keys()
    chain = in_use.chain_id
    whole = [key for key in (in_use, *(key for key in others if key.is_current)) if not key.in_shares]
    if not whole:
        if _needs_threshold(replica) and not plan_only:
            confirm(f"A previous key split for chain {chain} was interrupted. Finish it?", yes=yes)
            _adopt_threshold(ReplicaClient(home, chain), deadline)
            return
        raise OperatorError(f"the key for chain {chain} is already split into shares; see `cmkms shares show`")
    before = [replica.for_key(key).call(GetShares()) for key in whole]
    if any(info.is_external for info in before):
        raise OperatorError(
            f"the key for chain {chain} cannot be split because it is held in a store or device that does not export "
            f"it. To generate a new key as shares, run `cmkms key rotate {quote(chain)} --shares`"
        )
    for key in whole:
        replica.require_approved(key)
    what = "the key" if len(whole) == 1 else f"the {len(whole)} keys"
    holders = before[0].holders
    threshold = before[0].next_threshold
    typer.echo(
        f"{', '.join(holders)} will each get a share of {what} for chain {chain}, with a threshold of {threshold}."
    )
    typer.echo("Run the same command on each of them to switch it over to its share.")
    if plan_only:
        return
    confirm("Continue?", yes=yes)
    restart = Deadline(min(round(deadline.remaining, 1), _RESTART_SECONDS))
    status = restart.wait_for(partial(_status_with_all_online, home), "All replicas must be running")
    if any(info.needs_reopening for info in before):
        replica.call(Reopen())
    # Split one key at a time, because the restart that follows a split would interrupt the next one.
    *_, done = [_split(replica.for_key(key), deadline) for key in whole]
    _adopt_threshold(ReplicaClient(home, chain), deadline)
    typer.echo(f"done: {done.threshold} of {len(done.holders)} replicas are needed to sign")
    elsewhere = {b64decode(other.pub_key.value).hex() for other in status.chains if other.chain_id != chain}
    if any(info.pub_key in elsewhere for info in before):
        typer.echo("Another chain uses the same key. Keep the whole key until that chain has switched to shares too.")
        typer.echo("`cmkms key check` lists the copies that are no longer needed.")
        return
    typer.echo(f"Keep one copy of {what} offline, and delete all others from every host and backup:")
    for step in _removal_steps(home, [key.id for key in whole]):
        typer.echo(printable(f"  {step}"))


def _status_with_all_online(home: str | None) -> NodeStatus:
    status = ask_status(home)
    if offline := [f"{peer.id}: {peer.absence}" for peer in status.peers if not peer.connected]:
        raise NotYetError("; ".join(offline))
    return status


def _split(key: ReplicaClient, deadline: Deadline) -> SharesReply:
    """Request the split of one key, repeating the request if the replica restarts, and return the result."""
    refusal: OperatorError | None = None

    def order() -> SharesReply:
        nonlocal refusal
        info = key.call(GetShares())
        if info.is_whole and not info.is_splitting and not info.needs_reopening:
            try:
                key.call(SplitKey())
            except OperatorError as error:
                refusal = error  # The request remains pending, and the split starts as soon as it can.
        if not info.epoch:
            raise NotYetError(info.waiting_for or refusal or "the new shares are being generated")
        return info

    return deadline.wait_for(order, "Check the progress with `cmkms shares show`")


def _needs_threshold(replica: ReplicaClient) -> bool:
    """Return whether any key's guards still use a majority quorum that is below its share threshold."""
    keys = (replica.for_key(key) for key in replica.served_keys() if key.is_current and key.in_shares)
    return any(key.call(GetProgress()).quorum_size < key.call(GetShares()).threshold for key in keys)


def _adopt_threshold(replica: ReplicaClient, deadline: Deadline) -> None:
    """Raise the guards' quorum to the threshold of the new shares.

    This is automatic for an initial roster, but a roster that resulted from a membership change has its quorum fixed by
    the members' signatures.
    """

    def require_loaded() -> None:
        if not all(key.in_shares for key in replica.served_keys() if key.is_current):
            raise NotYetError("this replica is loading its share")

    deadline.wait_for(require_loaded)
    if _needs_threshold(replica):
        request = PlanChange(members=replica.call(GetProgress()).members, threshold=replica.call(GetShares()).threshold)
        approve([replica], lambda key: request if key.is_current else None, deadline)


def _removal_steps(home: str | None, key_ids: Collection[str]) -> list[str]:
    if (config := saved_config(home)) is None:  # The settings were passed as flags to `cmkms start`.
        return ["shred -u priv_validator_key.json"]
    places = [key.key for key in config.chains if key.id in key_ids]
    return [f"shred -u {quote(str(place.path))}" if place.path else f"delete {place.place}" for place in places]
