"""`cmkms status` and `cmkms doctor` for a relay, from its settings and its HTTP status.

A relay knows its connections, but not whether the replicas can sign, so nothing here claims that they can.
"""

import os
from collections.abc import Iterator
from typing import Final

import typer
from msgspec import Struct

from cmkms import __version__
from cmkms.cli.http_status import get_status
from cmkms.cli.options import OutputFormat
from cmkms.cli.terminal import printable
from cmkms.config.home import Home
from cmkms.config.home_kind import HomeKind, check_home
from cmkms.config.model import HostPort
from cmkms.config.settings import RELAY_HTTP_ADDR, RELAY_SERVICE_HOME
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import RelayFlags
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError, UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.events import ConnectionPhase
from cmkms.monitoring.verdict import Severity
from cmkms.nodes.relay.config import RelayConfig, load_relay_config
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.problems.actions import Action

_TIMEOUT_SECONDS: Final = 5.0


class _Node(Struct, frozen=True):
    address: str
    state: str
    detail: str

    @property
    def is_connected(self) -> bool:
        return self.state == ConnectionPhase.CONNECTED


class _Replica(Struct, frozen=True):
    id: str
    connected: bool
    answers: bool


class _RelayStatus(Struct, frozen=True):
    """The fields of the relay's `GET /status` that these commands use."""

    version: str
    can_answer: bool
    node: _Node
    replicas: tuple[_Replica, ...]
    config_error: str | None = None

    @property
    def summary(self) -> str:
        connected = sum(replica.connected for replica in self.replicas)
        node = "the node is connected" if self.node.is_connected else "the node is not connected"
        return f"{node}; replicas connected: {connected} of {len(self.replicas)}"


def show_relay(home: Home, output: OutputFormat, prefix: str) -> None:
    """Print the relay's status. `prefix` precedes the text form, once the relay has responded."""
    status, document = _fetch(home)
    if output is OutputFormat.JSON:
        typer.echo(document)
        return
    headline, color = ("RELAY READY", "green") if status.can_answer else ("RELAY NOT READY", "red")
    typer.echo(f"{prefix}{typer.style(headline, fg=color, bold=True)}: {status.summary}\n")
    findings = list(_diagnose_running(status))
    width = max(len(finding.about) for finding in findings)
    for finding in findings:
        typer.echo(printable(f"{finding.about:{width}}  {finding.text}"))
    typer.echo("\nTo see whether the validator is signing, run `cmkms status` on a replica.")


def check_relay(home: Home) -> None:
    """Raise UnavailableError unless the relay is connected to the node and to a replica."""
    status, _ = _fetch(home)
    if not status.can_answer:
        raise UnavailableError(f"relay not ready: {status.summary}")
    typer.echo(f"relay ready: {status.summary}")


def diagnose_relay(home: Home) -> Iterator[Finding]:
    """Check the relay's settings, its connections and the node's RPC. Raises OperatorError for another user's home."""
    check_home(home.path, HomeKind.RELAY)
    try:
        config = _load_config(home)
    except ConfigError as error:
        yield Finding(Severity.ERROR, "config", str(error))
    else:
        yield Finding(Severity.GOOD, "config", f"{home.config_file} is valid; replicas connect to {config.listen}")
        yield _diagnose_node_rpc(config.node_rpc)
    try:
        status, _ = _fetch(home)
    except CmkmsError as error:
        yield Finding(Severity.ERROR, "relay", str(error))
    else:
        yield from _diagnose_running(status)


def _diagnose_node_rpc(url: str) -> Finding:
    try:
        snapshot = ChainSnapshot(url)
    except RpcError as error:
        return Finding(
            Severity.WARNING, "node_rpc", f"{error}; until it responds, the replicas see no blocks through the relay"
        )
    return Finding(Severity.GOOD, "node_rpc", f"{snapshot.network}, at height {snapshot.latest_block}")


def _diagnose_running(status: _RelayStatus) -> Iterator[Finding]:
    node = status.node
    if node.is_connected:
        yield Finding(Severity.GOOD, "node", f"connected at {node.address}")
    else:
        reason = node.detail or "no request yet"
        advice = "check that the node is running, and that this is its priv_validator_laddr"
        yield Finding(Severity.ERROR, "node", f"not connected at {node.address} ({reason}); {advice}")

    has_replica = any(replica.connected for replica in status.replicas)
    for replica in status.replicas:
        about = f"replica {replica.id}"
        if replica.connected:
            yield Finding(Severity.GOOD, about, "connected, and asked first" if replica.answers else "connected")
        else:
            advice = "check that it is running, its validator_addr, and the firewall"
            yield Finding(Severity.WARNING if has_replica else Severity.ERROR, about, f"not connected; {advice}")

    if status.config_error is not None:
        yield Finding(Severity.WARNING, "relay", f"keeps its previous settings: {status.config_error}")
    if status.version == __version__:
        yield Finding(Severity.GOOD, "relay", f"runs cmkms {status.version}")
    else:
        yield Finding(Severity.WARNING, "relay", f"runs cmkms {status.version}, but this command is from {__version__}")


def _load_config(home: Home) -> RelayConfig:
    return load_relay_config(RelayFlags(home=str(home.path)), os.environ)


def _http_addr(home: Home) -> HostPort:
    """Return the address of the relay's status, or the default if this user cannot read valid settings."""
    try:
        address = _load_config(home).http_addr
    except OperatorError, PermissionError:
        return parse_listen_addr(RELAY_HTTP_ADDR.default or "")
    if address.is_every_interface:
        return HostPort("::1" if address.host == "::" else "127.0.0.1", address.port)
    return address


def _fetch(home: Home) -> tuple[_RelayStatus, str]:
    """Return the relay's status, both parsed and as raw JSON. Raises UnavailableError."""
    url = f"http://{_http_addr(home)}/status"
    try:
        document = get_status(url, _TIMEOUT_SECONDS, service="relay")
    except UnavailableError as error:
        # The installer names each relay's service after its home.
        service = home.path.name if str(home.path).startswith(RELAY_SERVICE_HOME) else "cmkms-relay"
        raise UnavailableError(f"{error}. To find out more, {Action.READ_LAST_LOG.render(service=service)}") from None
    try:
        return read_json_as(document, _RelayStatus), document
    except ValueError:
        raise UnavailableError(f"{url}: the response is not a relay's status; check the relay's http_addr") from None
