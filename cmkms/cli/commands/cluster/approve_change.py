"""`cmkms cluster change` and `lower`: change the members of a chain, or lower their guards.

A command only approves a change. The replicas make it by themselves after enough operators approved it.
"""

from __future__ import annotations

from typing import Annotated

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.commands.cluster.split import split_keys
from cmkms.cli.options import ChainAgain, HomeDir, OnlyChain, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import confirm, confirm_by_chain_id
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.replica.control.replies import (
    PlanReply,
    ServedKey,
)
from cmkms.replica.control.requests import (
    Plan,
)


def change(
    chain: OnlyChain = None,
    member: Annotated[
        list[str] | None, flag("--member ID", "A replica to keep or add. Repeat. Default: members and peers.")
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
    if shares:
        split_keys(home, chain, seconds, yes=yes, plan_only=plan_only)
        return
    replica = ReplicaClient(home, chain)
    in_use, *others = replica.served_keys()
    plan = replica.for_key(in_use).call(Plan(members=member, allow_no_effect=True))

    def request(key: ServedKey) -> Plan:
        if key.id == in_use.id:
            return Plan(members=member)
        # The other keys follow the one in use. Shares still go only to identities that were approved here.
        return Plan(members=plan.members, identities=None if key.in_shares else plan.identities)

    def lags(key: ServedKey) -> bool:
        try:
            return replica.for_key(key).call(replace(request(key), allow_no_effect=True)).has_effect
        except OperatorError:
            return True  # A new member has yet to receive this key.

    if not plan.has_effect and not any(lags(key) for key in others if key.is_current):
        plan = replica.for_key(in_use).call(Plan(members=member))  # This explains why there is nothing to do.
    show_plan(plan)
    if plan_only:
        return
    confirm("Continue?", yes=yes)
    approve([ReplicaClient(home, in_use.id)], request, seconds, confirmed=plan)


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
    plan = replica.call(Plan(lower_to=height))
    replica.chain = name = chain_named(plan.key_id)
    typer.echo(
        f"chain        {name}, signed up to {plan.watermark}\n"
        f"becomes      signed up to {plan.lowers_to}: the guards forget everything above it\n"
        f"needs        this command on each of {', '.join(plan.members)}"
    )
    what = f"let this guard forget what it signed above height {height}"
    confirm_by_chain_id(plan.key_id, confirm, what, yes=yes)
    if replica.call(Plan(lower_to=height)).watermark != plan.watermark:
        raise OperatorError(
            f"chain {name} continues: the key has signed more since you were asked. Nothing was changed. If the chain "
            f"was really reset, stop its old nodes, and run this again"
        )
    approve([replica], lambda key: Plan(lower_to=height) if key.height > height else None, seconds, confirmed=plan)


def show_plan(plan: PlanReply) -> None:
    typer.echo(f"chain        {chain_named(plan.key_id)}, signed up to {plan.watermark}")
    typer.echo(f"members      {', '.join(plan.former_members)} (member list {plan.generation})")
    typer.echo(f"becomes      {', '.join(plan.members)}; {plan.quorum_size} sign together")
    for members, text in (
        (plan.new, "gets a new guard, which starts above everything that was signed"),
        (plan.away, "is offline or has a disabled guard. It stays a member, and joins later"),
        (plan.dropped, "signs no more. Stop it when this is done"),
    ):
        for member in members:
            typer.echo(f"  {member}   {text}")
    if plan.approvals > 1:
        typer.echo(f"needs        this command on {plan.approvals} of {', '.join(plan.former_members)}")
