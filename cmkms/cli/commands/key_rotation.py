"""`cmkms key rotate` gives a running validator a new consensus key, or aborts the rotation."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm, print_json, printable
from cmkms.cli.waiting import NotYetError, WaitAbortedError, wait_for
from cmkms.common.reports import KeyState
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import chain_of
from cmkms.keys.file import sdk_pub_key
from cmkms.keys.types import address_of
from cmkms.monitoring.can_sign import exclusion
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import ChainStatus
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.replica.control.replies import (
    RotationPlan,
)
from cmkms.replica.control.requests import (
    AbortRotation,
    CheckApprovals,
    PlanRotation,
    RotateKey,
)

_MAX_LAG_BLOCKS: Final = 5
"""An RPC node that is further behind the validator's last vote would report the change of keys too late."""
_GRACE_SECONDS: Final = 5.0
"""How long a problem must last before the command gives up. A replica reconnects, or retries a store, within this."""
_BEFORE: Final = """\
Before you send the transaction:
- Copy the new key to a safe place, as you did with the old one. The chain allows one change in each unbonding period,
  and no way back: a validator that loses its new key signs nothing for weeks.
- Keep the old key on all machines. It signs until the chain uses the new one, two blocks after the transaction.
"""


def rotate(
    chain: OnlyChain = None,
    home: HomeDir = None,
    shares: Annotated[bool, flag("--shares", "Generate the new key as shares, so that no machine has it.")] = False,
    abort: Annotated[bool, flag("--abort", "Discard the pending key instead.")] = False,
    yes: Yes = False,
    output: Output = OutputFormat.TEXT,
    timeout: Timeout = 60,
) -> None:
    """Create a new consensus key for a running validator, and print the transaction that registers it.

    Run it on one replica while all are running; the others get the key from there. The old key signs until the chain
    uses the new one, so no block is missed. While the new key is pending, running the command again finishes an
    interrupted rotation and prints the same transaction.
    """
    replica = ReplicaClient(home, chain)
    if abort:
        if shares:
            raise OperatorError("--abort creates no key, so it takes no --shares")
        _abort(replica, output, timeout, yes=yes)
        return
    plan = replica.call(PlanRotation(in_shares=shares)).plan
    if plan.in_shares and plan.key_id not in plan.states:
        replica.call(CheckApprovals())
    _check_chain(plan)
    _check_relays(ask_status(home).only(chain_of(plan.key_id)).chains[0])
    confirm_further_key(plan, yes=yes)
    pub_key = _wait_until_ready(replica, plan, timeout, shares=shares)
    address, registered = address_of(pub_key), sdk_pub_key(pub_key)
    if output is OutputFormat.JSON:
        print_json({"name": plan.key_id, "address": address, "pub_key": registered})
        return
    typer.echo(printable(f"The new key of {chain_of(plan.key_id)} is ready on all replicas: validator {address}\n"))
    typer.echo(_BEFORE)
    typer.echo(f"simd tx staking rotate-cons-pub-key '{json.dumps(registered)}' --from OPERATOR")


def _check_chain(plan: RotationPlan) -> None:
    """Require a current RPC node, and a validator that the chain lets rotate. Raises CmkmsError."""
    with ThreadPoolExecutor() as pool:
        reports = list(pool.map(partial(_ask_node, plan), plan.rpc))
    current = [report for report in reports if not report.trouble]
    troubles = "; ".join(report.trouble for report in reports if report.trouble)
    if not current:
        raise UnavailableError(
            f"no node in `rpc` is current, so the replicas would not see the chain change keys: {troubles}. Repair "
            f"one, or add another to config.toml on every machine"
        )
    newest = max(current, key=lambda report: report.height)
    if newest.is_jailed:
        raise OperatorError(f"{exclusion(newest)}. The chain does not let it rotate its key")
    if newest.is_outside:
        raise OperatorError(
            f"validator {plan.address} is not in the validator set. A jailed validator cannot rotate its key, so "
            f"unjail it first. If you have just sent a rotation, see `cmkms status`"
        )
    if len(current) == 1:
        warning = "warning: only one node in `rpc` is current. If it fails at the change, a few blocks are missed"
        typer.echo(printable(f"{warning}. {troubles or 'Add a second one'}"), err=True)


def _check_relays(chain: ChainStatus) -> None:
    """Refuse if a relay would never give the new key to its node, and warn if it needs more than a majority."""
    if not (notice := chain.relay_notice):
        return
    if any(link.relay_quorum > len(chain.parts) for link in chain.connections):
        raise OperatorError(notice)
    typer.echo(printable(f"warning: {notice}"), err=True)


def _ask_node(plan: RotationPlan, rpc: str) -> OnChain:
    node = NodeRpc(rpc)
    report = ValidatorReader(node, plan.signing, plan.address).read().report
    if report.trouble:
        return report
    if report.height < plan.height - _MAX_LAG_BLOCKS:
        return OnChain(trouble=f"{node.name} is {plan.height - report.height} blocks behind")
    try:
        return replace(report, is_outside=plan.address not in node.powers())
    except RpcError as error:
        return OnChain(trouble=str(error))


def confirm_further_key(plan: RotationPlan, *, yes: bool) -> None:
    """Ask before a second rotation, because the operator may only want to see the first one's transaction again."""
    if plan.key_id in plan.states or len(plan.states) == 1:
        return
    states = list(plan.states.values())
    is_unfinished = KeyState.RETIRED in states or states.count(KeyState.SIGNING) > 1
    # A script that has finished or abandoned its last rotation needs no --yes.
    if is_unfinished or sys.stdin.isatty():
        effect = " and discard the pending one" if KeyState.PENDING in states else ""
        confirm(
            f"Validator {plan.address} is signing, and this is not the first rotation. The chain allows one in each "
            f"unbonding period. Create a further key{effect}?",
            yes=yes,
        )


def _wait_until_ready(replica: ReplicaClient, plan: RotationPlan, timeout: float, *, shares: bool) -> bytes:
    """Return the new public key. A problem that needs the operator ends the wait early."""
    stuck_since: float | None = None

    def advance() -> bytes:
        nonlocal stuck_since
        progress = replica.call(RotateKey(key_id=plan.key_id, in_shares=shares))
        if not progress.needs_operator:
            stuck_since = None
        elif stuck_since is None:
            stuck_since = time.monotonic()
        elif time.monotonic() > stuck_since + _GRACE_SECONDS:
            raise WaitAbortedError(
                f"the new key is not ready: {progress.waiting_for}. Then run `cmkms key rotate` again"
            )
        if progress.waiting_for:
            raise NotYetError(progress.waiting_for)
        return bytes.fromhex(progress.pub_key)

    return wait_for(timeout, advance, "Run this command again to finish, or with --abort to discard the key")


def _abort(replica: ReplicaClient, output: OutputFormat, timeout: float, *, yes: bool) -> None:
    key_id = replica.call(AbortRotation()).key_id
    confirm(f"Discard the pending key of {printable(chain_named(key_id))}? It will never be offered again", yes=yes)

    def discard() -> None:
        if members := replica.call(AbortRotation(key_id=key_id)).pending_on:
            raise NotYetError(f"the key is still pending on {', '.join(members)}")

    wait_for(timeout, discard, "See `cmkms status` there")
    if output is OutputFormat.JSON:
        print_json({"name": key_id, "state": KeyState.DISCARDED.value})
        return
    typer.echo(
        "The pending key is discarded. It still signs if its transaction reaches the chain. Once you are sure that the "
        "transaction was not sent, run `cmkms key delete-retired --discarded` on every replica."
    )
