"""`cmkms key rotate` gives a running validator a new consensus key, and `cmkms key delete-retired` ends the old one."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, Timeout, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, ask_status, wait_for
from cmkms.cli.terminal import confirm, print_json, printable
from cmkms.common.hardening import harden_process
from cmkms.config.load import load_config
from cmkms.config.rotation import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import chain_of
from cmkms.keys.file import sdk_pub_key
from cmkms.keys.types import address_of
from cmkms.replica.control.client import NotRunningError
from cmkms.replica.key_deletion import KeyInUseError, delete_key
from cmkms.replica.rotated_keys import danger_of

_BEFORE: Final = """\
Before you send the transaction:
- Copy the new key to a safe place, as you did with the old one. The chain allows one change in each unbonding period,
  and no way back: a validator that loses its new key signs nothing for weeks.
- Keep the old key on all machines. It signs until the chain uses the new one, two blocks after the transaction.
"""


def rotate(
    chain: OnlyChain = None,
    home: HomeDir = None,
    shares: Annotated[bool, flag("--shares", "Make the new key in shares, so that no machine has it.")] = False,
    output: Output = OutputFormat.TEXT,
    timeout: Timeout = 60,
) -> None:
    """Make a new consensus key for a running validator, and print the transaction that registers it on the chain.

    Run it on one replica, while all are running. The others get the key from there. The old key signs until the chain
    uses the new one, so no block is missed. If the command is interrupted, run it again.
    """
    ask = partial(ReplicaClient(home, chain).ask, "rotate key", shares=shares)
    new = wait_for(timeout, ask, lambda new: str(new["waiting"]), "Run this command again")
    name, pub_key = str(new["chain"]), bytes.fromhex(str(new["pub_key"]))
    address, registered = address_of(pub_key), sdk_pub_key(pub_key)
    if output is OutputFormat.JSON:
        print_json({"name": name, "address": address, "pub_key": registered})
        return
    typer.echo(printable(f"The new key of {chain_of(name)} is ready on all replicas: validator {address}\n"))
    typer.echo(_BEFORE)
    typer.echo(f"simd tx staking rotate-cons-pub-key '{json.dumps(registered)}' --from OPERATOR")


def delete_retired(home: HomeDir = None, yes: Yes = False) -> None:
    """Delete the keys that a rotation has retired from this machine. Run it on every machine.

    A key that another chain still signs with is kept. The guards of deleted keys stay, so no copy can sign here.
    """
    harden_process()
    config = load_config(Flags(home=home), os.environ)
    retired = {name: key for name, key in read_rotated_keys(config.home).items() if key.pub_key and not key.is_deleted}
    if not retired:
        raise OperatorError("no key of this machine is retired. `cmkms status` shows how far a rotation is")
    kept: list[str] = []
    for name, key in retired.items():
        pub_key = bytes.fromhex(key.pub_key)
        ask = partial(_confirm_deletion, name, key, yes=yes)
        try:
            files = delete_key(config, pub_key, served=_chains_served_with(home, address_of(pub_key)), confirm=ask)
        except KeyInUseError as error:
            kept.append(str(error))
            continue
        write_rotated_key(config.home, name, replace(key, is_deleted=True))
        for file in files:
            typer.echo(f"{file}: deleted")
        if not files:
            typer.echo("No file here has this key. If it is in a key store, delete it there.")
    if kept:
        raise OperatorError("\n".join(dict.fromkeys(kept)))


def _chains_served_with(home: str | None, address: str) -> list[str]:
    """Return the chains for which the running replica, if any, signs with this key."""
    try:
        return [chain.chain_id for chain in ask_status(home).chains if chain.address == address]
    except NotRunningError:
        return []


def _confirm_deletion(name: str, key: RotatedKey, files: Sequence[Path], *, yes: bool) -> None:
    address = address_of(bytes.fromhex(key.pub_key))
    typer.echo(printable(f"{name}: validator {address}, signed last at height {key.last_height}"))
    typer.echo(
        f"No chain on this machine signs with it. Unless it is used elsewhere, also delete its backups and any old "
        f"signer's copy: {danger_of(key)}."
    )
    confirm(f"Delete {', '.join(map(str, files)) or 'it from the list'}?", yes=yes)
