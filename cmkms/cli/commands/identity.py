"""`cmkms identity`: print this replica's fingerprint, or forget a peer or relay that was trusted on first use."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from cmkms.cli.home_setup import relay_commands_of
from cmkms.cli.options import HomeDir, Output, OutputFormat, argument, flag, parse_given
from cmkms.cli.replica_client import home_at
from cmkms.cli.terminal import print_json
from cmkms.config.load import find_own_entry, load_unfinished
from cmkms.config.syntax import parse_replica_id, parse_validator_addr
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.keys.identity import load_identity
from cmkms.nodes.known_relays import known_relay_file

app = typer.Typer()


@app.command()
def show(
    home: HomeDir = None,
    replica_id: Annotated[str | None, flag("--id NAME", "ID of this replica.")] = None,
    raft_addr: Annotated[
        str | None, flag("--raft-addr HOST:PORT", "Address at which peers reach this replica.")
    ] = None,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Print this replica's peer list entry, `ID=HOST:PORT#FINGERPRINT`.

    The fingerprint is the replica's public identity key. The ID and address come from config.toml, which does not have
    to be complete.
    """
    replica_home, own_id, addr = find_own_entry(Flags(home=home, id=replica_id, raft_addr=raft_addr), os.environ)
    identity = load_identity(replica_home.identity_file)
    pin = identity.public_key.hex()
    line = f"{own_id or 'ID'}={addr or 'HOST:PORT'}#{pin}"
    if output is OutputFormat.JSON:
        address = str(addr) if addr else None
        print_json({"id": own_id, "address": address, "pin": pin, "line": line, "node_id": identity.node_id})
    else:
        typer.echo(line)
    if own_id is None:
        typer.echo("This replica has no ID yet. Replace ID in the line above, or pass --id.", err=True)
    if addr is None:
        message = "Replace HOST:PORT with the address at which peers reach this replica, or pass --raft-addr."
        typer.echo(message, err=True)
    elif addr.is_loopback:
        typer.echo(f"{addr} is reachable only from this host. Peers on other hosts need a network address.", err=True)
    if output is OutputFormat.TEXT:
        with suppress(ConfigError):
            for command in relay_commands_of(load_unfinished(Flags(home=home, id=replica_id), os.environ), pin):
                typer.echo(
                    "To set up the relay on the validator host (see docs/INSTALL.md#installing-by-hand):", err=True
                )
                typer.echo(command, err=True)


@app.command()
def forget(
    known: Annotated[
        str, argument("ID|ADDR", "ID of the replica whose home was recreated, or a relay's tcp://HOST:PORT.")
    ],
    home: HomeDir = None,
) -> None:
    """Forget a peer's fingerprint or a relay's ID, after it was replaced.

    If an entry in `peer` has no fingerprint, or one in `validator_addr` has no ID, cmkms trusts the first one it sees.
    This command clears it. The replica then accepts the next peer that presents the same ID and the consensus key, or
    whatever responds next at the relay's address. Run it on every replica that knew the old one; no restart is needed.
    """
    if "://" in known:
        address = parse_given("ADDR", known, parse_validator_addr)
        _remove(known_relay_file(home_at(home), address), f"relay ID for {address}")
        typer.echo(f"Forgot the relay's ID. The next relay or node at {address.endpoint} is accepted.")
    else:
        _remove(home_at(home).known_peer_file(parse_given("ID", known, parse_replica_id)), f"fingerprint for {known}")
        typer.echo(f"Forgot {known}'s fingerprint. The next replica with this ID and the consensus key is accepted.")


def _remove(path: Path, description: str) -> None:
    try:
        path.unlink()
    except FileNotFoundError:
        raise OperatorError(f"this replica has no saved {description} ({path} does not exist)") from None
