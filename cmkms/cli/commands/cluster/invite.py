"""`cmkms cluster invite`: print the invitation for a new host, after making a standalone replica reachable."""

import asyncio
import os
from typing import Annotated

import typer
from msgspec.structs import replace

from cmkms.cli.deadline import Deadline
from cmkms.cli.joining.first_relay import move_behind_relays
from cmkms.cli.joining.offer import chain_name, keys_in_use, member_entries
from cmkms.cli.joining.summary import print_contents
from cmkms.cli.open_chains import require_open
from cmkms.cli.options import HomeDir, Timeout, flag, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.common.tcp import listen
from cmkms.config.files import is_missing
from cmkms.config.invitation import Invitation, InvitedKey, format_invitation
from cmkms.config.load import load_running_config
from cmkms.config.model import ChainConfig, HostPort, NodeConfig, Peer
from cmkms.config.settings import PEER, RAFT_ADDR
from cmkms.config.syntax import parse_host_port
from cmkms.config.value_sources import Flags, read_config_file, read_config_text
from cmkms.config.writing import with_top_level_values, write_setting
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control.requests import GetMachines


def invite(
    address: Annotated[
        str | None,
        flag("--address HOST[:PORT]", "For a standalone replica, the address at which the new hosts reach it."),
    ] = None,
    home: HomeDir = None,
    seconds: Timeout = 600,
) -> None:
    """Print the invitation with which new hosts join this cluster.

    The invitation names the members with their fingerprints, and the validators' public keys. It is no secret, and can
    be used for any number of hosts. A host gets nothing until you confirm its fingerprint in `cmkms cluster add`.

    If only this host can reach a standalone replica's node, the command first prints the command that installs a relay,
    and switches the replica over once the relay is running.
    """
    deadline = Deadline(seconds)
    require_open(home)
    cluster = ReplicaClient(home).call(GetMachines())
    if all(cluster.me not in members for members in cluster.members.values()):
        raise OperatorError("this replica is not a member of an active cluster; run the command on one that is")
    config = load_running_config(Flags(home=home), os.environ)
    own, *others = member_entries(config)

    if len(config.peers) == 1:
        own = _take_address(config, own, address)
        if not own.addr.is_loopback:
            move_behind_relays(config, own, deadline)
    elif address is not None and _parse_address(address, own) != own.addr:
        raise OperatorError(f"the members already know this replica at {own.addr}; omit --address")

    keys = {
        chain_name(key): InvitedKey(bytes.fromhex(key.key.pub_key), _is_split(config, key))
        for key in keys_in_use(config)
    }
    has_shares = any(_is_split(config, key) for key in config.chains)
    invitation = Invitation(tuple(map(str, (own, *others))), keys, has_shares)
    typer.echo("The invitation is for this cluster:")
    print_contents(invitation)
    typer.echo("\nOn each new host, unpack the release archive, and run this in its directory:\n")
    typer.echo(f"    sudo ./install.sh --join {format_invitation(invitation)}\n")
    typer.echo("Without the installer, pass the same word to `cmkms init --join`.")


def _is_split(config: NodeConfig, key: ChainConfig) -> bool:
    return not is_missing(config.home.shares_marker(key.id))


def _parse_address(text: str, own: Peer) -> HostPort:
    """Parse --address, whose port defaults to the one that the replica has now."""
    host, _, port = text.rpartition(":")
    has_port = port.isdecimal() and (host.endswith("]") or (bool(host) and ":" not in host))
    complete = text if has_port else str(HostPort(text.strip("[]"), own.addr.port))
    address = parse_given("--address", complete, parse_host_port)
    if address.is_every_interface:
        raise OperatorError("--address: expected an address at which the new hosts can reach this one")
    return address


def _take_address(config: NodeConfig, own: Peer, text: str | None) -> Peer:
    """Save a standalone replica's real address, to which it moves when it gains peers, and return its entry."""
    if text is None:
        if own.addr.is_loopback:
            raise OperatorError(
                f"other hosts cannot reach this replica at {own.addr}; pass this host's network address with --address"
            )
        return own
    address = _parse_address(text, own)
    if address == own.addr:
        return own
    for setting in (PEER, RAFT_ADDR):
        if given := config.given.get(setting.variables[0]):
            raise OperatorError(f"this replica's address is set by {given[1]}; change it there, and omit --address")

    values = {PEER.key: str(Peer(own.id, address))}
    if not config.raft_addr.is_every_interface:
        try:
            asyncio.run(listen(address)).close()
        except UnavailableError as error:
            raise OperatorError(f"--address: {error}. Nothing was changed") from None
        if RAFT_ADDR.key in read_config_file(config.home):
            values[RAFT_ADDR.key] = str(address)
    before = read_config_text(config.home.config_file)
    write_setting(config.home.config_file, with_top_level_values(before, values), before)
    return replace(own, addr=address)
