"""`cmkms cluster change` and `lower`: change the members of a chain, or lower their guards.

A command only approves a change. The replicas make it by themselves after enough operators approved it.
"""

from __future__ import annotations

import time
from base64 import b64decode
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Final

import typer

from cmkms.cli.options import ChainAgain, HomeDir, OnlyChain, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, read_status, wait_for
from cmkms.cli.terminal import confirm, confirm_by_chain_id, printable
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control import Fields

_FOLLOW_SECONDS: Final = 2.0
"""How long to wait for the last members after the change is in force. Each needs one heartbeat."""


def change(
    chain: OnlyChain = None,
    member: Annotated[
        list[str] | None, flag("--member ID", "A replica to keep or add. Repeat. Default: the whole peer list.")
    ] = None,
    home: HomeDir = None,
    yes: Yes = False,
    shares: Annotated[
        bool, flag("--shares", "Split the key into shares, so that no machine has the whole key (docs/KEYS.md).")
    ] = False,
    plan_only: Annotated[bool, flag("--plan", "Only show what would be done.")] = False,
    seconds: Timeout = 60,
) -> None:
    """Change which replicas sign, after you wrote the new `peer` lists yourself.

    `cmkms cluster add` and `remove` do both. Run this on a replica that signs, while all run. The nodes stay connected,
    and wait for a moment. If you interrupt the command, the change continues.
    """
    replica = ReplicaClient(home, chain)
    if shares:
        _split_key(replica, seconds, yes=yes, plan_only=plan_only)
        return
    plan = replica.ask("plan", members=member)
    replica.chain = plan["chain"]
    show_plan(plan)
    if plan_only:
        return
    confirm("Continue?", yes=yes)
    approve(replica, plan, seconds, members=member)


def approve(
    replica: ReplicaClient,
    plan: Fields,
    seconds: float,
    *,
    members: list[str] | None = None,
    identities: Mapping[str, str] | None = None,
    lower_to: int | None = None,
    threshold: int | None = None,
) -> None:
    """Approve a planned change on this replica, and wait until it is in force.

    Raises UnavailableError after `seconds`, with what it waits for, such as other approvals.
    """
    request = {"members": members, "identities": identities, "lower_to": lower_to, "threshold": threshold}
    replica.ask("change", **{"from": plan["from"]}, **request)
    if not plan.get("changes", True):
        sign = f"{plan['together']} of {', '.join(plan['members'])} sign together"
        typer.echo(f"done: {sign}, as before. Earlier approvals on this replica are void")
        return
    follow_until = 0.0

    def pending(progress: Fields) -> str:
        nonlocal follow_until
        if progress["generation"] == plan["from"]:
            return progress["why"] or "the members vote"
        if ({*progress["members"]}, progress["together"]) != ({*plan["members"]}, plan["together"]):
            raise UnavailableError(
                f"nothing was changed: {', '.join(progress['members'])} sign, {progress['together']} together. A new "
                f"member may have been offline. Run the command again"
            )
        follow_until = follow_until or time.monotonic() + _FOLLOW_SECONDS
        behind = ", ".join(progress["left_behind"])
        return f"in force; not ready yet: {behind}" if behind and time.monotonic() < follow_until else ""

    late = "Your approval counts for a day. Run this again to see how far the change is"
    done = wait_for(seconds, partial(replica.ask, "progress"), pending, late)
    typer.echo(
        f"done: chain {done['chain']} is signed for by {', '.join(done['members'])}; member list {done['generation']}"
    )
    for member in done["left_behind"]:
        typer.echo(f"{member} has not followed yet: {printable(done['guards'].get(member, 'not connected'))}")
    if done["in_shares"] and done["together"] == len(done["members"]):
        typer.echo(
            "If one machine is lost now, the key is lost. So each machine keeps its old share until you add a replica, "
            "or run `cmkms shares delete-old` there"
        )


def lower(
    height: Annotated[int, flag("--to HEIGHT", "Sign again above this height; 0: from the beginning.", min=0)],
    chain: OnlyChain = None,
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ChainAgain = None,
    seconds: Timeout = 300,
) -> None:
    """Sign again from a lower height, on a test network that was reset with its old chain id.

    On a chain that continues, this makes the key sign twice, which costs the stake. Run the same command on every
    replica, while all run. After the last one, all guards start again together.
    """
    replica = ReplicaClient(home, chain)
    plan = replica.ask("plan", lower_to=height)
    replica.chain = plan["chain"]
    typer.echo(
        f"chain        {replica.chain}, signed up to {plan['at']}\n"
        f"becomes      signed up to {plan['lowers_to']}: the guards forget everything above it\n"
        f"needs        this command on each of {', '.join(plan['members'])}"
    )
    what = f"let this guard forget what it signed above height {height}"
    confirm_by_chain_id(plan["chain"], confirm, what, yes=yes)
    if replica.ask("plan", lower_to=height)["at"] != plan["at"]:
        raise OperatorError(
            f"chain {replica.chain} continues: the key has signed more since you were asked. Nothing was changed. If "
            f"the chain was really reset, stop its old nodes, and run this again"
        )
    approve(replica, plan, seconds, lower_to=height)


def show_plan(plan: Fields) -> None:
    typer.echo(f"chain        {plan['chain']}, signed up to {plan['at']}")
    typer.echo(f"members      {', '.join(plan['before'])} (member list {plan['from']})")
    typer.echo(f"becomes      {', '.join(plan['members'])}; {plan['together']} sign together")
    for what, text in (
        ("new", "gets a new guard, which starts above everything that was signed"),
        ("away", "is offline or has a disabled guard. It stays a member, and joins later"),
        ("dropped", "signs no more. Stop it when this is done"),
    ):
        for member in plan[what]:
            typer.echo(f"  {member}   {text}")
    if plan["approvals"] > 1:
        typer.echo(f"needs        this command on {plan['approvals']} of {', '.join(plan['before'])}")


def pending_shares(info: Fields) -> str:
    """Return what new shares wait for. Raises UnavailableError if no session makes them any more."""
    if not info["under_way"] and info["why"]:
        raise UnavailableError(f"nothing was changed: {info['why']}")
    return info["why"] or "new shares are being made"


def _split_key(replica: ReplicaClient, seconds: float, *, yes: bool, plan_only: bool) -> None:
    """Split the key that each replica has now, and print what the operator has to delete."""
    info = replica.ask("shares")
    if not info["whole"]:
        raise OperatorError(f"the key of chain {info['chain']} has shares already: `cmkms shares show`")
    names = ", ".join(info["holders"])
    typer.echo(f"{names} get a share each of the key of chain {info['chain']}; {info['next_threshold']} sign together.")
    typer.echo("Run the same command on each of them. Each then continues with its share.")
    if plan_only:
        return
    confirm("Continue?", yes=yes)
    # Ask now, because the replica reopens its control socket after the split.
    chains = read_status(str(replica.ask("status")["status"]), "the replica").chains
    users = [chain for chain in chains if b64decode(chain.pub_key.value).hex() == info["key"]]
    replica.ask("share the key")
    info = wait_for(
        seconds,
        partial(replica.ask, "shares"),
        lambda info: "" if info["epoch"] else info["why"] or "new shares are being made",
        "`cmkms shares show` shows the progress",
    )
    typer.echo(f"done: {info['threshold']} of {len(info['holders'])} replicas sign together")
    if len(users) > 1:
        typer.echo("Another chain signs with the same key. Keep the whole key until that chain uses shares too.")
        typer.echo("`cmkms key check` lists the copies that no chain needs.")
        return
    typer.echo("Keep one copy of the whole key offline. Then remove it from every machine, and from its backups:")
    typer.echo("  shred -u priv_validator_key.json")
