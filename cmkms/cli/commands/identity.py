"""`cmkms identity`: shows the fingerprint of this replica, or forgets that of another. Never shows a private key."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Annotated

import typer

from cmkms.cli.home_set import relay_commands_of
from cmkms.cli.options import HomeDir, Output, OutputFormat, argument, flag, parse_given
from cmkms.cli.replica_client import home_at
from cmkms.cli.terminal import print_json
from cmkms.config.load import find_own_entry, load_unfinished
from cmkms.config.syntax import parse_replica_id
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.keys.identity import load_identity

app = typer.Typer()


@app.command()
def show(
    home: HomeDir = None,
    replica_id: Annotated[str | None, flag("--id NAME", "Name of this replica.")] = None,
    raft_addr: Annotated[str | None, flag("--raft-addr HOST:PORT", "Where the others reach this one.")] = None,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Print the line of this replica for the others, `id=host:port#FINGERPRINT`.

    The fingerprint is the public identity key. Name and address are those of config.toml, which need not be finished.
    """
    place, own_id, addr = find_own_entry(Flags(home=home, id=replica_id, raft_addr=raft_addr), os.environ)
    identity = load_identity(place.identity_file)
    pin = identity.public_key.hex()
    line = f"{own_id or 'ID'}={addr or 'HOST:PORT'}#{pin}"
    if output is OutputFormat.JSON:
        address = str(addr) if addr else None
        print_json({"id": own_id, "address": address, "pin": pin, "line": line, "node_id": identity.node_id})
    else:
        typer.echo(line)
    if own_id is None:
        typer.echo("ID: this replica has no name yet. Replace ID by its name, or give --id.", err=True)
    if addr is None:
        message = "HOST:PORT: replace it by the address at which the others reach this replica, or give --raft-addr."
        typer.echo(message, err=True)
    elif addr.is_loopback:
        typer.echo(f"Only this machine can connect to {addr}. The others need an address of its network.", err=True)
    if output is OutputFormat.TEXT:
        with suppress(ConfigError):
            for command in relay_commands_of(load_unfinished(Flags(home=home, id=replica_id), os.environ), pin):
                typer.echo(f"For the relay on the node's machine (docs/OPERATING.md):\n{command}", err=True)


@app.command()
def forget(member: Annotated[str, argument("ID", "The replica that has a new home.")], home: HomeDir = None) -> None:
    """Accept a new identity of another replica, because it has a new home.

    If `peer` has no fingerprint for a replica, cmkms remembers the first one that it sees. This forgets it, so the next
    machine with the consensus key and this id is accepted. Run it on each of the others. They need no restart.
    """
    path = home_at(home).known_peer_file(parse_given("ID", member, parse_replica_id))
    try:
        path.unlink()
    except FileNotFoundError:
        raise OperatorError(f"{path}: no such file. This replica has no fingerprint of {member}") from None
    typer.echo(f"{member} is forgotten. The next replica with this id and the consensus key is accepted.")
