"""`cmkms cluster remove`: remove replicas while the cluster keeps signing, and erase the key where one leaves."""

from typing import Annotated

import typer

from cmkms.cli.commands.cluster.approval import approve, require_signing_to_resume
from cmkms.cli.commands.cluster.key_copies import KeyCopies
from cmkms.cli.commands.cluster.members import (
    current_keys,
    describe_members,
    describe_removed,
    find_members,
    first_of_each_chain,
    save_peers,
    was_removed,
    with_current_keys,
)
from cmkms.cli.commands.cluster.relay_step import wait_for_relays
from cmkms.cli.commands.cluster.signing_check import SigningCheck
from cmkms.cli.deadline import Deadline
from cmkms.cli.key_backup import BackedUp
from cmkms.cli.open_chains import require_active, saved_config
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import confirm
from cmkms.config.invitation import awaited_admission
from cmkms.config.syntax import parse_replica_id
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import chain_of
from cmkms.replica.control.replies import MachinesReply
from cmkms.replica.control.requests import GetMachines, PlanChange
from cmkms.replica.home.stored_members import has_been_removed


def remove(
    member: Annotated[list[str], argument("ID...", "IDs of the replicas to remove.")],
    home: HomeDir = None,
    yes: Yes = False,
    backed_up: BackedUp = False,
    seconds: Timeout = 60,
) -> None:
    """Remove replicas from a running cluster.

    Run this on any member. The command changes nothing unless the remaining replicas can sign. On a replica that it
    removes, or that has already been removed or was never admitted, it also erases that host's copies of the key.
    """
    deadline = Deadline(seconds)
    removed = {parse_given("ID", name, parse_replica_id) for name in member}
    config = saved_config(home)
    own_copies = None
    if config is not None and config.id in removed:
        own_copies = KeyCopies(config)
        if has_been_removed(config) or awaited_admission(config.home):
            typer.echo(f"{config.id} is not a member, according to its own records.")
            own_copies.require_backup(backed_up=backed_up, yes=yes)
            own_copies.erase_all()
            return

    cluster, chain_clients = find_members(home, changing=removed)
    _require_removable(home, cluster, removed)
    for chain, members in first_of_each_chain(cluster.members).items():
        typer.echo(f"{chain:<12} remaining members: {', '.join(name for name in members if name not in removed)}")
    if own_copies is not None:
        own_copies.require_backup(backed_up=backed_up, yes=yes)
    confirm("Continue?", yes=yes)

    request = PlanChange(members=[f"!{name}" for name in removed])  # "!ID" removes a member.
    SigningCheck(chain_clients).require_viable(request, deadline)
    approve(chain_clients, lambda _: request, deadline)
    if cluster.me not in removed:
        replica = ReplicaClient(home)
        cluster = with_current_keys(replica.call(GetMachines()), current_keys(chain_clients))
        save_peers(replica, cluster, new={}, removed=removed, deadline=deadline)
    wait_for_relays(chain_clients)
    for name in sorted(removed - {cluster.me}):
        typer.echo(f"To erase the key from {name}, run `cmkms cluster remove {name}` there, and then stop it.")
    if own_copies is not None:
        own_copies.erase_all()


def _require_removable(home: str | None, cluster: MachinesReply, removed: set[str]) -> None:
    if was_removed(cluster):
        raise OperatorError(describe_removed(cluster))
    if unknown := removed - cluster.lines.keys():
        raise OperatorError(f"unknown or already removed: {', '.join(sorted(unknown))}; {describe_members(cluster)}")
    if any(members.keys() <= removed for members in cluster.members.values()):
        raise OperatorError("no member would remain; to leave cmkms for another signer, run `cmkms state export`")
    require_active(home, {*map(chain_of, cluster.members)}, distrusted=removed)
    for key_id, members in cluster.members.items():
        require_signing_to_resume(ReplicaClient(home, chain_of(key_id)), members, {*members} - removed)
