"""Put a relay in front of each node that only this host can reach, before a standalone replica gains peers.

The replica knows every value for the relay's command. It switches over as soon as the relay is listening, because a
node that restarted in between could give its only signer connection to a relay that no replica dials.
"""

import asyncio
import base64
import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

import typer

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.free_ports import first_free
from cmkms.cli.installer import find_installer
from cmkms.cli.joining.offer import chain_name, is_local_url, keys_in_use
from cmkms.cli.migration.sources import read_config
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import printable
from cmkms.common.tcp import dial
from cmkms.config.cutover_record import SignerKind, latest_record
from cmkms.config.files import is_missing
from cmkms.config.load import load_running_config
from cmkms.config.model import ChainConfig, HostPort, NodeConfig, Peer, Scheme, ValidatorAddress
from cmkms.config.settings import RELAY_HTTP_ADDR, RELAY_PORT, RELAY_SERVICE_HOME, VALIDATOR_ADDR
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags, read_config_text
from cmkms.config.writing import with_values, write_setting
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import user_name
from cmkms.monitoring.events import ConnectionPhase
from cmkms.nodes.known_relays import known_relay_file
from cmkms.nodes.rpc.node_rpc import DEFAULT_PORT
from cmkms.replica.control.requests import Reload

_DIAL_SECONDS: Final = 2.0
_SWITCH_SECONDS: Final = 30.0
"""The replica leaves the node after it has waited 5 s at the relay, and the node then takes the relay's connection."""
_NOT_SWITCHED: Final = (
    "The replica still dials the node. Check that this is the node's relay, and run this command again"
)
_RESUME: Final = "Once the relay is running, run this command again, so that the replica switches to it"


def move_behind_relays(config: NodeConfig, own: Peer, deadline: Deadline) -> None:
    """Lead the operator through a relay for each local node, and return once the replica signs through them all."""
    home = str(config.home.path)
    local_nodes = dict.fromkeys(node for key in config.chains for node in key.validator_addrs if _is_local(node))
    for node in local_nodes:
        config = load_running_config(Flags(home=home), os.environ)
        relay = _free_relay_address(config, own)
        keys = [key for key in keys_in_use(config) if node in key.validator_addrs]
        if not _is_listening(relay):
            typer.echo(printable(f"Only this host can reach the node at {node}, so the new replicas need a relay."))
            typer.echo(f"Run this in another terminal:\n\n    {_relay_command(config, keys[0], node, relay, own)}\n")
            deadline.wait_for(partial(_require_listening, relay), _RESUME)
        _switch(config, keys, node, relay)
        typer.echo(f"{own.id} now signs through the relay at {HostPort(relay.host, relay.port)}.\n")


def _is_local(node: ValidatorAddress) -> bool:
    return node.scheme is Scheme.UNIX or HostPort(node.host, node.port).is_loopback


def _free_relay_address(config: NodeConfig, own: Peer) -> ValidatorAddress:
    """Return the first of this host's relay addresses that no chain uses yet."""
    addresses = (ValidatorAddress(Scheme.TCP, own.addr.host, port) for port in count(RELAY_PORT))
    return next(address for address in addresses if not config.has_node_at(address))


def _relay_command(
    config: NodeConfig, key: ChainConfig, node: ValidatorAddress, relay: ValidatorAddress, own: Peer
) -> str:
    if node.scheme is Scheme.TCP and not is_missing(known_relay_file(config.home, node)):
        raise OperatorError(
            f"the relay at {node} listens only on this host. Give it a network address in its `listen` setting and in "
            "this replica's `validator_addr`, and run this command again"
        )
    # A host behind NAT does not have the address at which it is reached, and listens on all interfaces instead.
    listen_host = config.raft_addr.host if config.raft_addr.is_every_interface else relay.host
    options = {
        "--node": str(node),
        "--node-rpc": _node_rpc(config, key),
        "--listen": str(HostPort(listen_host, relay.port)),
        "--pub-key": base64.b64encode(bytes.fromhex(key.key.pub_key)).decode(),
        "--replica": f"{own.id}#{own.pin}",
    }
    installer = find_installer()
    if installer is not None:
        # Only the node's user may connect to its Unix socket.
        user = Path(node.path).stat().st_uid if node.scheme is Scheme.UNIX else config.home.path.stat().st_uid
        program = ["sudo", str(installer), "--relay", user_name(user)]
        if relay.port != RELAY_PORT:
            options["--home"] = f"{RELAY_SERVICE_HOME}-{relay.port}"
    else:
        program = ["cmkms", "relay", "--home", f"{config.home.path}-relay-{relay.port}"]
    status_address = parse_listen_addr(RELAY_HTTP_ADDR.default or "")
    if (free := first_free(status_address)) != status_address:
        options["--http-addr"] = str(free)
    return shlex.join([*program, *(*option for option in options.items())])


def _node_rpc(config: NodeConfig, key: ChainConfig) -> str:
    """Return the RPC address in the settings of the node that cmkms took over from, or else the best guess."""
    record = latest_record(config.home, key.id)
    if record is not None and record.kind is SignerKind.NODE:
        with suppress(CmkmsError, OSError):
            for chain in read_config(Path(record.config)):
                if chain.node and chain.node.rpc_url:
                    return chain.node.rpc_url
    return next(filter(is_local_url, key.rpc), f"http://127.0.0.1:{DEFAULT_PORT}")


def _is_listening(relay: ValidatorAddress) -> bool:
    try:
        asyncio.run(dial(relay.host, relay.port, _DIAL_SECONDS)).close()
    except OSError:
        return False
    return True


def _require_listening(relay: ValidatorAddress) -> None:
    if not _is_listening(relay):
        raise NotYetError("waiting for the relay, which listens once it has reached the node")


def _switch(config: NodeConfig, keys: Sequence[ChainConfig], node: ValidatorAddress, relay: ValidatorAddress) -> None:
    """Put the relay in the node's place in `validator_addr`. The replica serves the node until the relay works."""
    home = str(config.home.path)
    file = config.home.config_file
    before = read_config_text(file)
    edited = before
    for key in keys:
        addresses = [str(relay if address == node else address) for address in key.validator_addrs]
        edited = with_values(edited, chain_name(key), {VALIDATOR_ADDR.key: addresses})
    write_setting(file, edited, before)
    try:
        ReplicaClient(home).call(Reload())
        Deadline(_SWITCH_SECONDS).wait_for(partial(_require_served, home, relay), _NOT_SWITCHED)
    except BaseException:
        # Something else may be listening there, and the replica would dial only that after its next restart.
        write_setting(file, before, edited)
        raise


def _require_served(home: str, relay: ValidatorAddress) -> None:
    connections = (connection for chain in ask_status(home).chains for connection in chain.connections)
    if not any(
        link.address == str(relay) and link.state == ConnectionPhase.CONNECTED and link.relay for link in connections
    ):
        raise NotYetError(f"waiting for the node to use the relay at {HostPort(relay.host, relay.port)}")
