"""`cmkms cluster add`, `renew-guard` and `remove`: online membership changes.

Each command rewrites the local replica's peer list as needed and approves the change. The other replicas learn the new
addresses, and the guards then agree on the new roster.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from shlex import quote
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.approval import approve, require_signing_to_resume
from cmkms.cli.commands.cluster.relay_step import wait_for_relays
from cmkms.cli.commands.cluster.signing_check import SigningCheck
from cmkms.cli.deadline import Deadline, NotYetError, settled
from cmkms.cli.home_setup import command_for_home
from cmkms.cli.open_chains import require_active, require_open, saved_config
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import confirm, printable
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer, parse_replica_id
from cmkms.config.value_sources import SERVICE_HOME
from cmkms.core.errors import OperatorError, TryAgainError, UnavailableError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.problems.actions import current_platform
from cmkms.problems.guards import ReclaimExportedKey, ReclaimTakenKey
from cmkms.replica.control.replies import (
    MachinesReply,
    ServedKey,
)
from cmkms.replica.control.requests import (
    GetMachines,
    GetShares,
    PlanChange,
    RenewGuard,
    SetPeers,
)

_SETTLE_SECONDS: Final = 5.0
"""Time allowed for a newly started replica to connect, learn its peers' versions and fetch missing keys."""
_RESTORE_SECONDS: Final = 15.0
"""Time allowed for putting the peer list back after a refusal, by which time the command's own timeout has passed."""


def add(
    line: Annotated[list[str], argument("LINE...", "Output of `cmkms identity show` on the new host.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Add replicas to a running cluster, or replace existing ones.

    Start the new replicas first, then run this on an existing member. A new replica that reuses an existing ID replaces
    that member. No restart is needed. The command changes nothing unless the new membership can sign, and returns when
    the new replicas can. If it is interrupted, run it again to resume.

    With key shares, you can also pass the entries of current members to approve them as share holders on this host.
    """
    deadline = Deadline(seconds)
    new = {peer.id: peer for peer in map(_parse_line, line)}
    replica = ReplicaClient(home)
    cluster, chain_clients = _find_members(home, changing=new)
    if cluster.me in new:
        raise OperatorError(f"{cluster.me} is the local replica; edit its entry in `peer` and restart it instead")
    for peer in new.values():
        typer.echo(f"{peer.id:<12} {_describe_added_peer(peer, cluster)}; key {peer.pin}")
        if _replaces_healthy_member(peer, cluster):
            raise OperatorError(f"{peer.id} is online and signing; stop it first, or give the new host a different ID")
    joining = [peer.id for peer in new.values() if not _is_member(peer, cluster)]
    if joining:
        require_active(home, {*map(chain_of, cluster.members)}, distrusted=joining)
        for key_id, members in cluster.members.items():
            require_signing_to_resume(ReplicaClient(home, chain_of(key_id)), members, {*members, *joining}, joining)
    own_entry = _entry_for_first_peers(home, cluster, new.values())
    confirm("Continue?", yes=yes)

    check = SigningCheck(chain_clients)
    _save_peers(replica, cluster, new=new | own_entry, removed=(), deadline=deadline)
    if _was_removed(cluster):
        raise OperatorError(f"{cluster.me} is now connected to {', '.join(new)}, but {_describe_removed(cluster)}")
    identities = {name: peer.identity.hex() for name, peer in new.items()}
    request = PlanChange(members=[f"+{name}" for name in new], identities=identities)  # "+ID" adds a member.
    if joining:
        for client in chain_clients:
            _show_share_command(client, joining, deadline)
        try:
            check.require_viable(request, deadline)
        except UnavailableError:
            # A standalone replica keeps its real address, because a saved list overrides the one in config.toml.
            former_peers = [str(peer) for peer in own_entry.values()] or cluster.peers
            _set_peers(replica, former_peers, Deadline(_RESTORE_SECONDS))
            raise
    approve(chain_clients, lambda _: request, deadline)
    # Even if all were already members, an earlier run may have been interrupted before these steps.
    have_relays_followed = wait_for_relays(chain_clients)
    # A replica may be waiting for the edit that has just been printed, so in that case look only once.
    check.wait_until_signing(joining or new, deadline if have_relays_followed else Deadline(0))


def _entry_for_first_peers(home: str | None, cluster: MachinesReply, new: Iterable[Peer]) -> dict[str, Peer]:
    """Return a standalone replica's entry by its ID, with the address that config.toml has now. Others need none.

    Its first address is only a placeholder. A restart to apply the real one would stop the validator's only signer.
    """
    config = saved_config(home)
    if config is None or len(cluster.peers) > 1:
        return {}
    own = replace(parse_peer(cluster.lines[cluster.me]), addr=config.own_peer.addr)
    if own.addr.is_loopback and not all(peer.addr.is_loopback for peer in new):
        raise OperatorError(
            f"the new replicas cannot reach {own.id} at {own.addr}. Nothing was changed. Put this host's network "
            f"address in `peer` in {config.home.config_file}, and run this command again without a restart"
        )
    return {own.id: own}


def _show_share_command(replica: ReplicaClient, new_replicas: Collection[str], deadline: Deadline) -> None:
    """Print the command that authorizes a new replica to accept a share.

    A replica accepts a share only of the public key that its own operator entered.
    """
    first_key = deadline.wait_for(replica.served_keys)[0]
    if first_key.in_shares:
        chain = replica.chain or first_key.chain_id
        key = replica.call(GetShares()).pub_key
        typer.echo(
            f"{', '.join(new_replicas)} will accept a share only if the public key was entered on that host. If it was "
            "not, run this there:"
        )
        command = f"init --shares --chain-id {quote(chain)} --public-key {key}"
        typer.echo(f"  {command_for_home(SERVICE_HOME, command, current_platform())}")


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
    cluster, chain_clients = _find_members(home, changing=())
    lost = {key_id: problems[name] for key_id, problems in cluster.guard_problems.items() if name in problems}
    if not lost:
        _report_nothing_to_renew(name, cluster)
        return
    # Show one line for each chain. Reversing the keys lets its first one overwrite the others.
    problem_by_chain = {chain_of(key_id): problem for key_id, problem in reversed(lost.items())}
    for chain, problem in problem_by_chain.items():
        typer.echo(f"{chain:<12} {printable(problem)}")
    key_clients = [ReplicaClient(home, chain_of(key_id), key_id) for key_id in lost]
    is_local_replica = name == cluster.me
    if not is_local_replica and not all(_would_rejoin(client, name) for client in key_clients):
        # Only a replica's own operator may discard its guard. After that, this host may need to approve as well.
        raise OperatorError(
            f"{name}'s guard can only be renewed on its own host; the other replicas keep signing in the meantime. "
            f"Run `cmkms cluster renew-guard {name}` there"
        )
    confirm(f"Replace {name}'s guard?", yes=yes)

    # Discarding a guard restarts the replica, which clears its approvals, so approve only after the last one.
    for client, key_id in zip(key_clients, lost, strict=True):
        if is_local_replica and deadline.wait_for(partial(_has_old_guard, client, key_id, name)):
            deadline.wait_for(partial(client.call, RenewGuard(member=name)))
        deadline.wait_for(partial(_require_new_guard, client, key_id, name), "Run this command again")
    lost_chains = {chain_of(key_id) for key_id in lost}
    affected = [client for client in chain_clients if client.chain in lost_chains]
    approve(affected, lambda served: PlanChange(members=[f"+{name}"]) if served.id in lost else None, deadline)

    # The relay knows a replica by its identity, which is new only if the whole home was lost.
    with suppress(UnavailableError):  # The renewal has succeeded, and the status reports a rejection too.
        renewed = key_clients[0].call(GetMachines())
        if _identities_of(name, renewed) - _identities_of(name, cluster):
            wait_for_relays(affected)


def _report_nothing_to_renew(name: str, cluster: MachinesReply) -> None:
    """Say that a member's guard is healthy, or raise OperatorError if the lack of a problem does not show that."""
    if cluster.is_cut_off and cluster.unreachable:  # Only peers can detect a restored guard.
        raise OperatorError(_describe_cut_off(cluster))
    if all(name not in members for members in cluster.members.values()):
        raise OperatorError(
            f"{name} is not a member; {_describe_members(cluster)}. To add a replica, run `cmkms cluster add LINE`"
        )
    typer.echo(f"{name}'s guard is healthy; there is nothing to replace")


def _would_rejoin(client: ReplicaClient, name: str) -> bool:
    """Return whether a member has a new guard that a membership change could admit."""
    try:
        return name in client.call(PlanChange(members=[f"+{name}"])).new
    except OperatorError, TryAgainError:
        return False


def _require_new_guard(client: ReplicaClient, key_id: KeyId, name: str) -> None:
    """Raise NotYetError until the member has replaced its lost guard."""
    problems = client.call(GetMachines()).guard_problems
    if key_id in problems and name not in problems[key_id]:
        return  # The same command on another host has already completed the renewal.
    try:
        plan = client.call(PlanChange(members=[f"+{name}"]))
    except (OperatorError, UnavailableError) as error:
        raise NotYetError(error) from None
    if name not in plan.new:
        raise NotYetError(f"{name} still has its old guard")


def _has_old_guard(client: ReplicaClient, key_id: KeyId, name: str) -> bool:
    try:
        _require_new_guard(client, key_id, name)
    except NotYetError:
        return True
    return False


def remove(
    member: Annotated[list[str], argument("ID...", "IDs of the replicas to remove.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Remove replicas from a running cluster.

    Run this on a replica that will remain, and stop the removed replicas once it has finished. The command changes
    nothing unless the remaining replicas can sign.
    """
    deadline = Deadline(seconds)
    removed = {parse_given("ID", name, parse_replica_id) for name in member}
    replica = ReplicaClient(home)
    cluster, chain_clients = _find_members(home, changing=removed)
    if cluster.me in removed:
        raise OperatorError(f"{cluster.me} is the local replica; run this command on a replica that will remain")
    if _was_removed(cluster):
        raise OperatorError(_describe_removed(cluster))
    if unknown := removed - cluster.lines.keys():
        names = ", ".join(sorted(unknown))
        raise OperatorError(f"unknown or already removed: {names}; {_describe_members(cluster)}")
    require_active(home, {*map(chain_of, cluster.members)}, distrusted=removed)
    for key_id, members in cluster.members.items():
        require_signing_to_resume(ReplicaClient(home, chain_of(key_id)), members, {*members} - removed)
    # Show one line for each chain. Reversing the keys lets its first one overwrite the others.
    members_by_chain = {chain_of(key): members for key, members in reversed(cluster.members.items())}
    for chain, members in members_by_chain.items():
        typer.echo(f"{chain:<12} remaining members: {', '.join(name for name in members if name not in removed)}")
    confirm("Continue?", yes=yes)

    request = PlanChange(members=[f"!{name}" for name in removed])  # "!ID" removes a member.
    SigningCheck(chain_clients).require_viable(request, deadline)
    approve(chain_clients, lambda _: request, deadline)
    cluster = _with_current_keys(replica.call(GetMachines()), _current_keys(chain_clients))
    _save_peers(replica, cluster, new={}, removed=removed, deadline=deadline)
    wait_for_relays(chain_clients)
    typer.echo(f"Now stop {', '.join(sorted(removed))} and delete the key from each removed host.")


def _parse_line(text: str) -> Peer:
    peer = parse_given("LINE", text, parse_peer)
    if peer.pin is None:
        raise OperatorError(
            f"LINE: {text}: missing the #FINGERPRINT suffix; use the line that `cmkms identity show` prints there"
        )
    return peer


def _find_members(home: str | None, *, changing: Collection[str]) -> tuple[MachinesReply, list[ReplicaClient]]:
    """Return the membership of each current or pending key, and a client for each active chain.

    Args:
        home: Home directory of the replica to query.
        changing: Replicas that the command adds or removes.

    Raises:
        OperatorError: If the membership cannot be changed at the moment.
    """
    require_open(home)
    replica = ReplicaClient(home)
    cluster = settled(partial(replica.call, GetMachines()), lambda reply: reply.is_catching_up, _SETTLE_SECONDS)
    if not cluster.members:
        if cluster.others_sign and cluster.unreachable:
            raise OperatorError(_describe_cut_off(cluster))
        raise OperatorError("this replica is not active for any chain yet; run the command on an active member")
    chain_clients = [ReplicaClient(home, chain) for chain in dict.fromkeys(map(chain_of, cluster.members))]
    keys = _current_keys(chain_clients)
    if stopped := next((key for key in keys if key.is_exported), None):
        raise OperatorError((ReclaimTakenKey if stopped.is_taken else ReclaimExportedKey)(stopped.chain_id))
    if threshold_key := next((key for key in keys if key.in_shares), None):
        replica.require_approved(threshold_key, changing)
    return _with_current_keys(cluster, keys), chain_clients


def _describe_cut_off(cluster: MachinesReply) -> str:
    return (
        "this replica cannot determine the current membership because it cannot reach "
        f"{', '.join(cluster.unreachable)}. If the membership has changed since this home was backed up, set `peer` "
        "in its config.toml to the lines that `cmkms identity show` prints on the current members, then restart it. "
        "Otherwise, check `cmkms status`"
    )


def _current_keys(chain_clients: Iterable[ReplicaClient]) -> list[ServedKey]:
    return [key for client in chain_clients for key in client.served_keys() if key.is_current]


def _with_current_keys(cluster: MachinesReply, keys: Sequence[ServedKey]) -> MachinesReply:
    """Restrict a reply to `keys`, because a key that is about to be retired may have a stale membership."""
    return replace(
        cluster,
        members={key.id: cluster.members[key.id] for key in keys if key.id in cluster.members},
        guard_problems={key.id: cluster.guard_problems[key.id] for key in keys if key.id in cluster.guard_problems},
    )


def _describe_members(cluster: MachinesReply) -> str:
    signing = {*members for members in cluster.members.values()}
    return f"the members are {', '.join(sorted(signing))}"


def _was_removed(cluster: MachinesReply) -> bool:
    """Return whether the responding replica is no longer a member for any key."""
    return all(cluster.me not in members for members in cluster.members.values())


def _describe_removed(cluster: MachinesReply) -> str:
    return f"{cluster.me} is not a member; {_describe_members(cluster)}. Run the command on one of them"


def _identities_of(name: str, cluster: MachinesReply) -> set[str]:
    """Return the identities, in hex, under which the replica `name` is a member for any key."""
    return {members[name] for members in cluster.members.values() if name in members}


def _is_member(peer: Peer, cluster: MachinesReply) -> bool:
    return _identities_of(peer.id, cluster) == {peer.identity.hex()}


def _describe_added_peer(peer: Peer, cluster: MachinesReply) -> str:
    if not _identities_of(peer.id, cluster):
        return "is new"
    return "is already a member" if _is_member(peer, cluster) else "replaces the current member with this ID"


def _replaces_healthy_member(peer: Peer, cluster: MachinesReply) -> bool:
    """Return whether, for any key, a different host is a healthy member under this peer's ID."""
    for key_id, identities in cluster.members.items():
        is_other_host = peer.id in identities and identities[peer.id] != peer.identity.hex()
        if is_other_host and peer.id not in cluster.guard_problems[key_id]:
            return True
    return False


def _save_peers(
    replica: ReplicaClient,
    cluster: MachinesReply,
    new: Mapping[str, Peer],
    removed: Collection[str],
    deadline: Deadline,
) -> None:
    """Set the replica's peer list to the current members plus `new` and minus `removed`."""
    members_of_any_key = {cluster.me}.union(*cluster.members.values())
    members = members_of_any_key - set(removed)
    lines = {name: cluster.lines[name] for name in members} | {name: str(peer) for name, peer in new.items()}
    _set_peers(replica, [lines[name] for name in sorted(lines)], deadline)


def _set_peers(replica: ReplicaClient, peer_list: list[str], deadline: Deadline) -> None:
    """Replace the replica's peer list, and wait until it has loaded the list and shown it to its peers."""
    replica.call(SetPeers(lines=peer_list))

    def require_loaded() -> None:
        if replica.call(GetMachines()).peers != peer_list:
            raise NotYetError("this replica is still loading the new peer list")

    deadline.wait_for(require_loaded)
