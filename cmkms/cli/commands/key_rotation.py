"""`cmkms key rotate`: start or abort a consensus key rotation on a running validator."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.deadline import Deadline, NotYetError, WaitAbortedError
from cmkms.cli.key_backup import wait_until_recoverable
from cmkms.cli.migration.export import EXPORT_WARNING
from cmkms.cli.open_chains import require_unambiguous, saved_config
from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, ask_status, home_at
from cmkms.cli.terminal import confirm, print_json, printable
from cmkms.common.reports import KeyState
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import chain_of
from cmkms.diagnosis.status.obstacles import exclusion
from cmkms.keys.file import sdk_pub_key
from cmkms.keys.types import address_of
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.on_chain import OnChain
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.problems.actions import Action
from cmkms.replica.control.replies import (
    RotationPlan,
)
from cmkms.replica.control.requests import (
    AbortRotation,
    CheckApprovals,
    PlanRotation,
    RotateKey,
)

_GRACE_SECONDS: Final = 5.0
"""How long a problem must persist before the command gives up. This allows for a reconnect or a store retry."""
_TRANSACTION_CHECKLIST: Final = """\
Before you send the transaction:
- {backup}
  The chain allows one rotation per unbonding period and it cannot be undone, so a validator that loses its new key
  cannot sign for weeks.
- Keep the old key on every host. It signs until the chain switches keys, two blocks after the transaction.
"""
_BACK_UP_KEY: Final = "Back up the new key, as you did the old one."
_BACK_UP_SHARES: Final = "Check that you still have the recovery key, because the new key has no file to back up."


def rotate(
    chain: OnlyChain = None,
    home: HomeDir = None,
    shares: Annotated[bool, flag("--shares", "Generate the new key as shares so that no host ever holds it.")] = False,
    abort: Annotated[bool, flag("--abort", "Discard the pending key.")] = False,
    yes: Yes = False,
    output: Output = OutputFormat.TEXT,
    timeout: Timeout = 60,
) -> None:
    """Rotate the consensus key of a running validator.

    Generates a new key and prints the transaction that registers it. Run this on one replica while all of them are
    running; it distributes the key to the others. The old key keeps signing until the chain switches, so no blocks are
    missed.

    While the new key is pending, running the command again resumes an interrupted rotation and prints the same
    transaction.
    """
    deadline = Deadline(timeout)
    require_unambiguous(home, chain)
    replica = ReplicaClient(home, chain)
    if abort:
        if shares:
            raise OperatorError("--abort cannot be combined with --shares")
        _abort(replica, output, deadline, yes=yes)
        return
    plan = replica.call(PlanRotation(in_shares=shares)).plan
    is_resumed = plan.key_id in plan.states
    generates_shares = plan.in_shares and not is_resumed
    if generates_shares:
        replica.call(CheckApprovals())
        _require_recovery_key(home)
    _check_chain(plan)
    _check_relays(ask_status(home).only(chain_of(plan.key_id)).chains[0])
    if generates_shares:
        typer.echo(EXPORT_WARNING, err=True)
    confirm_further_key(plan, yes=yes)

    pub_key = _wait_until_ready(replica, plan, deadline, shares=shares)
    # A resumed rotation may have been started with other flags, so the plan does not say how its key is stored.
    in_shares = any(key.in_shares for key in replica.served_keys() if key.id == plan.key_id)
    if in_shares:
        wait_until_recoverable(home_at(home), ReplicaClient(home, plan.key_id), deadline)
    address = address_of(pub_key)
    registered = sdk_pub_key(pub_key)
    if output is OutputFormat.JSON:
        print_json({"name": plan.key_id, "address": address, "pub_key": registered})
        return
    typer.echo(printable(f"The new key for {chain_of(plan.key_id)} is ready on all replicas: validator {address}\n"))
    typer.echo(_TRANSACTION_CHECKLIST.format(backup=_BACK_UP_SHARES if in_shares else _BACK_UP_KEY))
    typer.echo(f"simd tx staking rotate-cons-pub-key '{json.dumps(registered)}' --from OPERATOR")


def _require_recovery_key(home: str | None) -> None:
    config = saved_config(home)
    if config is not None and not config.recovery_key:
        raise OperatorError(
            "a key that is generated as shares cannot be rebuilt without a recovery key. Create one with `cmkms shares "
            "recovery-key` (see docs/KEYS.md#recovery-key), and run this command again. Nothing was changed"
        )


def _check_chain(plan: RotationPlan) -> None:
    """Check that an RPC endpoint is up to date and that the chain allows this validator to rotate its key."""
    with ThreadPoolExecutor() as pool:
        reports = list(pool.map(partial(_query_endpoint, plan), plan.rpc))
    up_to_date = [report for report in reports if report.is_current]
    problems = "; ".join(report.trouble for report in reports if report.trouble)
    if not up_to_date:
        raise UnavailableError(
            f"no endpoint in `rpc` is up to date, so the replicas would not see the key change: {problems}. Fix one, "
            f"or add another to config.toml on every host{Action.APPLY_CONFIG.render()}"
        )
    newest = max(up_to_date, key=lambda report: report.height)
    if newest.is_jailed:
        raise OperatorError(f"{exclusion(newest)}. The chain does not allow it to rotate its key")
    if newest.is_outside:
        raise OperatorError(
            f"validator {plan.address} is not in the validator set. If it is jailed, unjail it before rotating its "
            "key. If you have just sent a rotation transaction, check `cmkms status`"
        )
    if len(up_to_date) == 1:
        warning = (
            "warning: only one endpoint in `rpc` is up to date; if it fails during the key change, a few blocks "
            "will be missed"
        )
        typer.echo(printable(f"{warning}. {problems or 'Add a second one'}"), err=True)


def _check_relays(chain: ChainStatus) -> None:
    """Fail if a relay could never pass the new key to its node, and warn if its quorum exceeds a majority."""
    if not (notice := chain.relay_notice):
        return
    if any(link.relay_quorum > len(chain.participants) for link in chain.connections):
        raise OperatorError(notice)
    typer.echo(printable(f"warning: {notice}"), err=True)


def _query_endpoint(plan: RotationPlan, rpc: str) -> OnChain:
    """Return what an endpoint reports about the validator, with `trouble` set if it fails or is behind."""
    try:
        snapshot = ChainSnapshot(rpc).for_key(plan.signing)
        snapshot.require_current(plan.height)
        report = ValidatorReader(snapshot.node, plan.signing, plan.address).read().report
        return replace(report, is_outside=plan.address not in snapshot.powers)
    except RpcError as error:
        return OnChain(trouble=str(error))


def confirm_further_key(plan: RotationPlan, *, yes: bool) -> None:
    """Prompt before a second rotation, in case the operator only wanted to see the first one's transaction."""
    is_resumed = plan.key_id in plan.states
    is_first_rotation = len(plan.states) == 1
    if is_resumed or is_first_rotation:
        return
    states = list(plan.states.values())
    is_unfinished = KeyState.RETIRED in states or states.count(KeyState.SIGNING) > 1
    # A script whose previous rotation was completed or aborted does not need --yes.
    if is_unfinished or sys.stdin.isatty():
        effect = " and discard the pending one" if KeyState.PENDING in states else ""
        confirm(
            f"Validator {plan.address} is signing, and its key has been rotated before. The chain allows one "
            f"rotation per unbonding period. Generate another key{effect}?",
            yes=yes,
        )


def _wait_until_ready(replica: ReplicaClient, plan: RotationPlan, deadline: Deadline, *, shares: bool) -> bytes:
    """Wait for the new public key and return it, failing early on a problem that needs the operator."""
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

    return deadline.wait_for(advance, "Run this command again to resume, or add --abort to discard the key")


def _abort(replica: ReplicaClient, output: OutputFormat, deadline: Deadline, *, yes: bool) -> None:
    key_id = replica.call(AbortRotation()).key_id
    confirm(f"Discard the pending key for {printable(chain_named(key_id))}? It will never be offered again", yes=yes)

    def discard() -> None:
        if members := replica.call(AbortRotation(key_id=key_id)).pending_on:
            raise NotYetError(f"the key is still pending on {', '.join(members)}")

    deadline.wait_for(discard, "Check `cmkms status` there")
    if output is OutputFormat.JSON:
        print_json({"name": key_id, "state": KeyState.DISCARDED.value})
        return
    typer.echo(
        "The pending key has been discarded, but it will still sign if its transaction reaches the chain. Once you "
        "are sure that the transaction was not sent, run `cmkms key delete-retired --discarded` on every replica."
    )
