"""`cmkms cluster renew-guard`: replace a lost guard, and admit the new one."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Annotated

import typer

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.commands.cluster.members import (
    describe_cut_off,
    describe_members,
    find_members,
    first_of_each_chain,
    identities_of,
)
from cmkms.cli.commands.cluster.relay_step import wait_for_relays
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import confirm, printable
from cmkms.config.syntax import parse_replica_id
from cmkms.core.errors import OperatorError, TryAgainError, UnavailableError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.replica.control.replies import MachinesReply
from cmkms.replica.control.requests import GetMachines, PlanChange, RenewGuard


def renew_guard(
    member: Annotated[str, argument("ID", "ID of the local replica.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Replace a guard that is lost, disabled or restored from a backup.

    Fix the underlying cause, start the replica, and run this on its host. A guard is replaced only if this replica or a
    peer reports a problem with it.
    """
    deadline = Deadline(seconds)
    name = parse_given("ID", member, parse_replica_id)
    cluster, chain_clients = find_members(home, changing=())
    lost = {key_id: problems[name] for key_id, problems in cluster.guard_problems.items() if name in problems}
    if not lost:
        _report_nothing_to_renew(name, cluster)
        return
    for chain, problem in first_of_each_chain(lost).items():
        typer.echo(f"{chain:<12} {printable(problem)}")
    key_clients = {key_id: ReplicaClient(home, chain_of(key_id), key_id) for key_id in lost}
    is_local_replica = name == cluster.me
    if not is_local_replica and not all(_would_rejoin(client, name) for client in key_clients.values()):
        # Only a replica's own operator may discard its guard. After that, this host may need to approve as well.
        raise OperatorError(
            f"{name}'s guard can only be renewed on its own host; the other replicas keep signing in the meantime. "
            f"Run `cmkms cluster renew-guard {name}` there"
        )
    confirm(f"Replace {name}'s guard?", yes=yes)

    # Discarding a guard restarts the replica, which clears its approvals, so approve only after the last one.
    for key_id, client in key_clients.items():
        if is_local_replica and deadline.wait_for(partial(_has_old_guard, client, key_id, name)):
            deadline.wait_for(partial(_discard_guards, key_clients, key_id, name))
        deadline.wait_for(partial(_require_new_guard, client, key_id, name), "Run this command again")
    lost_chains = {chain_of(key_id) for key_id in lost}
    affected = [client for client in chain_clients if client.chain in lost_chains]
    approve(affected, lambda served: PlanChange(members=[f"+{name}"]) if served.id in lost else None, deadline)

    # The relay knows a replica by its identity, which is new only if the whole home was lost.
    with suppress(UnavailableError):  # The renewal has succeeded, and the status reports a rejection too.
        renewed = ReplicaClient(home).call(GetMachines())
        if identities_of(name, renewed) - identities_of(name, cluster):
            wait_for_relays(affected)


def _report_nothing_to_renew(name: str, cluster: MachinesReply) -> None:
    """Say that a member's guard is healthy, or raise OperatorError if the lack of a problem does not show that."""
    if cluster.is_cut_off and cluster.unreachable:  # Only peers can detect a restored guard.
        raise OperatorError(describe_cut_off(cluster))
    if all(name not in members for members in cluster.members.values()):
        raise OperatorError(
            f"{name} is not a member; {describe_members(cluster)}. To add a replica, run `cmkms cluster add LINE`"
        )
    typer.echo(f"{name}'s guard is healthy; there is nothing to replace")


def _would_rejoin(client: ReplicaClient, name: str) -> bool:
    """Return whether a member has a new guard that a membership change could admit."""
    try:
        return name in client.call(PlanChange(members=[f"+{name}"])).new
    except OperatorError, TryAgainError:
        return False


def _discard_guards(key_clients: Mapping[KeyId, ReplicaClient], key_id: KeyId, name: str) -> None:
    """Have the replica discard a key's guard, and the other old ones with it. An older release ignores the others."""
    others = [other for other, client in key_clients.items() if other != key_id and not _would_rejoin(client, name)]
    key_clients[key_id].call(RenewGuard(member=name, other_keys=others))


def _require_new_guard(client: ReplicaClient, key_id: KeyId, name: str) -> None:
    """Raise NotYetError until the member has replaced its lost guard."""
    try:
        if name in client.call(PlanChange(members=[f"+{name}"])).new:
            return
        wait = NotYetError(f"{name} still has its old guard")
    except (OperatorError, UnavailableError) as error:
        wait = NotYetError(error)
    # The same command on another host may have completed the renewal. Ask that last, since the reply covers every key.
    problems = client.call(GetMachines()).guard_problems
    if key_id not in problems or name in problems[key_id]:
        raise wait


def _has_old_guard(client: ReplicaClient, key_id: KeyId, name: str) -> bool:
    try:
        _require_new_guard(client, key_id, name)
    except NotYetError:
        return True
    return False
