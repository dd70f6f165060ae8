"""`cmkms cluster add`, `renew-guard` and `remove`: replicas come and go while all run.

The command rewrites the peer list of this replica. The others learn the new addresses, and the guards change.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from shlex import quote
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.home_set import command_for_home
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm, printable
from cmkms.cli.waiting import STEP_SECONDS, NotYetError, wait_for
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer, parse_replica_id
from cmkms.config.value_sources import SERVICE_HOME
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.replica.control.replies import (
    MachinesReply,
    ServedKey,
)
from cmkms.replica.control.requests import (
    GetMachines,
    GetShares,
    Plan,
    RenewGuard,
    SetPeers,
)

_SETTLE_SECONDS: Final = 5.0
"""How long a replica that has just started gets to connect, to learn its peers' releases, and to fetch missing keys."""


def add(
    line: Annotated[list[str], argument("LINE...", "What `cmkms identity show` prints on the new machine.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Add new replicas. A new replica with an old id replaces the old one.

    Start the new replicas first, and run this on a replica that signs. Nothing restarts, and the nodes stay connected.
    If it is interrupted, run it again to continue.

    With the lines of current members, it approves them on this machine to hold key shares.
    """
    new = {peer.id: peer for peer in map(_parse_line, line)}
    replica = ReplicaClient(home)
    cluster, chains = _find_members(home, changing=new)
    if cluster.me in new:
        raise OperatorError(f"{cluster.me} is this replica. Change its line in `peer`, then restart it")
    for peer in new.values():
        typer.echo(f"{peer.id:<12} {_describe_new(peer, cluster)}; key {peer.pin}")
        if any(_is_running(peer, members, cluster.guard_problems[key]) for key, members in cluster.members.items()):
            raise OperatorError(f"{peer.id} is online, and signs: stop it first, or give the new machine another id")
    confirm("Continue?", yes=yes)
    _save_peers(replica, cluster, new, (), seconds)
    if _was_removed(cluster):
        raise OperatorError(f"{cluster.me} is connected to {', '.join(new)} now. But {_describe_removed(cluster)}")
    if joining := [peer.id for peer in new.values() if not _is_member(peer, cluster)]:
        for chain in chains:
            _show_key(chain, joining, seconds)
    request = Plan(members=[f"+{name}" for name in new], identities={one: new[one].identity.hex() for one in new})
    approve(chains, lambda _: request, seconds)


def _show_key(replica: ReplicaClient, new: Collection[str], seconds: float) -> None:
    """Print the command that lets a new replica accept a share. It accepts only the key that its operator types."""
    if (served := wait_for(seconds, replica.served_keys)[0]).in_shares:
        chain, key = replica.chain or served.chain_id, replica.call(GetShares()).pub_key
        typer.echo(f"{', '.join(new)}: accepts a share only of the key that was typed there. If none was, run there:")
        typer.echo(f"  {command_for_home(SERVICE_HOME, f'init --shares --chain-id {quote(chain)} --public-key {key}')}")


def renew_guard(
    member: Annotated[str, argument("ID", "This replica.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Give this replica a new guard, where its own is lost or disabled, or comes from a backup.

    Fix the cause first, start the replica, and run this on its own machine. A healthy guard is never replaced.
    """
    name = parse_given("ID", member, parse_replica_id)
    cluster, chains = _find_members(home, changing=())
    lost = {key: why[name] for key, why in cluster.guard_problems.items() if name in why}
    if not lost:
        if cluster.is_cut_off and cluster.unreachable:  # Only the others can tell that a guard was restored.
            raise OperatorError(_describe_cut_off(cluster))
        if all(name not in members for members in cluster.members.values()):
            raise OperatorError(
                f"{name}: no such replica signs; {_members_are(cluster)}. To add a replica: `cmkms cluster add LINE`"
            )
        typer.echo(f"the guard of {name} is healthy: nothing to replace")
        return
    for chain, why in {chain_of(key): why for key, why in reversed(lost.items())}.items():
        typer.echo(f"{chain:<12} {printable(why)}")
    keys, is_here = [ReplicaClient(home, chain_of(key), key) for key in lost], name == cluster.me
    if not is_here and not all(_would_rejoin(key, name) for key in keys):
        # Only the operator of a replica may give up its guard. Then this command may be needed here, too.
        raise OperatorError(
            f"{name} needs the command on its own machine. The others sign meanwhile. Run `cmkms cluster renew-guard "
            f"{name}` there"
        )
    confirm(f"Give {name} a new guard?", yes=yes)

    # Each guard that is given up restarts the replica, which then forgets its approvals. So those come last.
    for key, key_id in zip(keys, lost, strict=True):
        if is_here and wait_for(seconds, partial(_has_old_guard, key, key_id, name)):
            wait_for(seconds, partial(key.call, RenewGuard(member=name)))
        wait_for(seconds, partial(_require_new_guard, key, key_id, name), "Run this again")
    affected = [chain for chain in chains if chain.chain in {*map(chain_of, lost)}]
    approve(affected, lambda key: Plan(members=[f"+{name}"]) if key.id in lost else None, seconds)


def _would_rejoin(key: ReplicaClient, name: str) -> bool:
    """Return whether a member has a new guard that a membership change could admit."""
    try:
        return name in key.call(Plan(members=[f"+{name}"])).new
    except (OperatorError, UnavailableError):
        return False


def _require_new_guard(key: ReplicaClient, key_id: KeyId, name: str) -> None:
    """Raise NotYetError until a member has replaced its lost guard."""
    problems = key.call(GetMachines()).guard_problems
    if key_id in problems and name not in problems[key_id]:
        return  # The same command on another machine has finished the renewal.
    try:
        plan = key.call(Plan(members=[f"+{name}"]))
    except (OperatorError, UnavailableError) as error:
        raise NotYetError(error) from None
    if name not in plan.new:
        raise NotYetError(f"{name} has its old guard")


def _has_old_guard(key: ReplicaClient, key_id: KeyId, name: str) -> bool:
    try:
        _require_new_guard(key, key_id, name)
    except NotYetError:
        return True
    return False


def remove(
    member: Annotated[list[str], argument("ID...", "The replicas to remove.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Remove replicas. Run this on a replica that stays, and stop the removed ones when it is done."""
    removed = {parse_given("ID", name, parse_replica_id) for name in member}
    replica = ReplicaClient(home)
    cluster, chains = _find_members(home, changing=removed, leaving=removed)
    if cluster.me in removed:
        raise OperatorError(f"{cluster.me} is this replica. Run the command on a replica that stays")
    if _was_removed(cluster):
        raise OperatorError(_describe_removed(cluster))
    if unknown := removed - cluster.lines.keys():
        names = ", ".join(sorted(unknown))
        raise OperatorError(f"{names}: no such replica, or removed already; {_members_are(cluster)}")
    for chain, members in {chain_of(key): members for key, members in reversed(cluster.members.items())}.items():
        typer.echo(f"{chain:<12} will be signed for by {', '.join(name for name in members if name not in removed)}")
    has_relay = any(link.relay for chain in ask_status(home).chains for link in chain.connections)
    confirm("Continue?", yes=yes)
    approve(chains, lambda _: Plan(members=[f"!{name}" for name in removed]), seconds)
    _save_peers(replica, _with_current_keys(replica.call(GetMachines()), _current_keys(chains)), {}, removed, seconds)
    typer.echo(f"Now stop {', '.join(sorted(removed))}, and remove the key there.")
    if has_relay:
        typer.echo("Then delete each removed replica from the relay's `replica` setting, and restart the relay.")


def _parse_line(text: str) -> Peer:
    peer = parse_given("LINE", text, parse_peer)
    if peer.pin is None:
        raise OperatorError(
            f"LINE: {text}: expected the fingerprint after a #, as `cmkms identity show` prints it there"
        )
    return peer


def _find_members(
    home: str | None, *, changing: Collection[str], leaving: Collection[str] = ()
) -> tuple[MachinesReply, list[ReplicaClient]]:
    """Return the members of each key that signs or may come to sign, and a client for each active chain.

    Args:
        home: The home of the replica to ask.
        changing: The replicas that the command adds or removes.
        leaving: Those that it removes. Any other replica of an older release prevents a change.

    Raises:
        OperatorError: The members cannot change now.
    """
    replica = ReplicaClient(home)
    cluster, deadline = replica.call(GetMachines()), time.monotonic() + _SETTLE_SECONDS
    while (cluster.outdated or cluster.is_catching_up) and time.monotonic() < deadline:
        time.sleep(STEP_SECONDS)
        cluster = replica.call(GetMachines())
    if not cluster.members:
        if cluster.others_sign and cluster.unreachable:
            raise OperatorError(_describe_cut_off(cluster))
        raise OperatorError("this replica signs for no chain yet. Run the command on a replica that signs")
    if older := [name for name in cluster.outdated if name not in leaving]:
        raise OperatorError(
            f"{', '.join(older)}: runs an older release, which accepts no change of the peer list. Upgrade it first"
        )
    chains = [ReplicaClient(home, chain) for chain in dict.fromkeys(map(chain_of, cluster.members))]
    keys = _current_keys(chains)
    if exported := next((key.chain_id for key in keys if key.is_exported), None):
        raise OperatorError(
            f"another signer has the key: take it back first, with `cmkms cluster begin {quote(exported)}`"
        )
    if shared := next((key for key in keys if key.in_shares), None):
        replica.require_approved(shared, changing)
    return _with_current_keys(cluster, keys), chains


def _describe_cut_off(cluster: MachinesReply) -> str:
    return (
        f"this replica cannot learn the current members, because it does not reach {', '.join(cluster.unreachable)}. "
        f"If the members have changed since this home was backed up, set `peer` in its config.toml to the lines that "
        f"`cmkms identity show` prints on the current members, and restart it. Otherwise, see `cmkms status`"
    )


def _current_keys(chains: Iterable[ReplicaClient]) -> list[ServedKey]:
    return [key for chain in chains for key in chain.served_keys() if key.is_current]


def _with_current_keys(cluster: MachinesReply, keys: Sequence[ServedKey]) -> MachinesReply:
    """Drop the other keys from a replica's reply. One that is about to be retired may have outdated members."""
    return replace(
        cluster,
        members={key.id: cluster.members[key.id] for key in keys if key.id in cluster.members},
        guard_problems={key.id: cluster.guard_problems[key.id] for key in keys if key.id in cluster.guard_problems},
    )


def _members_are(cluster: MachinesReply) -> str:
    signing = {member for members in cluster.members.values() for member in members}
    return f"the members are {', '.join(sorted(signing))}"


def _was_removed(cluster: MachinesReply) -> bool:
    """Return whether the replica that replied is not a member for any key."""
    return all(cluster.me not in members for members in cluster.members.values())


def _describe_removed(cluster: MachinesReply) -> str:
    return f"{cluster.me} is not a member; {_members_are(cluster)}. Run the command there"


def _identities_of(name: str, cluster: MachinesReply) -> set[str]:
    return {members[name] for members in cluster.members.values() if name in members}


def _is_member(peer: Peer, cluster: MachinesReply) -> bool:
    return _identities_of(peer.id, cluster) == {peer.identity.hex()}


def _describe_new(peer: Peer, cluster: MachinesReply) -> str:
    if not _identities_of(peer.id, cluster):
        return "is new"
    return "signs already" if _is_member(peer, cluster) else "replaces the machine that signs with this id"


def _is_running(peer: Peer, members: Mapping[str, str], troubles: Collection[str]) -> bool:
    """Whether another machine with this id signs, and is healthy."""
    return members.get(peer.id, peer.identity.hex()) != peer.identity.hex() and peer.id not in troubles


def _save_peers(
    replica: ReplicaClient, cluster: MachinesReply, new: Mapping[str, Peer], removed: Collection[str], seconds: float
) -> None:
    """Give the replica a new peer list: the members with `new` and without `removed`. It restarts with the list."""
    members = {cluster.me, *(member for members in cluster.members.values() for member in members)} - {*removed}
    lines = {name: cluster.lines[name] for name in members} | {name: str(peer) for name, peer in new.items()}
    wanted = [lines[name] for name in sorted(lines)]
    replica.call(SetPeers(lines=wanted))

    def require_loaded() -> None:
        if replica.call(GetMachines()).peers != wanted:
            raise NotYetError("this replica is loading the new peer list")

    wait_for(seconds, require_loaded)
