"""`cmkms relay`: run or configure the relay on the validator host."""

import os
from typing import Annotated, Final

import typer

from cmkms.cli.options import flag, takes_relay_settings
from cmkms.config.files import is_missing
from cmkms.config.model import HostPort, Scheme
from cmkms.config.value_sources import RelayFlags
from cmkms.config.writing import write_config
from cmkms.nodes.relay.config import find_identity_file, load_relay_config
from cmkms.nodes.relay.process import relay_identity, run_relay
from cmkms.privval.noise import peer_id

_DISPLACEMENT_WARNING: Final = (
    "Warning: if another signer still serves the node, choose a --node address and a --listen port that the node does "
    "not use yet. A node takes the first signer that connects, so after a restart it could get the relay and miss "
    "blocks."
)


@takes_relay_settings()
def relay(
    flags: RelayFlags,
    save: Annotated[bool, flag("--save", "Save these settings to config.toml in --home and exit.")] = False,
    show_id: Annotated[
        bool, flag("--show-id", "Print the relay's ID and exit. Generates the identity key if there is none.")
    ] = False,
) -> None:
    """Run the relay between a node and the replicas.

    The relay keeps a connection to every replica, so that the validator misses no blocks when a replica's host fails.
    It runs on the validator host and does not hold the consensus key.

    Every option can also be set as an environment variable (such as CMKMS_LISTEN) or, except for --home, in config.toml
    (such as listen). Flags override variables, which override the file.
    """
    if show_id:
        typer.echo(relay_identity(find_identity_file(flags, os.environ)).node_id)
        return
    config = load_relay_config(flags, os.environ)
    if not save:
        raise typer.Exit(run_relay(config, lambda: load_relay_config(flags, os.environ)))
    identity = relay_identity(config.identity_file)
    if len(config.replicas) == 1:
        typer.echo("If `cmkms cluster invite` printed this command, return to it, and ignore the advice below.")
    if flags.node or flags.listen or is_missing(config.home.config_file):
        typer.echo(_DISPLACEMENT_WARNING, err=True)
    write_config(config.home.config_file, config.text)
    typer.echo(f"Wrote {config.home.config_file}. Set this in every replica's config.toml:")
    typer.echo("(If the validator has another node, keep its address too, and list both.)")
    if config.listen.is_every_interface:
        typer.echo("(Replace ADDRESS with the address at which the replicas reach this host.)")
    where = f"ADDRESS:{config.listen.port}" if config.listen.is_every_interface else config.listen
    typer.echo(f'validator_addr = "tcp://{identity.node_id}@{where}"')
    if config.node.scheme is Scheme.NOISE:
        laddr = f"noise://{peer_id(identity.public_key)}@{HostPort(config.node.host, config.node.port)}"
        typer.echo(f'Set this in the node\'s config.toml:\npriv_validator_laddr = "{laddr}"')
