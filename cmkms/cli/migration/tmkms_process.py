"""Find out whether tmkms is running on this machine.

tmkms holds no lock, and keeps signing from memory after its key file has gone. An idle state file proves nothing
either, because tmkms may only be waiting for its node. That leaves the process list, which also shows containers.
"""

import os
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from cmkms.cli.migration.old_signer import OldSigner
from cmkms.cli.migration.sources import find_chains
from cmkms.core.errors import OperatorError


def running_tmkms(signer: OldSigner, chain_id: str) -> list[int]:
    """Return the ID of every visible tmkms process that is not known to serve only other chains."""
    pids: list[int] = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has exited.
            program, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
            is_tmkms = Path(program).name.startswith("tmkms") and "start" in arguments
            if is_tmkms and _may_write(process, Path(signer.state)) and _may_serve(process, arguments, chain_id):
                pids.append(int(process.name))
    return pids


def _may_write(process: Path, state: Path) -> bool:
    """Return False if the process runs as a user other than the state file's owner. tmkms recreates it at each vote."""
    owner = process.stat().st_uid
    return owner == 0 or not state.exists() or owner == state.stat().st_uid


def _may_serve(process: Path, arguments: list[str], chain_id: str) -> bool:
    """Return False if the command line names a configuration that can be read, and that lacks the chain."""
    named = [value for option, value in pairwise(arguments) if option in {"-c", "--config"}]
    if not named:
        return True
    # The process may have its own root directory.
    config = process / ("root" if named[0].startswith("/") else "cwd") / named[0].lstrip("/")
    try:
        return any(chain.id == chain_id for chain in find_chains([config]))
    except OperatorError, OSError:
        return True
