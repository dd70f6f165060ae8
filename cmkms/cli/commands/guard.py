"""`cmkms guard` and `cmkms state`: inspect, replace and raise guards, and import or export the last sign state.

Any operation that makes a guard forget a vote requires the operator's confirmation.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Annotated, Any, Final

import typer

from cmkms.cli.chain_keys import load_chains, load_keys, signer_of
from cmkms.cli.commands.export import export
from cmkms.cli.discarded_watermarks import Discard, discarded_by, require_named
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
from cmkms.cli.terminal import EXIT_FAILED, confirm_by_chain_id, print_json, printable
from cmkms.core.errors import OperatorError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord, stored_allowed_height
from cmkms.core.membership.signed_statements import signs
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import load_identity
from cmkms.monitoring.status import describe_guard
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.replica.home import guard_recovery
from cmkms.replica.home.guard_opening import GuardReport, inspect_guard, member_ids, others_that_sign
from cmkms.replica.home.key_loading import LoadedKey

_BLOCKED_SUFFIX: Final = ", blocked: nothing at or below it can be signed"
_HOLDERS: Final = {
    Holder.OURS: "",
    Holder.EXPORTED: "exported to another signer",
    Holder.TAKEN: "taken by another signer, which was detected using it",
}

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
        "generation": record.roster_id.number if record else None,
        "nonce": record.file_id.hex() if record else None,
        "sequence": record.sequence if record else None,
        "accepted_at": record.accepted_at if record else None,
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
    for url in key.config.rpc:
        with suppress(RpcError):
            newest = ChainSnapshot(url).for_key(key.config.id).latest_block
            if newest > above:
                raise OperatorError(
                    f"--above {above}: the chain is at height {newest}, and the key may have signed up to that point; "
                    "specify a greater height"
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
    if warning := guard_recovery.explain_limits(files):
        typer.echo(str(warning), err=True)
    if result.moved:
        blocked = _BLOCKED_SUFFIX if result.sealed else ""
        typer.echo(f"{chain}: raised the guard from {result.before} to {result.after}{blocked}")
    else:
        typer.echo(f"{chain}: the guard is already at {result.before}; nothing to raise")


state.command()(export)
