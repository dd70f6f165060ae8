"""Let a stopped replica's guards sign more than ten million heights above their watermarks.

This never confirms that a height is unsigned, because a confirmation exists only in a running replica's memory. A guard
whose record is unproven or exported has no room for a raised limit, so the command must not report one for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote
from typing import Final

import typer

from cmkms.cli.terminal import confirm_by_chain_id, printable
from cmkms.core.errors import OperatorError
from cmkms.core.guard.decide import MAX_HEIGHT_JUMP, highest_allowed
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.keys.guard_files import GuardFiles
from cmkms.replica.home import guard_recovery
from cmkms.replica.home.guard_opening import inspect_guard

_MARGIN: Final = MAX_HEIGHT_JUMP // 2
"""How far below the given height a raised watermark stays. This leaves equal room for a mistake and for new blocks."""
_NOT_CONFIRMED: Final = (
    "No height was confirmed as unsigned. If the status asks for that, run this again while the replica is running."
)


def raise_limit(guards: Sequence[GuardFiles], height: int, confirm: str | None, *, yes: bool) -> None:
    """Bring `height` within the limit of a chain's guards. The guard of the key in use comes first.

    Raises OperatorError if that would not help to get `height` signed.
    """
    in_use, *others = guards
    record = guard_recovery.stopped_record(in_use, "cmkms chain allow-height")
    if record is not None and not record.custody.is_ours:
        cause = "the key was exported to another signer" if record.is_exported else "another signer has taken the key"
        raise OperatorError(
            f"cannot allow height {height}: {cause}. Once that signer is permanently stopped, start the replicas and "
            f"run `cmkms cluster activate {quote(in_use.chain_id)}`"
        )

    with_headroom = height + MAX_HEIGHT_JUMP  # The chain advances while the operator restarts the replicas.
    if record is not None and record.is_unproven:
        limit = _raise_watermark(in_use, record, height, confirm, yes=yes)
    else:
        limit = guard_recovery.allow_height(in_use, Disk(), with_headroom)
    for other in others:
        if not inspect_guard(other).problems:
            guard_recovery.allow_height(other, Disk(), with_headroom)
    outcome = f"the height limit is now {limit}" if limit else "the first height has no limit"
    typer.echo(printable(f"{in_use.chain_id}: {outcome}"))
    typer.echo(_NOT_CONFIRMED, err=True)


def _raise_watermark(
    files: GuardFiles, record: GuardRecord, height: int, confirm: str | None, *, yes: bool
) -> int | None:
    """Raise an unproven guard's limit in the only possible way, together with its watermark, and return the limit."""
    limit = highest_allowed(record)
    if limit is None or height <= limit:
        raise OperatorError(
            f"cannot allow height {height}: the guard needs proof that this height is unsigned, and only a running "
            "replica accepts a confirmation. Start the replicas and run this command again"
        )
    blocked_height = height - _MARGIN
    typer.echo(
        "This guard is waiting for proof, so its height limit can rise only together with its watermark, which cannot "
        f"be undone. Continue only if the chain really is at height {height}.",
        err=True,
    )
    confirm_by_chain_id(files.key_id, confirm, f"block every height up to {blocked_height}", yes=yes)
    return guard_recovery.block_heights(files, Disk(), blocked_height)
