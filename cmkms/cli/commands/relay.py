"""`cmkms relay`: connects a node to all replicas, on the node's machine."""

from __future__ import annotations

import os
from typing import Annotated

import typer

from cmkms.cli.options import flag, takes_relay_settings
from cmkms.config.model import HostPort, Scheme
from cmkms.config.value_sources import RelayFlags
from cmkms.config.writing import write_config
from cmkms.nodes.relay.config import load_relay_config
from cmkms.nodes.relay.process import relay_identity, run_relay
from cmkms.privval.noise import peer_id


@takes_relay_settings()
def relay(
    flags: RelayFlags,
    save: Annotated[bool, flag("--save", "Write these settings to config.toml in --home, and exit.")] = False,
) -> None:
    """Connect a node to all replicas, so that no block is missed if a replica's machine fails.

    Run it on the node's machine. It has no key. Every flag is also an environment variable (CMKMS_LISTEN), and all
    but --home are settings of config.toml (listen). Flags win over variables, variables over the file.
    """
    config = load_relay_config(flags, os.environ)
    if not save:
        raise typer.Exit(run_relay(config))
    identity = relay_identity(config)
    write_config(config.home.config_file, config.text)
    typer.echo(f"{config.home.config_file} is written. Set this in the config.toml of every replica:")
    if config.listen.is_every_interface:
        typer.echo("ADDRESS is the address at which the replicas reach this machine:")
    where = f"ADDRESS:{config.listen.port}" if config.listen.is_every_interface else config.listen
    typer.echo(f'validator_addr = "tcp://{identity.node_id}@{where}"')
    if config.node.scheme is Scheme.NOISE:
        laddr = f"noise://{peer_id(identity.public_key)}@{HostPort(config.node.host, config.node.port)}"
        typer.echo(f'Set this in the config.toml of the node:\npriv_validator_laddr = "{laddr}"')
