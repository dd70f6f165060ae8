"""`cmkms guard` and `cmkms state`: inspect, replace and raise guards, and import or export the last sign state.

Any operation that makes a guard forget a vote requires the operator's confirmation.
"""

from __future__ import annotations

import os
import secrets
from base64 import b64decode
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from pathlib import Path
from shlex import quote
from typing import Annotated, Any, Final

import typer

from cmkms.cli.chain_keys import load_chains, load_keys, signer_of
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.discarded_watermarks import Discard, discarded_by, require_named
from cmkms.cli.migration.covering_state import CoveringState, FinalState, covering_state
from cmkms.cli.migration.earlier_release import doubt_in_status
from cmkms.cli.migration.export import STATE_DESTINATIONS, ExportFormat, render_for
from cmkms.cli.open_chains import client_for_open_chain
from cmkms.cli.options import (
    Chain,
    ConfirmChain,
    HomeDir,
    MaybeChain,
    OnlyChain,
    Output,
    OutputFormat,
    Yes,
    argument,
    flag,
)
from cmkms.cli.replica_client import ask_status
from cmkms.cli.terminal import EXIT_FAILED, confirm_by_chain_id, print_json, printable
from cmkms.config.home import HomeLockedError
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.errors import AlreadyThereError, DiskError, OperatorError, UnavailableError
from cmkms.core.files import create_durably, remove_durably
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord, stored_allowed_height
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.export_rule import merged
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import load_identity
from cmkms.keys.state_file import SignState
from cmkms.monitoring.status import NodeStatus, describe_guard
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.replica.control.replies import (
    ExportReply,
)
from cmkms.replica.control.requests import (
    ExportKey,
    GetProgress,
)
from cmkms.replica.home import guard_recovery
from cmkms.replica.home.guard_opening import GuardReport, inspect_guard, member_ids, others_that_sign
from cmkms.replica.home.key_loading import LoadedKey

_BLOCKED_SUFFIX: Final = ", blocked: nothing at or below it can be signed"
_HOLDERS: Final = {
    Holder.OURS: "",
    Holder.EXPORTED: "exported to another signer",
    Holder.TAKEN: "taken by another signer, which was detected using it",
}
_EXPORT_SECONDS: Final = 10.0
"""Timeout for an export. Peers normally stop signing within 0.2 s."""
_TYPO_SIMILARITY: Final = 0.8
"""Similarity to a signer's name above which a `--to` value is treated as a typo rather than a file name."""

guard = typer.Typer()
state = typer.Typer()


# --------------------------------------------------------------------------------------------------- inspecting a guard


def _json_fields(report: GuardReport) -> dict[str, Any]:
    """Return a guard's JSON fields. Those that come from its record are None if the record is unreadable."""
    record = report.record
    disabled = report.disabled
    return {
        "chain_id": report.key_id,
        "path": str(report.path),
        "height": record.hrs.height if record else None,
        "round": record.hrs.round if record else None,
        "step": int(record.hrs.step) if record else None,
        "sealed": record.sign_bytes is None if record else None,
        "armed": record.armed if record else None,
        "state": report.state,
        "members": list(report.members),
        "paused": False if record else None,  # This and "max_height" are kept for programs that read them.
        "generation": record.roster_id.number if record else None,
        "nonce": record.file_id.hex() if record else None,
        "sequence": record.sequence if record else None,
        "accepted_at": record.accepted_at if record else None,
        "max_height": None,
        "allowed_height": (stored_allowed_height(record) or None) if record else None,
        "custody": record.custody.holder.name.lower() if record else None,
        "fuse": {"reason": disabled.reason, "since": rfc3339(disabled.since)} if disabled else None,
        "damage": list(report.damage),
        "problems": list(map(str, report.problems)),
    }


def _describe_watermark(record: GuardRecord) -> str:
    # Every new guard is blocked at 0/0/0, which is not worth showing because nothing can be signed there.
    is_blocked = record.sign_bytes is None and record.hrs.height > 0
    return f"{record.hrs} (height/round/step){_BLOCKED_SUFFIX if is_blocked else ''}"


def _text_fields(report: GuardReport) -> Iterator[tuple[str, object]]:
    """Yield the label and value of each line. The caller omits those with an empty value."""
    record = report.record
    disabled = report.disabled
    yield "chain", report.key_id
    yield "file", report.path
    yield "state", describe_guard(report.state)
    if record is not None:
        yield "watermark", _describe_watermark(record)
        # The timestamp is 0 if it was unknown when the guard was created.
        yield "recorded", rfc3339(record.accepted_at) if record.accepted_at else ""
        yield "members", f"{', '.join(report.members)} (membership version {record.roster_id.number})"
        yield "allowed", record.allowed_height or ""
        yield "key", _HOLDERS[record.custody.holder]
    yield "disabled", f"since {rfc3339(disabled.since)}: {disabled.reason}" if disabled else ""
    yield from (("damage", damage) for damage in report.damage)
    yield from (("problem", problem) for problem in report.problems)


@guard.command(name="show")
def show_guard(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show each guard's state, watermark and members.

    This is safe to run while the replica is running.
    """
    all_files = [loaded.files for loaded in load_chains(home, chain)]
    reports = [inspect_guard(files) for files in all_files]
    if output is OutputFormat.JSON:
        print_json([_json_fields(report) for report in reports])
    else:
        typer.echo("\n\n".join(map(_format_report, reports)))
    _fail_if_lost(all_files, reports)


def _format_report(report: GuardReport) -> str:
    return "\n".join(f"{name:9}  {printable(text)}" for name, text in _text_fields(report) if text)


def _fail_if_lost(all_files: list[GuardFiles], reports: list[GuardReport]) -> None:
    """Exit with 1 if a guard that may have signed is unreadable, so that empty output is not read as "unused"."""
    for files, report in zip(all_files, reports, strict=True):
        if report.record is None and guard_recovery.may_have_been_active(files):
            raise typer.Exit(EXIT_FAILED)


@guard.command()
def verify(chain: MaybeChain = None, home: HomeDir = None) -> None:
    """Check the integrity of the guards.

    Exits with 0 if all of them are usable, or with 1 if not. This is safe to run while the replica is running.
    """
    reports = [inspect_guard(loaded.files) for loaded in load_chains(home, chain)]
    for report in reports:
        lines = [*map(str, report.problems)]
        if report.record and not report.problems:
            lines.append(f"ok, at {report.record.hrs}")
        lines += [f"damage: {damage}" for damage in report.damage]
        for line in lines:
            typer.echo(f"{report.key_id}: {printable(line)}")
    if any(report.problems for report in reports):
        raise typer.Exit(EXIT_FAILED)


@state.command(name="show")
def show_state(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the last signed height for each chain.

    This is safe to run while the replica is running.
    """
    all_files = [loaded.files for loaded in load_chains(home, chain)]
    reports = [inspect_guard(files) for files in all_files]
    if output is OutputFormat.JSON:
        field_names = ("chain_id", "height", "round", "step", "sealed", "problems")
        print_json([{name: _json_fields(report)[name] for name in field_names} for report in reports])
    else:
        for report in reports:
            if report.record is None or report.successors:
                text = "; ".join(map(str, report.problems))
            else:
                text = _describe_watermark(report.record)
            typer.echo(f"{report.key_id}: {printable(text)}")
    _fail_if_lost(all_files, reports)


# ---------------------------------------------------------------------------------------------------- replacing a guard


@guard.command()
def replace(
    chain: Chain,
    from_state: Annotated[
        Path | None, flag("--from-state FILE", "Sign only above the height in this priv_validator_state.json.")
    ] = None,
    above: Annotated[int | None, flag("--above HEIGHT", "Sign only above this height.", min=0)] = None,
    lower: Annotated[
        bool, flag("--lower", "Allow a lower height, for a testnet that was reset with the same chain ID.")
    ] = False,
    discard: Discard = None,
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ConfirmChain = None,
) -> None:
    """Replace a lost, damaged or disabled guard while the replica is stopped.

    For a standalone replica, specify the last height that the key signed, since the old guard can no longer be trusted.
    If the height is too low, the validator can double-sign. If in doubt, go a few blocks past the chain's latest.

    For a testnet that was reset with the same chain ID, --lower --above 0 starts again at height 1. Never use this on a
    chain that has not been reset, because the validator would double-sign.

    In a cluster, this only discards the old guard. Restart the replica, then run `cmkms cluster change` on an active
    member.
    """
    keys = load_keys(home, chain)
    in_use = keys[0].files
    if lower and not in_use.is_standalone:
        raise OperatorError(
            f"in a cluster, all guards must be reset together; run `cmkms cluster reset-watermark {quote(chain)} --to "
            "HEIGHT` while all replicas are running"
        )
    broken = [key for key in keys if _needs_replacement(key.files)]
    has_height = from_state is not None or above is not None or lower
    if not has_height and not _needs_height_from_operator(in_use):
        to_discard = broken or _in_use_or_active(keys)
        _discard_guards([key.files for key in to_discard], confirm, yes=yes)
        return

    has_exactly_one_source = (from_state is None) != (above is None)
    if not has_exactly_one_source:
        raise OperatorError("specify the last signed height with either --from-state FILE or --above HEIGHT")
    if above is not None and not lower:
        _require_not_behind_chain(keys[0], above)
    source = from_state if from_state is not None else above or 0
    plans = _plan_replacements(keys, broken, source, lowers=lower)
    for _, plan in plans:
        _print_replacement(chain, plan)
    if lower:
        require_named(in_use.home, in_use.chain_id, [discarded_by(plan.readable) for _, plan in plans], discard)
        typer.echo(
            "THIS RESETS THE WATERMARK: the key will be able to sign different votes at heights it has already signed.",
            err=True,
        )
    typer.echo("This replica is standalone. Continue only if no other replica or node signs with this key.", err=True)
    purpose = "make its guard forget what it has signed" if lower else "replace its guard"
    confirm_by_chain_id(in_use.key_id, confirm, purpose, yes=yes)

    sign = signs(load_identity(in_use.home.identity_file).seed)
    for files, plan in plans:
        record = guard_recovery.replace_guard(files, Disk(), plan, sign)
        typer.echo(f"{files.key_id}: created a new guard, blocked up to {record.hrs}; the old guard file has been kept")
    if lower:
        typer.echo("Start the replica within a minute. After that, it cannot tell the reset from a restore.", err=True)


def _print_replacement(chain: str, plan: guard_recovery.Replacement) -> None:
    typer.echo(
        f"chain       {chain}\n"
        f"old guard   {plan.readable.hrs if plan.readable else 'unreadable'}\n"
        f"new guard   blocked up to {plan.seal}; nothing at or below it will be signed again\n"
        f"based on    {plan.origin}",
        err=True,
    )


def _needs_height_from_operator(files: GuardFiles) -> bool:
    """Return True if the guard may have signed, and has no peers that could supply its watermark."""
    return files.is_standalone and guard_recovery.may_have_been_active(files)


def _in_use_or_active(keys: Sequence[LoadedKey]) -> list[LoadedKey]:
    """Return the key in use, which comes first, and any other whose guard may have been active."""
    in_use, *others = keys
    return [in_use, *(key for key in others if guard_recovery.may_have_been_active(key.files))]


def _require_not_behind_chain(key: LoadedKey, above: int) -> None:
    newest = _latest_block_height(key)
    if newest > above:
        raise OperatorError(
            f"--above {above}: the chain is at height {newest}, and the key may have signed up to that point; specify "
            "a greater height"
        )


def _needs_replacement(files: GuardFiles) -> bool:
    """Return True if a guard has a problem, and is either disabled or may have been active."""
    report = inspect_guard(files)
    if not report.problems:
        return False
    return report.disabled is not None or guard_recovery.may_have_been_active(files)


def _plan_replacements(
    keys: Sequence[LoadedKey], broken: Sequence[LoadedKey], source: Path | int, *, lowers: bool
) -> list[tuple[GuardFiles, guard_recovery.Replacement]]:
    """Plan a replacement for each broken guard and, in a reset, for each guard above the new height.

    `source` is a state file or a height. If no guard qualifies, plan one for the key that signed the file, or else for
    the key in use.
    """
    if isinstance(source, Path):
        signer = signer_of(source, keys)
        height = guard_recovery.read_state(signer.files, source).hrs.height
    else:
        signer = keys[0]
        height = source
    too_high = [key for key in keys if _is_watermark_above(key.files, height)] if lowers else []
    chosen = [key for key in keys if key in broken or key in too_high] or [signer]
    return [
        (key.files, guard_recovery.plan_replacement(key.files, source if key is signer else height, lowers=lowers))
        for key in chosen
    ]


def _is_watermark_above(files: GuardFiles, height: int) -> bool:
    record = inspect_guard(files).record
    return record is not None and record.hrs.height > height


def _latest_block_height(loaded: LoadedKey) -> int:
    readers = (ValidatorReader(NodeRpc(url), loaded.config.id, loaded.key.address) for url in loaded.config.rpc)
    return max((reader.read().report.height for reader in readers), default=0)


def _discard_guards(guards: Sequence[GuardFiles], confirm: str | None, *, yes: bool) -> None:
    may_have_signed = any(map(guard_recovery.may_have_been_active, guards))
    for files in guards:
        report = inspect_guard(files)
        _print_guard(files, report)
        if guard_recovery.may_have_been_active(files) and not others_that_sign(files):
            typer.echo(
                "This home knows of no other active guard, so a new guard would have no cluster to join. If this "
                "replica was standalone, leave only its own entry in `peer` and run this command with --above "
                "HEIGHT.",
                err=True,
            )
        elif not report.problems:
            typer.echo(
                "The guard appears to be healthy. Discard it only if you are sure that it is not. Until it is "
                "replaced, the other replicas sign without it, and one more failure may stop them.",
                err=True,
            )
    confirm_by_chain_id(guards[0].key_id, confirm, "discard this replica's guard", yes=yes)
    for files in guards:
        for path in guard_recovery.give_up_guard(files, Disk()):
            typer.echo(f"kept: {path}")
    chain = guards[0].chain_id
    if may_have_signed:
        next_step = f", then run this on an active member: cmkms cluster change {quote(chain)}"
    else:
        next_step = " to create a new guard for activation"
    typer.echo(f"{chain}: guard discarded. Start this replica{next_step}")


def _print_guard(files: GuardFiles, report: GuardReport) -> None:
    last = f", at {report.record.hrs}" if report.record else ""
    typer.echo(
        f"chain     {files.key_id}\n"
        f"replica   {files.member_id}, of {', '.join(member_ids(files))}\n"
        f"guard     {describe_guard(report.state)}{last}: {report.path}",
        err=True,
    )
    for problem in report.problems:
        typer.echo(f"          {printable(problem)}", err=True)


def retry_activation(
    chain: OnlyChain = None,
    home: HomeDir = None,
    restart: Annotated[
        bool, flag("--restart", "Discard this replica's inactive guard, so that the next start creates a new one.")
    ] = False,
    yes: Yes = False,
    confirm: ConfirmChain = None,
) -> None:
    """Recover from an activation that cannot complete.

    Use this only when the log or `cmkms status` recommends it and no replica has an active guard. Stop each replica
    that the message names, run this with --restart on each, then start them all. Without --restart, it only shows the
    guard's state.
    """
    guards = [key.files for key in load_keys(home, chain)]
    files = next((files for files in guards if not guard_recovery.may_have_been_active(files)), guards[0])
    report = inspect_guard(files)
    if not restart:
        for line in (describe_guard(report.state), *report.problems):
            typer.echo(f"{files.key_id}: {printable(line)}")
        return
    _print_guard(files, report)
    typer.echo(
        "Continue only if no replica has an active guard; check with `cmkms guard show` on each replica.", err=True
    )
    confirm_by_chain_id(files.key_id, confirm, "discard this replica's guard", yes=yes)
    moved_to = guard_recovery.restart_activation(files, Disk())
    typer.echo(f"{files.key_id}: moved the guard to {moved_to.name}; the next start will create a new one")
    if not files.is_standalone:
        typer.echo(
            "Do the same on every other replica that is waiting for this activation, then start them all.", err=True
        )


# ------------------------------------------------------------------------------ raising a guard and exporting its state


@state.command(name="import")
def import_state(
    chain: Chain,
    file: Annotated[Path, argument("FILE", "State file from any supported signer.")],
    home: HomeDir = None,
) -> None:
    """Raise the guard to the height in a state file.

    Stop the replica first. This never lowers the guard.
    """
    files = signer_of(file, load_keys(home, chain)).files
    result = guard_recovery.import_state(files, Disk(), file)
    _warn_of_limits(files)
    if result.moved:
        blocked = _BLOCKED_SUFFIX if result.sealed else ""
        typer.echo(f"{chain}: raised the guard from {result.before} to {result.after}{blocked}")
    else:
        typer.echo(f"{chain}: the guard is already at {result.before}; nothing to raise")


def _warn_of_limits(files: GuardFiles) -> None:
    if warning := guard_recovery.explain_limits(files):
        typer.echo(str(warning), err=True)


@state.command()
def export(
    chain: OnlyChain = None,
    home: HomeDir = None,
    to: Annotated[
        str | None,
        flag(
            "--to SIGNER",
            "Output format: tmkms, horcrux, cosmos-kms or cometbft (default). Any other value is used as --out.",
        ),
    ] = None,
    out: Annotated[Path | None, flag("--out FILE", "Write to a new file instead of standard output.")] = None,
) -> None:
    """Export the last sign state and stop signing, to move to another signer.

    First check that the other signer can use the key; with key shares, run `cmkms shares combine`. Then stop each node.
    If the replicas are running, the exported state reflects a majority of the guards, so one file covers the whole
    cluster. After an export, the replicas sign nothing for this chain, but keep signing for any others. Only if the
    other signer is permanently stopped or was never started, run `cmkms cluster activate` to reclaim the key.

    If the guards are waiting for proof, as after a reboot, the key may have signed more than they have recorded. The
    exported state then also blocks the heights in question, and this command says what to wait for.
    """
    signer = ExportFormat.COMETBFT
    if to in tuple(ExportFormat):
        signer = ExportFormat(to)
    elif to is not None:
        _reject_misspelled_signer(to)
        out = Path(to)  # In the first release, --to named the output file.
    keys = _in_use_or_active(load_keys(home, chain, all_keys=True))
    in_use = keys[0]
    for key in keys:
        guard_recovery.refuse_export(key.files)
    if out is not None:
        _require_creatable(out)
    chain_id = in_use.config.chain_id

    running = False
    try:
        stopped = _stop_signing_here(keys)
    except HomeLockedError:
        stopped = _stop_signing_everywhere(home, chain_id)
        running = True
    exported = covering_state(keys, stopped)
    content = render_for(signer, exported.state)
    if out is None:
        typer.echo(content.decode(), nl=False)
    else:
        _write_exported(out, content, chain_id)
    _print_export_advice(keys, exported, signer, running=running)


def _reject_misspelled_signer(to: str) -> None:
    """Raise OperatorError if a `--to` value looks more like a signer's name than a file name."""
    if "." not in to and (suggestions := get_close_matches(to.lower(), tuple(ExportFormat), 1, _TYPO_SIMILARITY)):
        raise OperatorError(
            f"--to {to}: did you mean {suggestions[0]}? To write to a file with this name, use --out {to}"
        )


def _print_export_advice(
    keys: Sequence[LoadedKey], exported: CoveringState, signer: ExportFormat, *, running: bool
) -> None:
    """Print any caveats about the exported state, and the next step. The key in use comes first in `keys`."""
    in_use = keys[0]
    chain_id = in_use.config.chain_id
    if not running and not in_use.files.is_standalone:
        typer.echo(
            f"This is the state of only ONE of {len(member_ids(in_use.files))} guards, and the others can still "
            "sign. To stop them and export the state of a majority, start the replicas without the node and run this "
            "command again.",
            err=True,
        )
    for warning in exported.warnings:
        typer.echo(printable(warning), err=True)
    last = exported.state
    if last.sign_bytes is None and last.hrs != NEVER and not exported.is_raised:
        typer.echo(
            f"The file contains no signature for the {last.hrs.words}, so a chain on which this is the only "
            "validator may halt there. Let the node sign another block, stop it, and export again.",
            err=True,
        )
    if any(key.config.is_rotated for key in keys):
        typer.echo(
            printable("The key has been rotated. Give the new signer the key that `cmkms key show` lists as signing."),
            err=True,
        )
    where = STATE_DESTINATIONS[signer].format(chain=quote(chain_id))
    config = load_config(Flags(home=str(in_use.files.home.path)), os.environ)
    if len(config.chain_ids) > 1:
        remove = f"cmkms chain remove {quote(chain_id)}"
        retire = f"run `{remove}` on every replica, and leave them running for the other chains"
    else:
        retire = "stop every replica and delete its key"
    typer.echo(printable(f"Copy the file {where}. Before you start that signer, {retire}."), err=True)


def _require_creatable(out: Path) -> None:
    """Raise the error that creating `out` would, so that a bad path is reported before signing stops."""
    if os.path.lexists(out):
        raise AlreadyThereError(out)
    # Use another name, so that an interruption cannot leave something that passes for the exported state.
    probe = out.with_name(f".{out.name}.{secrets.token_hex(4)}")
    try:
        create_durably(probe, b"\n")
        remove_durably(probe)
    except DiskError as error:
        raise DiskError(f"{str(error).replace(probe.name, out.name)}. Nothing was exported") from error.__cause__


def _write_exported(out: Path, content: bytes, chain_id: str) -> None:
    try:
        create_durably(out, content)
    except (AlreadyThereError, DiskError):
        stopped = (
            "Signing has stopped, but the file was not written. Run this command again with another --out, or "
            f"reclaim the key with `cmkms cluster activate {quote(chain_id)}`."
        )
        typer.echo(printable(stopped), err=True)
        raise
    typer.echo(f"Wrote {out}", err=True)


def _stop_signing_here(keys: Sequence[LoadedKey]) -> FinalState:
    """Mark a stopped replica's guards as exported, and return the highest of their states.

    Raises HomeLockedError if the replica is running.
    """
    states = [guard_recovery.export_state(loaded.files, loaded.key) for loaded in keys]
    doubts = [guard_recovery.mark_exported(key.files, Disk()) for key in keys]
    return FinalState(max(states, key=lambda state: state.hrs), merged(doubts))


def _stop_signing_everywhere(home: str | None, chain_id: str) -> FinalState:
    """Stop all replicas from signing with any of the chain's keys, and return their guards' highest state.

    Raises UnavailableError if a node is still connected or if no majority responds.
    """
    replica = client_for_open_chain(home, chain_id)
    request = ExportKey()
    status_before = ask_status(home)
    had_stopped = any(key.is_exported for key in replica.served_keys())

    def export() -> ExportReply:
        """Request the export, succeeding once no node is connected and too few guards remain to form a quorum."""
        nonlocal request
        reply = replica.call(request)
        if reply.serving:
            raise NotYetError(f"a node is connected to {reply.serving} and may request more signatures; stop the node")
        if reply.is_returning:
            raise NotYetError(
                "some replicas may not know yet that the key was reclaimed; start them, or let the node connect once"
            )
        request = ExportKey(is_retry=True)
        progress = replica.call(GetProgress())
        still_signing = len(progress.members) - reply.stopped
        if still_signing >= progress.quorum_size:
            raise NotYetError(f"only {reply.stopped} of {len(progress.members)} replicas have stopped signing")
        if reply.can_sign:
            raise NotYetError("too few replicas have stopped signing with the new key")
        return reply

    exported = Deadline(_EXPORT_SECONDS).wait_for(export)
    last = _state_of_majority(ask_status(home), chain_id, exported)
    doubt = exported.doubt or doubt_in_status(status_before, chain_id, has_stopped=had_stopped)
    return FinalState(last, doubt, exported.sentries, exported.latest_block)


def _state_of_majority(status: NodeStatus, chain_id: str, exported: ExportReply) -> SignState:
    """Return the highest watermark among a majority of the guards, with its signature if the replica has that."""
    (chain,) = status.only(chain_id).chains
    guards = [guard for member in status.replicas if member.connected for guard in member.guards]
    active = [guard for guard in guards if guard.chain_id == chain_id and guard.state == "armed"]
    watermarks = [
        HRS(guard.height, guard.round, Step(guard.step))
        for guard in active
        if guard.generation == chain.guard.generation
    ]
    members = chain.guard.members
    if len(watermarks) <= len(members) // 2:
        raise UnavailableError(
            f"only {len(watermarks)} of {len(members)} guards responded, and the others may have accepted a later vote"
        )
    hrs = max(exported.highest_vote or NEVER, *watermarks)
    last = chain.last_signed
    if last is None or (last.height, last.round, last.step) != (hrs.height, hrs.round, hrs.step):
        return SignState(hrs)
    return SignState(hrs, bytes.fromhex(last.signbytes), b64decode(last.signature))
