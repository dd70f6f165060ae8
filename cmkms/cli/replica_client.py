"""Sends requests to a running replica: by the socket in its home, or, for its status only, by HTTP."""

from __future__ import annotations

import os
from collections.abc import Iterable
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Final, TypeVar

import typer
from msgspec import Struct
from msgspec.structs import replace

from cmkms.cli.options import parse_given
from cmkms.cli.terminal import confirm_by_chain_id
from cmkms.config.home import Home
from cmkms.config.model import HostPort
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags, find_home
from cmkms.core.errors import UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.control import compat
from cmkms.replica.control.client import MAX_ANSWER_BYTES, call
from cmkms.replica.control.replies import (
    ServedKey,
)
from cmkms.replica.control.requests import (
    CheckApprovals,
    GetStatus,
    OpenHeight,
    Request,
)

TIMEOUT_SECONDS: Final = 2.0
"""A replica on this machine answers within milliseconds, and one in another city within a tenth of a second."""

_Reply = TypeVar("_Reply", bound=Struct)


def home_at(home: str | None) -> Home:
    """Find the home of a command. `home_check.py` has checked it."""
    return find_home(Flags(home=home), os.environ)[0]


ON_A_SECOND_REPLICA: Final = "this threshold needs two confirmations: run the same command on one more replica"


class ReplicaClient:
    """The replica that runs with a home, and one of its chains; None if it has only one.

    A request goes to the key that is in use on the chain, unless `key` names another one.
    """

    def __init__(self, home: str | None, chain: str | None = None, key: KeyId | None = None) -> None:
        self._home = home
        self._socket = home_at(home).control_socket
        self._key = key
        self.chain = chain

    def call(self, request: Request[_Reply]) -> _Reply:
        """Send a request, addressed to this client's chain or key unless it names its own.

        Raises:
            OperatorError: The replica refuses.
            UnavailableError: It is not running.
        """
        if request.chain is None:
            request = replace(request, chain=self._key or self.chain, is_exact=self._key is not None)
        return call(self._socket, request)

    def served_keys(self) -> list[ServedKey]:
        """Return the live keys of the chain, the one in use first. Raises as `call`."""
        return compat.served_keys(self)

    def for_key(self, key: ServedKey) -> ReplicaClient:
        return ReplicaClient(self._home, key.chain_id, key.id)

    def require_approved(self, key: ServedKey, changing: Iterable[str] | None = None) -> None:
        """Raise OperatorError, with the remedy, unless the members of a key are approved to hold its shares.

        Args:
            key: The key.
            changing: For a membership change, the replicas that it adds or removes. Only the other members need an
                approval then, and only on this machine.
        """
        compat.check_approvals(self.for_key(key), CheckApprovals(changing=None if changing is None else [*changing]))


def open_skipped(replica: ReplicaClient, key_id: KeyId, height: int, confirm: str | None, *, yes: bool = False) -> None:
    """Let a running cluster sign a height that its guards skip, after the operator typed the chain id."""
    typer.echo(
        f"height {height} is skipped: this key may have signed it, before a restore or in another signer", err=True
    )
    what = f"sign height {height}: this key has signed nothing there, here or elsewhere, and no other signer runs"
    confirm_by_chain_id(key_id, confirm, what, yes=yes)
    if replica.call(OpenHeight(height=height)).needs_second_replica:
        typer.echo(f"height {height} is confirmed here, but {ON_A_SECOND_REPLICA}")
        return
    typer.echo(
        f"done: {chain_of(key_id)} can sign height {height}. If its node does not ask for that again, restart the node"
    )


# ---------------------------------------------------------------------------------------------------------- its status


def ask_status(home: str | None, http_addr: str | None = None) -> NodeStatus:
    return fetch_status(home, http_addr)[0]


def fetch_status(home: str | None, http_addr: str | None) -> tuple[NodeStatus, str]:
    """Return the status of the replica with this home or address, parsed and as text.

    Raises OperatorError, and UnavailableError if no replica answers.
    """
    if http_addr is None and not home_at(home).path.is_dir():
        # The home of a replica in a container is not visible here, only its address is.
        http_addr = os.environ.get("CMKMS_HTTP_ADDR")
    if http_addr is None:
        path = home_at(home).control_socket
        where, text = str(path), call(path, GetStatus()).document
    else:
        address = parse_given("--http-addr", http_addr, parse_listen_addr)
        if address.is_every_interface:
            address = HostPort("::1" if address.host == "::" else "127.0.0.1", address.port)
        where = f"http://{address}/status"
        text = _get(address, where)
    return read_status(text, where), text


def read_status(text: str, where: str) -> NodeStatus:
    """Parse a status. Raises UnavailableError."""
    try:
        return read_json_as(text, NodeStatus)
    except ValueError as error:
        raise UnavailableError(
            f"{where}: the answer is not from a cmkms of this release: {error}. If it is a replica, use the cmkms that "
            f"started it"
        ) from None


def _get(address: HostPort, where: str) -> str:
    # urllib.request would use a proxy and follow redirects.
    connection = HTTPConnection(address.host, address.port, timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/status", headers={"accept": "application/json"})
        with connection.getresponse() as response:
            content = response.read(MAX_ANSWER_BYTES + 1)
    except (OSError, HTTPException) as error:
        why = getattr(error, "strerror", None) or str(error) or type(error).__name__
        raise UnavailableError(f"no status from {where}: {why}. Does a replica run there?") from None
    finally:
        connection.close()
    if response.status != HTTPStatus.OK or len(content) > MAX_ANSWER_BYTES:
        raise UnavailableError(f"no status from {where}: it answered {response.status} {response.reason}")
    return content.decode("utf-8", "replace")
