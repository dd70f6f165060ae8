"""Sends requests to a running replica: by the socket in its home, or, for its status only, by HTTP."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, Final, TypeVar

import typer
from msgspec import convert

from cmkms.cli.options import parse_given
from cmkms.cli.terminal import confirm_by_chain_id, printable
from cmkms.config.home import Home
from cmkms.config.model import HostPort
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags, find_home
from cmkms.core.errors import UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.commands.served_keys import ServedKey
from cmkms.replica.control import Fields
from cmkms.replica.control.client import MAX_ANSWER_BYTES, UnknownRequestError, control

STEP_SECONDS: Final = 0.1
"""How often `wait_for` asks. An answer takes a millisecond."""

REPORT_AFTER_SECONDS: Final = 1.0
"""`wait_for` reports what it waits for after this time, and then this often. Most waits are shorter."""

TIMEOUT_SECONDS: Final = 2.0
"""A replica on this machine answers within milliseconds, and one in another city within a tenth of a second."""

_Answer = TypeVar("_Answer")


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
        self._key = {} if key is None else {"chain": key, "exact": True}
        self.chain = chain

    def ask(self, do: str, **more: Any) -> Fields:
        """Send a request. Raises OperatorError if the replica refuses, UnavailableError if it does not run."""
        return control(self._socket, {"do": do, "chain": self.chain, **self._key, **more})

    def served_keys(self) -> list[ServedKey]:
        """Return the live keys of the chain, the one in use first. Raises as `ask`."""
        try:
            return convert(self.ask("keys")["keys"], list[ServedKey])
        except UnknownRequestError:
            progress = self.ask("progress")  # An earlier release takes commands for one key only.
            return [ServedKey(progress["chain"], in_shares=progress["in_shares"])]

    def for_key(self, key: ServedKey) -> ReplicaClient:
        return ReplicaClient(self._home, key.chain_id, key.id)

    def require_approved(self, key: ServedKey, changing: Iterable[str] | None = None) -> None:
        """Raise OperatorError, with the remedy, unless the members of a key are approved to hold its shares.

        Args:
            key: The key.
            changing: For a membership change, the replicas that it adds or removes. Only the other members need an
                approval then, and only on this machine.
        """
        with suppress(UnknownRequestError):  # An earlier release finds the difference when it deals the shares.
            self.for_key(key).ask("check approvals", changing=None if changing is None else [*changing])


def open_skipped(replica: ReplicaClient, key_id: KeyId, height: int, confirm: str | None, *, yes: bool = False) -> None:
    """Let a running cluster sign a height that its guards skip, after the operator typed the chain id."""
    typer.echo(
        f"height {height} is skipped: this key may have signed it, before a restore or in another signer", err=True
    )
    what = f"sign height {height}: this key has signed nothing there, here or elsewhere, and no other signer runs"
    confirm_by_chain_id(key_id, confirm, what, yes=yes)
    if replica.ask("open", height=height).get("needs_second_replica"):
        typer.echo(f"height {height} is confirmed here, but {ON_A_SECOND_REPLICA}")
        return
    typer.echo(
        f"done: {chain_of(key_id)} can sign height {height}. If its node does not ask for that again, restart the node"
    )


def wait_for(
    seconds: float, ask: Callable[[], _Answer], pending: Callable[[_Answer], str], on_timeout: str = ""
) -> _Answer:
    """Ask until `pending` returns nothing for the answer, and report what it returns.

    A replica that does not answer may be starting. Raises UnavailableError after `seconds`; `on_timeout` ends its text,
    and is printed after Ctrl-C.
    """
    begun, reported = time.monotonic(), ""
    report_at = begun + REPORT_AFTER_SECONDS
    try:
        while True:
            try:
                answer = ask()
            except UnavailableError as error:
                why = str(error)
            else:
                if not (why := pending(answer)):
                    return answer
            now = time.monotonic()
            if now >= begun + seconds:
                raise UnavailableError(f"gave up after {seconds:g} s: {why}{on_timeout and f'. {on_timeout}'}")
            if why != reported and now >= report_at:
                typer.echo(printable(why), err=True)
                reported, report_at = why, now + REPORT_AFTER_SECONDS
            time.sleep(STEP_SECONDS)
    except KeyboardInterrupt:
        typer.echo(f"\n{on_timeout}", err=True)
        raise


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
        where, text = str(path), str(control(path, {"do": "status"}).get("status"))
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
