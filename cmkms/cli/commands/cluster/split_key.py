"""`cmkms cluster change --shares`: convert a chain's whole keys into key shares on a running cluster."""

from functools import partial
from shlex import quote
from typing import Final

import typer

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.commands.cluster.whole_key_files import WholeKeyFiles
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.open_chains import client_for_open_chain
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm
from cmkms.core.errors import OperatorError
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


def split_keys(
    home: str | None, chain: str | None, deadline: Deadline, *, yes: bool, backed_up: bool, plan_only: bool
) -> None:
    """Split the key in use and any whole key that may succeed it, and have the replica erase their files."""
    replica = client_for_open_chain(home, chain)
    in_use, *others = replica.served_keys()
    chain = in_use.chain_id
    current = [in_use, *(key for key in others if key.is_current)]
    whole_keys = [key for key in current if not key.in_shares]
    files = WholeKeyFiles(home, replica, current)
    if not whole_keys:
        is_unfinished = files.has_unused_copies() or _is_quorum_below_threshold(replica)
        if plan_only or not is_unfinished:
            raise OperatorError(f"the key for chain {chain} is already split into shares; see `cmkms shares show`")
        files.require_backup(backed_up=backed_up, yes=yes)
        confirm(f"A previous key split for chain {chain} is unfinished. Finish it?", yes=yes)
        _raise_quorum_to_threshold(ReplicaClient(home, chain), deadline)
        files.dispose(deadline)
        return
    infos = [replica.for_key(key).call(GetShares()) for key in whole_keys]
    if any(info.is_external for info in infos):
        raise OperatorError(
            f"the key for chain {chain} cannot be split because it is held in a store or device that does not export "
            f"it. To generate a new key as shares, run `cmkms key rotate {quote(chain)} --shares`"
        )
    for key in whole_keys:
        replica.require_approved(key)
    the_keys = "the key" if len(whole_keys) == 1 else f"the {len(whole_keys)} keys"
    holders = infos[0].holders
    threshold = infos[0].next_threshold
    typer.echo(
        f"{', '.join(holders)} will each get a share of {the_keys} for chain {chain}, with a threshold of {threshold}."
    )
    typer.echo("Run the same command on each of them to switch it over to its share.")
    typer.echo("Every replica then restarts, which briefly pauses signing on all chains and can cost a block or two.")
    if plan_only:
        return
    files.require_backup(backed_up=backed_up, yes=yes)
    confirm("Continue?", yes=yes)

    restart_deadline = Deadline(min(round(deadline.remaining, 1), _RESTART_SECONDS))
    restart_deadline.wait_for(partial(_require_all_online, home), "All replicas must be running")
    if any(info.needs_reopening for info in infos):
        replica.call(Reopen())
    # Split one key at a time, because the restart that follows a split would interrupt the next one.
    results = [_split(replica.for_key(key), deadline) for key in whole_keys]
    shares = results[-1]
    _raise_quorum_to_threshold(ReplicaClient(home, chain), deadline)
    typer.echo(f"done: {shares.threshold} of {len(shares.holders)} replicas are needed to sign")
    files.dispose(deadline)


def _require_all_online(home: str | None) -> None:
    status = ask_status(home)
    if offline := [f"{peer.id}: {peer.absence}" for peer in status.peers if not peer.connected]:
        raise NotYetError("; ".join(offline))


def _split(client: ReplicaClient, deadline: Deadline) -> SharesReply:
    """Request the split of one key, repeating the request if the replica restarts, and return the result."""
    refusal: OperatorError | None = None

    def request_split() -> SharesReply:
        nonlocal refusal
        info = client.call(GetShares())
        is_busy = info.is_splitting or info.needs_reopening
        if info.is_whole and not is_busy:
            try:
                client.call(SplitKey())
            except OperatorError as error:
                refusal = error  # The request remains pending, and the split starts as soon as it can.
        if info.epoch:  # The key has its first shares.
            return info
        if info.waiting_for:
            raise NotYetError(info.waiting_for)
        raise NotYetError(refusal or "the new shares are being generated")

    return deadline.wait_for(request_split, "Check the progress with `cmkms shares show`")


def _is_quorum_below_threshold(replica: ReplicaClient) -> bool:
    """Return whether any key's guards still use a majority quorum that is below its share threshold."""
    clients = (replica.for_key(key) for key in replica.served_keys() if key.is_current and key.in_shares)
    return any(client.call(GetProgress()).quorum_size < client.call(GetShares()).threshold for client in clients)


def _raise_quorum_to_threshold(replica: ReplicaClient, deadline: Deadline) -> None:
    """Raise the guards' quorum to the threshold of the new shares.

    This is automatic for an initial roster, but a roster that resulted from a membership change has its quorum fixed by
    the members' signatures.
    """

    def require_loaded() -> None:
        if not all(key.in_shares for key in replica.served_keys() if key.is_current):
            raise NotYetError("this replica is loading its share")

    deadline.wait_for(require_loaded)
    if _is_quorum_below_threshold(replica):
        request = PlanChange(members=replica.call(GetProgress()).members, threshold=replica.call(GetShares()).threshold)
        approve([replica], lambda key: request if key.is_current else None, deadline)
