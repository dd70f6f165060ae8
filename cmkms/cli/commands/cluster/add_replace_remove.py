"""`cmkms cluster add`, `renew-guard` and `remove`: replicas come and go while all run.

The command rewrites the peer list of this replica. The others learn the new addresses, and the guards change.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from typing import Annotated, Final

import typer

from cmkms.cli.commands.cluster.approve_change import approve
from cmkms.cli.home_set import command_for_home
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient, wait_for
from cmkms.cli.terminal import confirm, printable
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer, parse_replica_id
from cmkms.config.value_sources import SERVICE_HOME
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control import Fields

_CONTINUE: Final = (
    "What you typed is saved. Run the command again to continue. The log shows why a replica is not reached (`peer "
    "unreachable`)"
)


def add(
    line: Annotated[list[str], argument("LINE...", "What `cmkms identity show` prints on the new machine.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Add new replicas. A new replica with an old id replaces the old one.

    Start the new replicas first, and run this on a replica that signs. Nothing restarts, and the nodes stay connected.
    If it is interrupted, run it again to continue.
    """
    new = {peer.id: peer for peer in map(_parse_line, line)}
    replica = ReplicaClient(home)
    cluster = _find_members(replica)
    if cluster["me"] in new:
        raise OperatorError(f"{cluster['me']} is this replica. Change its line in `peer`, then restart it")
    for peer in new.values():
        typer.echo(f"{peer.id:<12} {_describe_new(peer, cluster)}; key {peer.pin}")
        if any(_is_running(peer, members, cluster["troubles"][chain]) for chain, members in cluster["signing"].items()):
            raise OperatorError(f"{peer.id} is online, and signs: stop it first, or give the new machine another id")
    confirm("Continue?", yes=yes)
    _save_peers(replica, cluster, new, (), seconds)
    if why := _why_no_member(cluster):
        raise OperatorError(f"{cluster['me']} is connected to {', '.join(new)} now. But {why}")
    for chain_id in cluster["signing"]:
        _show_key(ReplicaClient(home, chain_id), new)
        _change(chain_id, home, new, (), seconds)


def _show_key(replica: ReplicaClient, new: Collection[str]) -> None:
    """Print the command that lets a new replica accept a share. It accepts only the key that its operator types."""
    if replica.ask("progress")["in_shares"]:
        key = replica.ask("shares")["key"]
        typer.echo(f"{', '.join(new)}: accepts a share only of the key that was typed there. If none was, run there:")
        typer.echo(
            f"  {command_for_home(SERVICE_HOME, f'init --shares --chain-id {replica.chain} --public-key {key}')}"
        )


def renew_guard(
    member: Annotated[str, argument("ID", "This replica.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Give this replica a new guard, where its own is lost or disabled, or comes from a backup.

    Fix the cause first, start the replica, and run this on its own machine. A healthy guard is never replaced.
    """
    name, replica = parse_given("ID", member, parse_replica_id), ReplicaClient(home)
    cluster = _find_members(replica)
    lost = {chain_id: why[name] for chain_id, why in cluster["troubles"].items() if name in why}
    if not lost:
        if all(name not in members for members in cluster["signing"].values()):
            raise OperatorError(
                f"{name}: no such replica signs; {_members_are(cluster)}. To add a replica: `cmkms cluster add LINE`"
            )
        typer.echo(f"the guard of {name} is healthy: nothing to replace")
        return
    for chain_id, why in lost.items():
        typer.echo(f"{chain_id:<12} {printable(why)}")
    is_here = name == cluster["me"]
    if not is_here and not all(
        name in _plan_of(ReplicaClient(home, chain_id), name).get("new", ()) for chain_id in lost
    ):
        # Only the operator of a replica may give up its guard. Then this command may be needed here, too.
        raise OperatorError(
            f"{name} needs the command on its own machine. The others sign meanwhile. Run `cmkms cluster renew-guard "
            f"{name}` there"
        )
    confirm(f"Give {name} a new guard?", yes=yes)
    for chain_id in lost:
        client = ReplicaClient(home, chain_id)
        plan: Fields = {}

        def pending(_: Fields, client: ReplicaClient = client) -> str:
            nonlocal plan
            plan = _plan_of(client, name)
            return plan.get("why", "") or ("" if name in plan["new"] else f"{name} has its old guard")

        if is_here:
            client.ask("renew guard", member=name)
        wait_for(seconds, partial(client.ask, "progress"), pending, "Run this again")
        approve(client, plan, seconds, members=[f"+{name}"])


def _plan_of(client: ReplicaClient, name: str) -> Fields:
    """Return the plan for a new guard of a member, or `why` there is none."""
    try:
        return client.ask("plan", members=[f"+{name}"])
    except (OperatorError, UnavailableError) as error:
        return {"why": str(error)}


def remove(
    member: Annotated[list[str], argument("ID...", "The replicas to remove.")],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Remove replicas. Run this on a replica that stays, and stop the removed ones when it is done."""
    removed = {parse_given("ID", name, parse_replica_id) for name in member}
    replica = ReplicaClient(home)
    cluster = _find_members(replica, removed)
    if cluster["me"] in removed:
        raise OperatorError(f"{cluster['me']} is this replica. Run the command on a replica that stays")
    if why := _why_no_member(cluster):
        raise OperatorError(why)
    if unknown := removed - cluster["lines"].keys():
        names = ", ".join(sorted(unknown))
        raise OperatorError(f"{names}: no such replica, or removed already; {_members_are(cluster)}")
    for chain_id, members in cluster["signing"].items():
        typer.echo(f"{chain_id:<12} will be signed for by {', '.join(name for name in members if name not in removed)}")
    confirm("Continue?", yes=yes)
    for chain_id in cluster["signing"]:
        _change(chain_id, home, {}, removed, seconds)
    _save_peers(replica, replica.ask("machines"), {}, removed, seconds)
    typer.echo(f"Now stop {', '.join(sorted(removed))}, and remove the key there.")


def _parse_line(text: str) -> Peer:
    peer = parse_given("LINE", text, parse_peer)
    if peer.pin is None:
        raise OperatorError(
            f"LINE: {text}: expected the fingerprint after a #, as `cmkms identity show` prints it there"
        )
    return peer


def _find_members(replica: ReplicaClient, removed: Collection[str] = ()) -> Fields:
    """Return the members as the replica knows them. Raises OperatorError if they cannot change now.

    A replica of an older release prevents a change, unless it is to be `removed`.
    """
    cluster = replica.ask("machines")
    if not cluster["signing"]:
        raise OperatorError("this replica signs for no chain yet. Run the command on a replica that signs")
    if older := [name for name in cluster["older"] if name not in removed]:
        raise OperatorError(
            f"{', '.join(older)}: runs an older release, which accepts no change of the peer list. Upgrade it first"
        )
    return cluster


def _members_are(cluster: Fields) -> str:
    signing = {member for members in cluster["signing"].values() for member in members}
    return f"the members are {', '.join(sorted(signing))}"


def _why_no_member(cluster: Fields) -> str:
    """Return that this replica is no member, because it was removed; empty if it is one."""
    signs = any(cluster["me"] in members for members in cluster["signing"].values())
    return "" if signs else f"{cluster['me']} is not a member; {_members_are(cluster)}. Run the command there"


def _describe_new(peer: Peer, cluster: Fields) -> str:
    signing = [members[peer.id] for members in cluster["signing"].values() if peer.id in members]
    if not signing:
        return "is new"
    return "signs already" if {*signing} == {peer.identity.hex()} else "replaces the machine that signs with this id"


def _is_running(peer: Peer, members: Fields, troubles: Fields) -> bool:
    """Whether another machine with this id signs, and is healthy."""
    return members.get(peer.id, peer.identity.hex()) != peer.identity.hex() and peer.id not in troubles


def _save_peers(
    replica: ReplicaClient, cluster: Fields, new: Mapping[str, Peer], removed: Collection[str], seconds: float
) -> None:
    """Give the replica a new peer list: the members with `new` and without `removed`. It restarts with the list."""
    members = {cluster["me"], *(member for members in cluster["signing"].values() for member in members)} - {*removed}
    lines = {name: cluster["lines"][name] for name in members} | {name: str(peer) for name, peer in new.items()}
    wanted = [lines[name] for name in sorted(lines)]
    replica.ask("list replicas", lines=wanted)
    wait_for(
        seconds,
        partial(replica.ask, "machines"),
        lambda now: "" if now["listed"] == wanted else "this replica is loading the new peer list",
    )


def _change(
    chain: str, home: str | None, new: Mapping[str, Peer], removed: Collection[str], seconds: float, tries: int = 2
) -> None:
    """Approve the change of one chain, unless it is done: operators may run the command on several replicas."""
    replica = ReplicaClient(home, chain)
    # The replica that makes the change applies these to its members, which may have changed by then.
    wanted = [f"+{name}" for name in new] + [f"!{name}" for name in removed]
    identities = {one: peer.identity.hex() for one, peer in new.items()}
    plan: Fields = {}

    def pending(members: Fields) -> str:
        """Return what it waits for: new replicas must be connected."""
        nonlocal plan
        if _is_done(members, new, removed):
            return ""
        try:
            plan = replica.ask("plan", members=wanted, identities=identities)
        except OperatorError as error:
            unreached = replica.ask("machines")["unreached"]
            return "; ".join([str(error), *(f"{one}: {unreached[one]}" for one in new if one in unreached)])
        return ""

    members = wait_for(seconds, partial(_members_of, replica, chain), pending, _CONTINUE)
    if _is_done(members, new, removed):
        typer.echo(f"{chain:<12} is signed for by {', '.join(members)}")
        if not replica.ask("progress")["in_shares"]:
            return
        plan = replica.ask("plan", members=wanted, identities=identities)
    if plan["approvals"] > 1:
        typer.echo(f"{chain:<12} needs this command on {plan['approvals']} of {', '.join(plan['before'])}")
    try:
        approve(replica, plan, seconds, members=wanted, identities=identities)
    except (OperatorError, UnavailableError):
        if not tries or replica.ask("progress")["generation"] == plan["from"]:
            raise
        # Another operator's change came first. Approve this change on top of it.
        _change(chain, home, new, removed, seconds, tries - 1)


def _members_of(replica: ReplicaClient, chain: str) -> Fields:
    """Return the members of a chain with their identities. Raises UnavailableError while the replica restarts."""
    signing: dict[str, Fields] = replica.ask("machines")["signing"]
    if chain not in signing:
        raise UnavailableError(f"this replica has not opened chain {chain} yet")
    return signing[chain]


def _is_done(members: Fields, new: Mapping[str, Peer], removed: Collection[str]) -> bool:
    are_added = all(members.get(peer.id) == peer.identity.hex() for peer in new.values())
    return are_added and members.keys().isdisjoint(removed)
