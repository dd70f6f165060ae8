"""`cmkms guard` and `cmkms state`: show, replace and raise guards, and export the last signed height.

A guard forgets nothing unless the operator types the chain id.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from pathlib import Path
from shlex import quote
from typing import Annotated, Any, Final

import typer

from cmkms.cli.chain_keys import load_chains, load_keys, signer_of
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
from cmkms.cli.replica_client import ReplicaClient, ask_status, open_skipped
from cmkms.cli.terminal import EXIT_FAILED, confirm_by_chain_id, print_json, printable
from cmkms.cli.waiting import NotYetError, wait_for
from cmkms.config.home import HomeLockedError
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.files import create_durably
from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord, stored_allowed_height
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import load_identity
from cmkms.keys.state_file import SignState
from cmkms.monitoring.status import describe_guard
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.client import NodeRpc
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

_BLOCKED: Final = ", blocked: nothing is signed at or below it"
_LEAVING_SECONDS: Final = 10.0
"""The other replicas stop within a fifth of a second."""
_TYPO_SIMILARITY: Final = 0.8
"""A word this similar to the name of a signer is a typing error, not a file name."""

guard = typer.Typer()
state = typer.Typer()


# --------------------------------------------------------------------------------------------------------- show a guard


def _fields(report: GuardReport) -> dict[str, Any]:
    record, disabled = report.record, report.disabled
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
        "paused": False if record else None,
        "generation": record.roster_id.number if record else None,
        "nonce": record.nonce.hex() if record else None,
        "sequence": record.sequence if record else None,
        "accepted_at": record.accepted_at if record else None,
        "max_height": None,
        "allowed_height": (stored_allowed_height(record) or None) if record else None,
        "fuse": {"reason": disabled.reason, "since": rfc3339(disabled.since)} if disabled else None,
        "damage": list(report.damage),
        "problems": list(map(str, report.problems)),
    }


def _watermark(record: GuardRecord) -> str:
    # Every new guard is blocked at 0/0/0, where nothing can be signed anyway.
    is_blocked = record.sign_bytes is None and record.hrs.height > 0
    return f"{record.hrs} (height/round/step){_BLOCKED if is_blocked else ''}"


def _text_fields(report: GuardReport) -> Iterator[tuple[str, object]]:
    record, disabled = report.record, report.disabled
    yield "chain", report.key_id
    yield "file", report.path
    yield "state", describe_guard(report.state)
    if record is not None:
        yield "approved", _watermark(record)
        # 0: the time was not known when the guard was made.
        yield "at", rfc3339(record.accepted_at) if record.accepted_at else ""
        yield "members", f"{', '.join(report.members)}; member list {record.roster_id.number}"
        yield "may go to", record.allowed_height or ""
        yield "key", "exported to another signer" if record.is_exported else ""
    yield "disabled", f"since {rfc3339(disabled.since)}: {disabled.reason}" if disabled else ""
    yield from (("damage", damage) for damage in report.damage)
    yield from (("problem", problem) for problem in report.problems)


@guard.command(name="show")
def show_guard(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the guards. The replica may be running."""
    all_files = [loaded.files for loaded in load_chains(home, chain)]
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
    reports = [inspect_guard(loaded.files) for loaded in load_chains(home, chain)]
    for report in reports:
        good = [f"good, at {report.record.hrs}"] if report.record and not report.problems else []
        for line in (*good, *report.problems, *(f"damage: {damage}" for damage in report.damage)):
            typer.echo(f"{report.key_id}: {printable(line)}")
    if any(report.problems for report in reports):
        raise typer.Exit(EXIT_FAILED)


@state.command(name="show")
def show_state(chain: MaybeChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the last signed height of each chain. The replica may be running."""
    all_files = [loaded.files for loaded in load_chains(home, chain)]
    reports = [inspect_guard(files) for files in all_files]
    if output is OutputFormat.JSON:
        shown = ("chain_id", "height", "round", "step", "sealed", "problems")
        print_json([{name: _fields(report)[name] for name in shown} for report in reports])
    else:
        for report in reports:
            record = None if report.successors else report.record
            text = "; ".join(map(str, report.problems)) if record is None else _watermark(record)
            typer.echo(f"{report.key_id}: {printable(text)}")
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
    keys = load_keys(home, chain)
    in_use = keys[0].files
    if lower and not in_use.alone:
        raise OperatorError(
            f"with several replicas, all guards are lowered together: run `cmkms cluster lower {quote(chain)} "
            f"--to HEIGHT` while all run"
        )
    broken = [key for key in keys if _is_broken(key.files)]
    has_height = from_state is not None or above is not None or lower
    if not has_height and not (in_use.alone and guard_recovery.may_have_answered(in_use)):
        chosen = broken or [key for key in keys if key is keys[0] or guard_recovery.may_have_answered(key.files)]
        _give_up([key.files for key in chosen], confirm, yes=yes)
        return
    if (from_state is None) == (above is None):
        raise OperatorError("how far has the key signed? Add --from-state FILE or --above HEIGHT")
    if above is not None and not lower and (newest := _newest_block(keys[0])) > above:
        raise OperatorError(
            f"--above {above}: the chain is at height {newest}, and the key may have signed up to there. Give a height "
            f"above that"
        )
    plans = _plan_replacements(keys, broken, from_state or above or 0, lowers=lower)
    for _, plan in plans:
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
    confirm_by_chain_id(in_use.key_id, confirm, what, yes=yes)
    sign = signs(load_identity(in_use.home.identity_file).seed)
    for files, plan in plans:
        record = guard_recovery.replace_guard(files, Disk(), plan, sign)
        typer.echo(f"{files.key_id}: has a new guard, blocked up to {record.hrs}. The old guard's file is kept")


def _is_broken(files: GuardFiles) -> bool:
    report = inspect_guard(files)
    return bool(report.problems) and (report.disabled is not None or guard_recovery.may_have_answered(files))


def _plan_replacements(
    keys: Sequence[LoadedKey], broken: Sequence[LoadedKey], source: Path | int, *, lowers: bool
) -> list[tuple[GuardFiles, guard_recovery.Replacement]]:
    """Plan a new guard for each broken one, and in a reset for each one above it. Otherwise for the key in use."""
    signer = signer_of(source, keys) if isinstance(source, Path) else keys[0]
    height = source if isinstance(source, int) else guard_recovery.read_state(signer.files, source).hrs.height
    records = ((key, inspect_guard(key.files).record) for key in keys if lowers)
    too_high = [key for key, record in records if record is not None and record.hrs.height > height]
    chosen = [key for key in keys if key in broken or key in too_high] or [signer]
    return [
        (key.files, guard_recovery.plan_replacement(key.files, source if key is signer else height, lowers=lowers))
        for key in chosen
    ]


def _newest_block(loaded: LoadedKey) -> int:
    readers = (ValidatorReader(NodeRpc(url), loaded.config.id, loaded.key.address) for url in loaded.config.rpc)
    return max((reader.read().report.height for reader in readers), default=0)


def _give_up(guards: Sequence[GuardFiles], confirm: str | None, *, yes: bool) -> None:
    answered = any(map(guard_recovery.may_have_answered, guards))
    for files in guards:
        report = inspect_guard(files)
        _print_guard(files, report)
        if guard_recovery.may_have_answered(files) and not others_that_sign(files):
            typer.echo(
                "This home knows no other guard that signs, so a new guard could join none. If this replica signed "
                "alone, write only its own line into `peer`, and run this with --above HEIGHT.",
                err=True,
            )
        elif not report.problems:
            typer.echo(
                "The guard looks healthy. Give it up only if you are sure that it is not. Until it is replaced, the "
                "others sign without it, and may stop if one more fails.",
                err=True,
            )
    confirm_by_chain_id(guards[0].key_id, confirm, "give up this replica's guard", yes=yes)
    for files in guards:
        for path in guard_recovery.give_up_guard(files, Disk()):
            typer.echo(f"kept: {path}")
    chain = guards[0].chain_id
    then = f"; then, where one signs: cmkms cluster change {quote(chain)}" if answered else ": a new guard is activated"
    typer.echo(f"{chain}: given up. Start this replica{then}")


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
    guards = [key.files for key in load_keys(home, chain)]
    files = next((files for files in guards if not guard_recovery.may_have_answered(files)), guards[0])
    report = inspect_guard(files)
    if not restart:
        for line in (describe_guard(report.state), *report.problems):
            typer.echo(f"{files.key_id}: {printable(line)}")
        return
    _print_guard(files, report)
    typer.echo("Continue only if no replica's guard is ready. `cmkms guard show` shows it on each replica.", err=True)
    confirm_by_chain_id(files.key_id, confirm, "set this replica's guard aside", yes=yes)
    aside = guard_recovery.restart_activation(files, Disk())
    typer.echo(f"{files.key_id}: the guard was set aside as {aside.name}; the next start makes a new one")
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
    files, *others = (key.files for key in load_keys(home, chain))
    reachable = height + MAX_HEIGHT_JUMP  # The chain continues while the operator restarts the replicas.
    try:
        ceiling = guard_recovery.allow_height(files, Disk(), reachable)
    except HomeLockedError:
        open_skipped(ReplicaClient(home, chain), files.key_id, height, confirm, yes=yes)
        return
    for other in others:
        if not inspect_guard(other).problems:
            guard_recovery.allow_height(other, Disk(), reachable)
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
    files = signer_of(file, load_keys(home, chain)).files
    done = guard_recovery.import_state(files, Disk(), file)
    _warn_of_limits(files)
    if done.moved:
        blocked = _BLOCKED if done.sealed else ""
        typer.echo(f"{chain}: the guard was raised from {done.before} to {done.after}{blocked}")
    else:
        typer.echo(f"{chain}: the guard is at {done.before} already: nothing to raise")


def _warn_of_limits(files: GuardFiles) -> None:
    if warning := guard_recovery.explain_limits(files):
        typer.echo(str(warning), err=True)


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
    in_use, *others = load_keys(home, chain, all_keys=True)
    keys = [in_use, *(key for key in others if guard_recovery.may_have_answered(key.files))]
    for key in keys:
        guard_recovery.refuse_export(key.files)
    running = False
    try:
        last = _stop_signing_here(keys)
    except HomeLockedError:
        last, running = _stop_signing_everywhere(home, in_use.config.chain_id), True
    content = render_for(signer, last)
    if out is None:
        typer.echo(content.decode(), nl=False)
    else:
        create_durably(out, content)
        typer.echo(f"Wrote {out}", err=True)
    if not running and not in_use.files.alone:
        typer.echo(
            f"This is the height of ONE guard of {len(member_ids(in_use.files))}. Start the replicas again, without "
            f"the node, and run this while they run. Then it is the height of a majority.",
            err=True,
        )
    if last.sign_bytes is None and last.hrs != NEVER:
        typer.echo(
            f"The file has no signature for the {last.hrs.words}, so a validator that is alone on its chain may halt "
            f"there. Let the node sign another block, stop it, and export again.",
            err=True,
        )
    if any(key.config.is_rotated for key in keys):
        typer.echo(
            printable("The key was rotated. Give that signer the one that `cmkms key show` lists as signing."), err=True
        )
    typer.echo(
        f"Copy it {WHERE_TO[signer]}. Before that signer starts, stop every replica and remove its key.", err=True
    )


def _stop_signing_here(keys: Sequence[LoadedKey]) -> SignState:
    """Stop the guards of a stopped replica, and return the highest of their states. Raises HomeLockedError."""
    states = [guard_recovery.export_state(key.files, key.key) for key in keys]
    for key in keys:
        guard_recovery.give_away(key.files, Disk())
    return max(states, key=lambda state: state.hrs)


def _stop_signing_everywhere(home: str | None, chain_id: str) -> SignState:
    """Stop signing with all keys of a chain on all replicas, and return the highest state of their guards.

    Raises UnavailableError if a node stays connected, or if no majority answers.
    """
    replica = ReplicaClient(home, chain_id)

    def export() -> ExportReply:
        """Succeed once no node is connected, and the remaining guards are too few to sign."""
        reply = replica.call(ExportKey())
        if reply.serving:
            raise NotYetError(f"a node is connected to {reply.serving}, and may request more signatures. Stop the node")
        if reply.is_returning:
            raise NotYetError(
                "some replicas may not know yet that the key was reclaimed. Start them, or let the node connect once"
            )
        progress = replica.call(GetProgress())
        if len(progress.members) - reply.stopped >= progress.quorum_size:
            raise NotYetError(f"only {reply.stopped} of {len(progress.members)} replicas stopped")
        if reply.can_sign:
            raise NotYetError("too few replicas have stopped signing with the new key")
        return reply

    exported = wait_for(_LEAVING_SECONDS, export)
    status = ask_status(home)
    (chain,) = status.only(chain_id).chains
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
    hrs, last = max(exported.highest_vote or NEVER, *watermarks), chain.last_signed
    if last is None or (last.height, last.round, last.step) != (hrs.height, hrs.round, hrs.step):
        return SignState(hrs)
    return SignState(hrs, bytes.fromhex(last.signbytes), b64decode(last.signature))
