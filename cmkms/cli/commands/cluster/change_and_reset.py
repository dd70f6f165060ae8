"""`cmkms cluster change` and `reset-watermark`: low-level membership changes and watermark resets.

These commands only record an approval. The replicas carry out the change once enough operators have approved it.
"""

from typing import Annotated

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.approval import approve, require_signing_to_resume
from cmkms.cli.commands.cluster.relay_step import wait_for_relays
from cmkms.cli.commands.cluster.split_key import split_keys
from cmkms.cli.deadline import Deadline
from cmkms.cli.discarded_watermarks import Discard, Discarded, require_named
from cmkms.cli.key_backup import BackedUp
from cmkms.cli.open_chains import client_for_open_chain
from cmkms.cli.options import ConfirmChain, HomeDir, OnlyChain, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, home_at
from cmkms.cli.terminal import confirm, confirm_by_chain_id
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.replies import (
    PlanReply,
    ServedKey,
)
from cmkms.replica.control.requests import (
    PlanChange,
)


def change(
    chain: OnlyChain = None,
    member: Annotated[
        list[str] | None,
        flag("--member ID", "Replica to keep or add. Repeatable. Default: all current members and peers."),
    ] = None,
    home: HomeDir = None,
    yes: Yes = False,
    shares: Annotated[
        bool, flag("--shares", "Split the key into shares so that no host holds the whole key (docs/KEYS.md).")
    ] = False,
    backed_up: BackedUp = False,
    plan_only: Annotated[bool, flag("--plan", "Show the plan without applying it.")] = False,
    seconds: Timeout = 60,
) -> None:
    """Apply a membership change after editing the `peer` lists by hand.

    `cmkms cluster add` and `cmkms cluster remove` do both steps for you. Run this on an active member while all
    replicas are running. The nodes stay connected, and signing pauses briefly. The change continues even if you
    interrupt the command.
    """
    deadline = Deadline(seconds)
    if shares:
        split_keys(home, chain, deadline, yes=yes, backed_up=backed_up, plan_only=plan_only)
        return
    if backed_up:
        raise OperatorError("--backed-up requires --shares")
    replica = client_for_open_chain(home, chain)
    in_use, *others = replica.served_keys()
    plan = replica.for_key(in_use).call(PlanChange(members=member, allow_no_effect=True))

    def request(key: ServedKey) -> PlanChange:
        if key.id == in_use.id:
            return PlanChange(members=member)
        # Other keys follow the key in use, but shares still go only to identities approved on this host.
        return PlanChange(members=plan.members, identities=None if key.in_shares else plan.identities)

    def needs_change(key: ServedKey) -> bool:
        try:
            return replica.for_key(key).call(replace(request(key), allow_no_effect=True)).has_effect
        except OperatorError:
            return True  # A new member has not received this key yet.

    if not plan.has_effect and not any(needs_change(key) for key in others if key.is_current):
        # Without `allow_no_effect`, this raises with an explanation of why nothing changes.
        plan = replica.for_key(in_use).call(PlanChange(members=member))
    require_signing_to_resume(replica, plan.former_members, plan.members, plan.new)
    show_plan(plan)
    if plan_only:
        return
    confirm("Continue?", yes=yes)
    approve([ReplicaClient(home, in_use.id)], request, deadline, confirmed=plan)
    if plan.new or plan.dropped:
        wait_for_relays([replica])


def reset_watermark(
    height: Annotated[
        int, flag("--to HEIGHT", "Resume signing above this height; 0 starts from the beginning.", min=0)
    ],
    chain: OnlyChain = None,
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ConfirmChain = None,
    discard: Discard = None,
    seconds: Timeout = 300,
) -> None:
    """Reset the watermark after a testnet restarts with the same chain ID.

    Never use this on a chain that has not been reset: the validator would double-sign and be slashed.

    Run the same command on every replica while all of them are running. The guards are reset together after the last
    approval.
    """
    deadline = Deadline(seconds)
    replica = client_for_open_chain(home, chain)
    plan = replica.call(PlanChange(lower_to=height))
    name = chain_named(plan.key_id)
    replica.chain = name
    discarded = _watermarks_above(replica, height)
    require_named(home_at(home), name, list(discarded.values()), discard)
    typer.echo(
        f"chain        {name}, signed up to {plan.watermark}\nreset to     {plan.lowers_to}; the guards will forget "
        f"everything above it\nrequires     this command on each of {', '.join(plan.members)}"
    )
    purpose = f"make this guard forget what it signed above height {height}"
    confirm_by_chain_id(plan.key_id, confirm, purpose, yes=yes)
    if _watermarks_above(replica, height) != discarded:
        raise OperatorError(
            f"chain {name} is still running: the key signed more votes while you were confirming. Nothing was "
            "changed. If the chain really was reset, stop its old nodes and try again"
        )
    approve(
        [replica], lambda key: PlanChange(lower_to=height) if key.id in discarded else None, deadline, confirmed=plan
    )


def _watermarks_above(replica: ReplicaClient, height: int) -> dict[KeyId, Discarded]:
    """Return what a reset to `height` would discard, for each of the chain's keys that it affects."""
    too_high = [key for key in replica.served_keys() if key.is_active and key.height > height]
    plans = [replica.for_key(key).call(PlanChange(lower_to=height)) for key in too_high]
    return {plan.key_id: Discarded(plan.watermark, plan.generation) for plan in plans}


def show_plan(plan: PlanReply) -> None:
    typer.echo(f"chain        {chain_named(plan.key_id)}, signed up to {plan.watermark}")
    typer.echo(f"members      {', '.join(plan.former_members)} (membership version {plan.generation})")
    typer.echo(f"change to    {', '.join(plan.members)} (quorum {plan.quorum_size})")
    for members, text in (
        (plan.new, "gets a new guard, which starts above everything signed so far"),
        (plan.unavailable, "is offline or has a disabled guard; it remains a member and will catch up later"),
        (plan.dropped, "will no longer sign; stop it once the change is complete"),
    ):
        for member in members:
            typer.echo(f"  {member}   {text}")
    if plan.approvals > 1:
        typer.echo(f"requires     this command on {plan.approvals} of {', '.join(plan.former_members)}")
