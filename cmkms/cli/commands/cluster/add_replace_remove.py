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

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.home_set import command_for_home
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import STEP_SECONDS, ReplicaClient, ask_status, wait_for
from cmkms.cli.terminal import confirm, printable
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer, parse_replica_id
from cmkms.config.value_sources import SERVICE_HOME
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import chain_of
from cmkms.replica.commands.served_keys import ServedKey
from cmkms.replica.control import Fields

_IS_MEMBER: Final = "signs already"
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
    if cluster["me"] in new:
        raise OperatorError(f"{cluster['me']} is this replica. Change its line in `peer`, then restart it")
    for peer in new.values():
        typer.echo(f"{peer.id:<12} {_describe_new(peer, cluster)}; key {peer.pin}")
        if any(_is_running(peer, members, cluster["troubles"][key]) for key, members in cluster["signing"].items()):
            raise OperatorError(f"{peer.id} is online, and signs: stop it first, or give the new machine another id")
    confirm("Continue?", yes=yes)
    _save_peers(replica, cluster, new, (), seconds)
    if why := _why_no_member(cluster):
        raise OperatorError(f"{cluster['me']} is connected to {', '.join(new)} now. But {why}")
    if joining := [peer.id for peer in new.values() if _describe_new(peer, cluster) != _IS_MEMBER]:
        for chain in chains:
            _show_key(chain, joining, seconds)
    request = {"members": [f"+{name}" for name in new], "identities": {one: new[one].identity.hex() for one in new}}
    approve(chains, lambda _: request, seconds)


def _show_key(replica: ReplicaClient, new: Collection[str], seconds: float) -> None:
    """Print the command that lets a new replica accept a share. It accepts only the key that its operator types."""
    if (served := wait_for(seconds, replica.served_keys, lambda _: "")[0]).in_shares:
        chain, key = replica.chain or served.chain_id, replica.ask("shares")["key"]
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
    lost = {key: why[name] for key, why in cluster["troubles"].items() if name in why}
    if not lost:
        if cluster.get("cut_off") and cluster["unreached"]:  # Only the others can tell that a guard was restored.
            raise OperatorError(_why_members_unknown(cluster))
        if all(name not in members for members in cluster["signing"].values()):
            raise OperatorError(
                f"{name}: no such replica signs; {_members_are(cluster)}. To add a replica: `cmkms cluster add LINE`"
            )
        typer.echo(f"the guard of {name} is healthy: nothing to replace")
        return
    for chain, why in {chain_of(key): why for key, why in reversed(lost.items())}.items():
        typer.echo(f"{chain:<12} {printable(why)}")
    keys, is_here = [ReplicaClient(home, chain_of(key), key) for key in lost], name == cluster["me"]
    if not is_here and not all(name in _plan_of(key, name).get("new", ()) for key in keys):
        # Only the operator of a replica may give up its guard. Then this command may be needed here, too.
        raise OperatorError(
            f"{name} needs the command on its own machine. The others sign meanwhile. Run `cmkms cluster renew-guard "
            f"{name}` there"
        )
    confirm(f"Give {name} a new guard?", yes=yes)

    def pending(key: ReplicaClient, key_id: str) -> str:
        if name not in key.ask("machines")["troubles"].get(key_id, {name}):
            return ""  # The same command on another machine has finished the renewal.
        plan = _plan_of(key, name)
        return plan.get("why", "") or ("" if name in plan["new"] else f"{name} has its old guard")

    # Each guard that is given up restarts the replica, which then forgets its approvals. So those come last.
    for key, key_id in zip(keys, lost, strict=True):
        if is_here and wait_for(seconds, partial(pending, key, key_id), lambda _: ""):
            wait_for(seconds, partial(key.ask, "renew guard", member=name), lambda _: "")
        wait_for(seconds, partial(pending, key, key_id), lambda why: why, "Run this again")
    affected = [chain for chain in chains if chain.chain in {*map(chain_of, lost)}]
    approve(affected, lambda key: {"members": [f"+{name}"]} if key.id in lost else None, seconds)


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
    cluster, chains = _find_members(home, changing=removed, leaving=removed)
    if cluster["me"] in removed:
        raise OperatorError(f"{cluster['me']} is this replica. Run the command on a replica that stays")
    if why := _why_no_member(cluster):
        raise OperatorError(why)
    if unknown := removed - cluster["lines"].keys():
        names = ", ".join(sorted(unknown))
        raise OperatorError(f"{names}: no such replica, or removed already; {_members_are(cluster)}")
    for chain, members in {chain_of(key): members for key, members in reversed(cluster["signing"].items())}.items():
        typer.echo(f"{chain:<12} will be signed for by {', '.join(name for name in members if name not in removed)}")
    has_relay = any(link.relay for chain in ask_status(home).chains for link in chain.connections)
    confirm("Continue?", yes=yes)
    approve(chains, lambda _: {"members": [f"!{name}" for name in removed]}, seconds)
    _save_peers(replica, _with_current_keys(replica.ask("machines"), _current_keys(chains)), {}, removed, seconds)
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
) -> tuple[Fields, list[ReplicaClient]]:
    """Return the members of each key that signs or may come to sign, and a client for each active chain.

    Args:
        home: The home of the replica to ask.
        changing: The replicas that the command adds or removes.
        leaving: Those that it removes. Any other replica of an older release prevents a change.

    Raises:
        OperatorError: The members cannot change now.
    """
    replica = ReplicaClient(home)
    cluster, deadline = replica.ask("machines"), time.monotonic() + _SETTLE_SECONDS
    while (cluster["older"] or cluster.get("catching_up")) and time.monotonic() < deadline:
        time.sleep(STEP_SECONDS)
        cluster = replica.ask("machines")
    if not cluster["signing"]:
        if cluster.get("others_sign") and cluster["unreached"]:
            raise OperatorError(_why_members_unknown(cluster))
        raise OperatorError("this replica signs for no chain yet. Run the command on a replica that signs")
    if older := [name for name in cluster["older"] if name not in leaving]:
        raise OperatorError(
            f"{', '.join(older)}: runs an older release, which accepts no change of the peer list. Upgrade it first"
        )
    chains = [ReplicaClient(home, chain) for chain in dict.fromkeys(map(chain_of, cluster["signing"]))]
    keys = _current_keys(chains)
    if exported := next((key.chain_id for key in keys if key.is_exported), None):
        raise OperatorError(
            f"another signer has the key: take it back first, with `cmkms cluster begin {quote(exported)}`"
        )
    if shared := next((key for key in keys if key.in_shares), None):
        replica.require_approved(shared, changing)
    return _with_current_keys(cluster, keys), chains


def _why_members_unknown(cluster: Fields) -> str:
    return (
        f"this replica cannot learn the current members, because it does not reach {', '.join(cluster['unreached'])}. "
        f"If the members have changed since this home was backed up, set `peer` in its config.toml to the lines that "
        f"`cmkms identity show` prints on the current members, and restart it. Otherwise, see `cmkms status`"
    )


def _current_keys(chains: Iterable[ReplicaClient]) -> list[ServedKey]:
    return [key for chain in chains for key in chain.served_keys() if key.is_current]


def _with_current_keys(cluster: Fields, keys: Sequence[ServedKey]) -> Fields:
    """Drop the other keys from a replica's answer. One that is about to be retired may have outdated members."""
    for field in ("signing", "troubles"):
        cluster[field] = {key.id: cluster[field][key.id] for key in keys if key.id in cluster[field]}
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
    return _IS_MEMBER if {*signing} == {peer.identity.hex()} else "replaces the machine that signs with this id"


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
