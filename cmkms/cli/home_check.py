"""Checks the home of a command before the command runs."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from cmkms.cli.terminal import CommandPrefix
from cmkms.config.home import as_user
from cmkms.config.home_detection import NEW, Folder, Kind, classify_folder
from cmkms.config.load import find_log_format
from cmkms.config.settings import HOME, RELAY_HOME
from cmkms.config.value_sources import SERVICE_HOME, Flags, adopt_settings, find_home
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import user_name
from cmkms.core.limits import hint_if_hidden, is_service
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import GetSettings

_REPLICA: Final = frozenset({Kind.REPLICA, Kind.IN_PLACE})
_ACCEPTED_KINDS: Final = {"init": NEW | _REPLICA, "relay": NEW | {Kind.RELAY}}
"""The kinds of home that a command accepts. All other commands need the home of a replica."""

_BY_ADDRESS: Final = frozenset({"status", "cluster wait"})
"""These can also ask a replica by its address."""

_OWN_HOMES: Final = "kms-server"
"""Commands that check their home themselves (`secrets/server/key_server.py`)."""


def check_home_kind(command: str, options: Mapping[str, Any]) -> None:
    """Raise OperatorError if the command cannot use its home. `options`: its options."""
    if command.startswith(_OWN_HOMES):
        return
    setting = RELAY_HOME if command == "relay" else HOME
    home, _ = find_home(Flags(home=options["home"]), os.environ, setting)
    found, asks_elsewhere = classify_folder(home.path), options.get("http_addr") or os.environ.get("CMKMS_HTTP_ADDR")
    if found.kind not in _ACCEPTED_KINDS.get(command, _REPLICA) and not (command in _BY_ADDRESS and asks_elsewhere):
        raise OperatorError(f"{found.description}{_remedy(found)}")
    if command not in {*_ACCEPTED_KINDS, "start"} and found.kind in _REPLICA:
        with suppress(CmkmsError):  # The replica does not run, or is of an older release.
            adopt_settings(call(home.control_socket, GetSettings()).settings)
    if options["home"] is not None:
        CommandPrefix.after = f" --home {shlex.quote(options['home'])}"
    if found.kind in _REPLICA and (owner := home.path.stat().st_uid) != os.geteuid() and shutil.which("sudo"):
        CommandPrefix.before = f"sudo -u {shlex.quote(user_name(owner))} "


def last_log_line(command: str, options: Mapping[str, Any], error: CmkmsError) -> str:
    """Return the log line for the error that ends a service; empty if its log is not JSON."""
    from cmkms.monitoring.logs import configure_logging, last_line  # noqa: PLC0415 - others have no log

    flags = Flags(home=None if options["home"] is None else str(options["home"]), log_format=options.get("log_format"))
    configure_logging("info", find_log_format(flags, os.environ, RELAY_HOME if command == "relay" else HOME))
    return last_line(str(error))


def _remedy(found: Folder) -> str:
    """Return what to do, as the second half of the sentence."""
    where = shlex.quote(str(found.path))
    match found.kind:
        case Kind.MISSING | Kind.EMPTY | Kind.OTHER:
            # The usual remedy is for files that the service only reads. A home must be writable.
            move = f"Move it to {SERVICE_HOME}, the home of the service"
            if is_service() and (hint := hint_if_hidden(f"{found.path}/", move)):
                return hint
            return f". Give the right --home, or make one with `cmkms init --home {where}`"
        case Kind.CLOSED:
            if found.closed is not None and found.closed != found.path and found.path.stat().st_uid == os.geteuid():
                # Usually root has copied the home.
                return f". Run `sudo chown -R {shlex.quote(user_name(os.geteuid()))} {where}`"
            return f". Run {as_user(found.owner)}"
        case Kind.HOMES:
            return f". Choose one: --home {shlex.quote(str(found.path / found.homes[0]))}"
        case Kind.PART:
            return f": give --home {shlex.quote(found.homes[0])}, or another folder"
        case Kind.SIGNER:
            return f". `cmkms import {where}` takes over its key and settings"
        case Kind.REPLICA | Kind.IN_PLACE:
            return ". Give the relay another --home"
        case _:
            return ", and this command is for a replica. Give the --home of a replica"
