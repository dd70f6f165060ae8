"""`cmkms guard` and `cmkms state`: show, replace and raise guards, and export the last signed height.

A guard forgets nothing unless the operator types the chain id.
"""

from __future__ import annotations

import os
from base64 import b64decode
from collections.abc import Iterator
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from cmkms.cli.migration.export import WHERE_TO, Signer, render_for
from cmkms.cli.options import (
    Chain,
    ChainAgain,
    HomeDir,
    MaybeChain,
    OnlyChain,
    Output,
    OutputFormat,
    Yes,
    argument,
    flag,
)
from cmkms.cli.replica_client import ReplicaClient, ask_status, home_at, open_skipped, wait_for
from cmkms.cli.terminal import EXIT_FAILED, confirm_by_chain_id, print_json, printable
from cmkms.common.hardening import harden_process
from cmkms.config.home import HomeLockedError
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.files import create_durably
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import load_identity
from cmkms.keys.state_file import SignState
from cmkms.monitoring.status import describe_guard, rfc3339
from cmkms.nodes.rpc import NodeRpc
from cmkms.replica import guard_recovery
from cmkms.replica.chain_loading import LoadedChain, load_chain
from cmkms.replica.control import Fields
from cmkms.replica.guard_opening import GuardReport, inspect_guard, others_that_sign

_BLOCKED: Final = ", blocked: nothing is signed at or below it"
_LEAVING_SECONDS: Final = 10.0
"""The other replicas stop within a fifth of a second."""
_TYPO_SIMILARITY: Final = 0.8
"""A word this similar to the name of a signer is a typing error, not a file name."""

guard = typer.Typer()
state = typer.Typer()


def _load(home: str | None, chain_id: str | None) -> list[LoadedChain]:
    """Load one chain or all, with their keys. From here on, no debugger can read this process. Raises OperatorError."""
    harden_process()
    config = load_config(Flags(home=str(home_at(home).path)), os.environ)
    chosen = [chain for chain in config.chains if chain_id in {None, chain.id}]
    if not chosen:
        ids = ", ".join(chain.id for chain in config.chains)
        raise OperatorError(f"no chain {chain_id!r} in the configuration; it has {ids}")
    return [load_chain(config, chain, ask=False) for chain in chosen]


def load_one(home: str | None, chain_id: str | None) -> LoadedChain:
    """Load one chain. `chain_id` can be None if only one is configured. Raises OperatorError."""
    found, *more = _load(home, chain_id)
    if more:
        raise OperatorError(f"which chain? Name one of {', '.join(chain.config.id for chain in (found, *more))}")
    return found


# --------------------------------------------------------------------------------------------------------- show a guard


def _fields(report: GuardReport) -> dict[str, Any]:
    record, disabled = report.record, report.disabled
    return {
        "chain_id": report.chain_id,
        "path": str(report.path),
        "height": record.hrs.height if record else None,
        "round": record.hrs.round if record else None,
        "step": int(record.hrs.step) if record else None,
        "sealed": record.sign_bytes is None if record else None,
        "armed": record.armed if record else None,
        "state": report.state,
        "members": list(report.members),
        "paused": False if record else None,
        "generation": record.roster_id.number if record else None,
        "nonce": record.nonce.hex() if record else None,
        "sequence": record.sequence if record else None,
        "accepted_at": record.accepted_at if record else None,
        "max_height": None,
        "allowed_height": record.allowed_height if record else None,
        "fuse": {"reason": disabled.reason, "since": rfc3339(disabled.since)} if disabled else None,
        "damage": list(report.damage),
        "problems": list(report.problems),
    }


def _watermark(record: GuardRecord) -> str:
    # Every new guard is blocked at 0/0/0, where nothing can be signed anyway.
    is_blocked = record.sign_bytes is None and record.hrs.height > 0
    return f"{record.hrs} (height/round/step){_BLOCKED if is_blocked else ''}"


def _text_fields(report: GuardReport) -> Iterator[tuple[str, object]]:
    record, disabled = report.record, report.disabled
    yield "chain", report.chain_id
    yield "file", report.path
    yield "state", describe_guard(report.state)
    if record is not None:
        yield "approved", _watermark(record)
        # 0: the time was not known when the guard was made.
        yield "at", rfc3339(record.accepted_at) if record.accepted_at else ""
        yield "members", f"{', '.join(report.members)}; member list {record.roster_id.number}"
        yield "may go to", record.allowed_height or ""
    yield "disabled", f"since {rfc3339(disabled.since)}: {disabled.reason}" if disabled else ""
    yield from (("damage", damage) for damage in report.damage)
    yield from (("problem", problem) for problem in report.problems)


@guard.command(name="show")
def show_guard(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the guards. The replica may be running."""
    all_files = [loaded.files for loaded in _load(home, chain)]
    reports = [inspect_guard(files) for files in all_files]
    if output is OutputFormat.JSON:
        print_json([_fields(report) for report in reports])
    else:
        parts = ((f"{name:9}  {printable(text)}" for name, text in _text_fields(report) if text) for report in reports)
        typer.echo("\n\n".join(map("\n".join, parts)))
    _fail_if_lost(all_files, reports)


def _fail_if_lost(all_files: list[GuardFiles], reports: list[GuardReport]) -> None:
    """Exit with 1 if a guard cannot be read that may have signed: the empty output does not mean that it did not."""
    if any(
        report.record is None and guard_recovery.may_have_answered(files)
        for files, report in zip(all_files, reports, strict=True)
    ):
        raise typer.Exit(EXIT_FAILED)


@guard.command()
def verify(chain: MaybeChain = None, home: HomeDir = None) -> None:
    """Check the guards. Exit code 0 if all can be used, else 1. The replica may be running."""
    reports = [inspect_guard(loaded.files) for loaded in _load(home, chain)]
    for report in reports:
        good = [f"good, at {report.record.hrs}"] if report.record and not report.problems else []
        for line in (*good, *report.problems, *(f"damage: {damage}" for damage in report.damage)):
            typer.echo(f"{report.chain_id}: {printable(line)}")
    if any(report.problems for report in reports):
        raise typer.Exit(EXIT_FAILED)


@state.command(name="show")
def show_state(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the last signed height of each chain. The replica may be running."""
    all_files = [loaded.files for loaded in _load(home, chain)]
    reports = [inspect_guard(files) for files in all_files]
    if output is OutputFormat.JSON:
        shown = ("chain_id", "height", "round", "step", "sealed", "problems")
        print_json([{name: _fields(report)[name] for name in shown} for report in reports])
    else:
        for report in reports:
            record = None if report.successors else report.record
            text = "; ".join(report.problems) if record is None else _watermark(record)
            typer.echo(f"{report.chain_id}: {printable(text)}")
    _fail_if_lost(all_files, reports)


# ------------------------------------------------------------------------------------------------------ replace a guard


@guard.command()
def replace(
    chain: Chain,
    from_state: Annotated[
        Path | None, flag("--from-state FILE", "Sign only above the height in this priv_validator_state.json.")
    ] = None,
    above: Annotated[int | None, flag("--above HEIGHT", "Sign only above this height.", min=0)] = None,
    lower: Annotated[
        bool, flag("--lower", "Allow a lower height: a test network was reset with its old chain id.")
    ] = False,
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ChainAgain = None,
) -> None:
    """Replace a guard that is lost, damaged or disabled. Stop the replica first.

    A single replica: enter the last height that the key signed, because the old guard does not know it any more. If
    that is too low, the key can sign a height twice. A height above the newest block of the chain is safe.

    --lower --above 0 starts again at height 1, for a test network that was reset with its old chain id. Never use it on
    a chain that continues, because the replica would sign the same heights twice.

    One of several replicas: this gives up the old guard. Start the replica again, and run `cmkms cluster change` on a
    replica that signs.
    """
    loaded = load_one(home, chain)
    files = loaded.files
    if lower and not files.alone:
        raise OperatorError(
            f"with several replicas, all guards are lowered together: run `cmkms cluster lower {chain} --to HEIGHT` "
            f"while all run"
        )
    has_height = from_state is not None or above is not None or lower
    if not has_height and not (files.alone and guard_recovery.may_have_answered(files)):
        _give_up(files, confirm, yes=yes)
        return
    if (from_state is None) == (above is None):
        raise OperatorError("how far has the key signed? Add --from-state FILE or --above HEIGHT")
    if above is not None and not lower and (newest := _newest_block(loaded)) > above:
        raise OperatorError(
            f"--above {above}: the chain is at height {newest}, and the key may have signed up to there. Give a height "
            f"above that"
        )
    plan = guard_recovery.plan_replacement(files, from_state if from_state is not None else above or 0, lowers=lower)
    typer.echo(
        f"chain                    {chain}\n"
        f"old guard, as readable   {plan.readable.hrs if plan.readable else 'nothing'}\n"
        f"new guard                blocked up to {plan.seal}: nothing at or below it is ever signed again\n"
        f"by                       {plan.origin}",
        err=True,
    )
    if lower:
        typer.echo("THE GUARD IS LOWERED: the key can sign the heights above again, with other content.", err=True)
    typer.echo("It signs alone. Continue only if no other replica or node signs with this key.", err=True)
    what = "let its guard forget what it has signed" if lower else "replace its guard"
    confirm_by_chain_id(chain, confirm, what, yes=yes)
    sign = signs(load_identity(files.home.identity_file).seed)
    record = guard_recovery.replace_guard(files, Disk(), plan, sign)
    typer.echo(f"{chain}: has a new guard, blocked up to {record.hrs}. The old guard's file is kept")


def _newest_block(loaded: LoadedChain) -> int:
    nodes = [NodeRpc(rpc).chain_status(loaded.config.id, loaded.key.address) for rpc in loaded.config.rpc]
    return max((node.height for node in nodes), default=0)


def _give_up(files: GuardFiles, confirm: str | None, *, yes: bool) -> None:
    report, answered = inspect_guard(files), guard_recovery.may_have_answered(files)
    _print_guard(files, report)
    if answered and not others_that_sign(files):
        typer.echo(
            "This home knows no other guard that signs, so a new guard could join none. If this replica signed alone, "
            "write only its own line into `peer`, and run this with --above HEIGHT.",
            err=True,
        )
    elif not report.problems:
        typer.echo(
            "The guard looks healthy. Give it up only if you are sure that it is not. Until it is replaced, the others "
            "sign without it, and may stop if one more fails.",
            err=True,
        )
    confirm_by_chain_id(files.chain_id, confirm, "give up this replica's guard", yes=yes)
    for path in guard_recovery.give_up_guard(files, Disk()):
        typer.echo(f"kept: {path}")
    then = (
        f"; then, where one signs: cmkms cluster change {files.chain_id}" if answered else ": a new guard is activated"
    )
    typer.echo(f"{files.chain_id}: given up. Start this replica{then}")


def _print_guard(files: GuardFiles, report: GuardReport) -> None:
    last = f", at {report.record.hrs}" if report.record else ""
    typer.echo(
        f"chain     {files.chain_id}\n"
        f"replica   {files.member_id}, of {', '.join(files.members)}\n"
        f"guard     {describe_guard(report.state)}{last}: {report.path}",
        err=True,
    )
    for problem in report.problems:
        typer.echo(f"          {printable(problem)}", err=True)


def birth(
    chain: OnlyChain = None,
    home: HomeDir = None,
    restart: Annotated[
        bool, flag("--restart", "Remove this replica's guard, which is not ready. The next start makes a new one.")
    ] = False,
    yes: Yes = False,
    confirm: ChainAgain = None,
) -> None:
    """Retry an activation that failed. Stop the replica first.

    Use it only if the log or `cmkms status` shows this command, and if no replica has a ready guard. Run it on every
    replica that the message names, then start them all.
    """
    files = load_one(home, chain).files
    report = inspect_guard(files)
    if not restart:
        for line in (describe_guard(report.state), *report.problems):
            typer.echo(f"{files.chain_id}: {printable(line)}")
        return
    _print_guard(files, report)
    typer.echo("Continue only if no replica's guard is ready. `cmkms guard show` shows it on each replica.", err=True)
    confirm_by_chain_id(files.chain_id, confirm, "set this replica's guard aside", yes=yes)
    aside = guard_recovery.restart_activation(files, Disk())
    typer.echo(f"{files.chain_id}: the guard was set aside as {aside.name}; the next start makes a new one")
    if not files.alone:
        typer.echo("Do the same on every other replica that waits for this activation, then start them all.", err=True)


# --------------------------------------------------------------------------------------------- raise a guard, export it


def allow_height(
    chain: Chain,
    height: Annotated[int, argument("HEIGHT", "A height that the chain has really reached.", min=1)],
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ChainAgain = None,
) -> None:
    """Sign a height that is skipped. Run it on one replica, while all run.

    cmkms skips a height that the key may have signed already, before a restore or with another signer.

    It also refuses heights more than ten million above the last signed one, because a broken node may ask for them. To
    allow these, stop each replica in turn, and run the command there.
    """
    files = load_one(home, chain).files
    try:
        ceiling = guard_recovery.allow_height(files, Disk(), height)
    except HomeLockedError:
        open_skipped(ReplicaClient(home, chain), chain, height, confirm, yes=yes)
        return
    typer.echo(
        f"{chain}: heights up to {ceiling} are allowed now" if ceiling else f"{chain}: any first height is allowed"
    )
    _warn_of_limits(files)


@state.command(name="import")
def import_state(
    chain: Chain,
    file: Annotated[Path, argument("FILE", "The state file of any signer.")],
    home: HomeDir = None,
) -> None:
    """Raise the guard to the height in a state file. It is never lowered. Stop the replica first."""
    files = load_one(home, chain).files
    done = guard_recovery.import_state(files, Disk(), file)
    _warn_of_limits(files)
    if done.moved:
        blocked = _BLOCKED if done.sealed else ""
        typer.echo(f"{chain}: the guard was raised from {done.before} to {done.after}{blocked}")
    else:
        typer.echo(f"{chain}: the guard is at {done.before} already: nothing to raise")


def _warn_of_limits(files: GuardFiles) -> None:
    if warning := guard_recovery.explain_limits(files):
        typer.echo(warning, err=True)


@state.command()
def export(
    chain: OnlyChain = None,
    home: HomeDir = None,
    to: Annotated[
        str | None,
        flag("--to SIGNER", "tmkms, horcrux, cosmos-kms or cometbft (default). Another text is a file to write."),
    ] = None,
    out: Annotated[Path | None, flag("--out FILE", "Write a new file instead of standard output.")] = None,
) -> None:
    """Write the last signed height to a file, for another signer that continues with the key.

    Stop the node first. While the replica runs, the file holds what a majority of the guards knows, so one file is
    enough for the whole cluster. From then on the replicas sign nothing. Stop them permanently. If the other signer
    never starts, run `cmkms cluster begin` to sign here again.
    """
    signer = Signer(to) if to in tuple(Signer) else Signer.COMETBFT
    if to is not None and to != signer:
        if "." not in to and (meant := get_close_matches(to.lower(), tuple(Signer), 1, _TYPO_SIMILARITY)):
            raise OperatorError(f"--to {to}: did you mean {meant[0]}? A file of that name is --out {to}")
        out = Path(to)  # as in the first release
    loaded = load_one(home, chain)
    guard_recovery.refuse_export(loaded.files)
    running = False
    try:
        last = guard_recovery.export_state(loaded.files, loaded.key)
        guard_recovery.give_away(loaded.files, Disk())
    except HomeLockedError:
        last, running = _stop_signing_everywhere(home, loaded.config.id), True
    content = render_for(signer, last)
    if out is None:
        typer.echo(content.decode(), nl=False)
    else:
        create_durably(out, content)
        typer.echo(f"Wrote {out}", err=True)
    if not running and not loaded.files.alone:
        typer.echo(
            f"This is the height of ONE guard of {len(loaded.files.members)}. Start the replicas again, without the "
            f"node, and run this while they run. Then it is the height of a majority.",
            err=True,
        )
    if last.sign_bytes is None and last.hrs != NEVER:
        typer.echo(
            f"The file has no signature for the {last.hrs.words}, so a validator that is alone on its chain may halt "
            f"there. Let the node sign another block, stop it, and export again.",
            err=True,
        )
    typer.echo(
        f"Copy it {WHERE_TO[signer]}. Before that signer starts, stop every replica and remove its key.", err=True
    )


def _stop_signing_everywhere(home: str | None, chain_id: str) -> SignState:
    """Stop signing on all replicas, and return the state of their guards.

    Raises UnavailableError if a node stays connected, or if no majority answers.
    """
    replica = ReplicaClient(home, chain_id)

    def missing(answer: Fields) -> str:
        """Return what it waits for: no node is connected, and the remaining guards are too few to sign."""
        if served := answer.get("served"):
            return f"a node is connected to {served}, and may request more signatures. Stop the node"
        progress = replica.ask("progress")
        stopped, members = answer["left"], len(progress["members"])
        return "" if members - stopped < progress["together"] else f"only {stopped} of {members} replicas stopped"

    wait_for(_LEAVING_SECONDS, lambda: replica.ask("leave"), missing)
    status = ask_status(home)
    chain = next(chain for chain in status.chains if chain.chain_id == chain_id)
    watermarks = [
        HRS(guard.height, guard.round, Step(guard.step))
        for replica in status.replicas
        for guard in replica.guards
        if replica.connected and (guard.chain_id, guard.state) == (chain_id, "armed")
        if guard.generation == chain.guard.generation
    ]
    members = chain.guard.members
    if len(watermarks) <= len(members) // 2:
        raise UnavailableError(
            f"only {len(watermarks)} of {len(members)} guards answer, and the others may have accepted a later vote"
        )
    hrs, last = max(watermarks), chain.last_signed
    if last is None or (last.height, last.round, last.step) != (hrs.height, hrs.round, hrs.step):
        return SignState(hrs)
    return SignState(hrs, bytes.fromhex(last.signbytes), b64decode(last.signature))
