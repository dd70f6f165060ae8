"""Check that `--home` is the right kind of directory before a command runs, and suggest a fix if it is not."""

from __future__ import annotations

import errno
import os
import shlex
import shutil
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from cmkms.cli.terminal import CommandPrefix
from cmkms.config.directory_kind import USABLE_FOR_NEW_HOME, DirectoryInfo, DirectoryKind, classify_directory
from cmkms.config.home import IF_EXISTING, Home, as_user
from cmkms.config.load import find_log_format
from cmkms.config.settings import HOME, RELAY_HOME
from cmkms.config.value_sources import Flags, adopt_settings, find_home
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import user_name
from cmkms.core.sandbox_hints import explain_limit
from cmkms.problems.actions import as_root, current_platform, user_prefix
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import GetSettings

_REPLICA_KINDS: Final = frozenset({DirectoryKind.REPLICA, DirectoryKind.GO_COMETKMS})
_ACCEPTED_KINDS: Final = {
    "init": USABLE_FOR_NEW_HOME | _REPLICA_KINDS,
    "relay": USABLE_FOR_NEW_HOME | {DirectoryKind.RELAY},
}
"""The kinds of directory that these commands accept. Every other command needs a replica's home."""

_HTTP_COMMANDS: Final = frozenset({"status", "cluster wait"})
"""Commands that can query a replica over HTTP and therefore do not always need a home."""

_KEY_SERVER_COMMAND: Final = "kms-server"
"""Prefix of the commands that validate their own home (see `secrets/server/key_server.py`)."""


def check_and_use_home(command: str, options: Mapping[str, Any]) -> None:
    """Raise OperatorError if the command cannot use the home directory selected by `options`.

    Otherwise, adopt the running replica's settings, and record the user and home for suggested commands.
    """
    if command.startswith(_KEY_SERVER_COMMAND):
        return
    setting = RELAY_HOME if command == "relay" else HOME
    home, _ = find_home(Flags(home=options["home"]), os.environ, setting)
    directory = classify_directory(home.path)
    http_addr = options.get("http_addr") or os.environ.get("CMKMS_HTTP_ADDR")
    uses_http = command in _HTTP_COMMANDS and bool(http_addr)
    if directory.kind not in _ACCEPTED_KINDS.get(command, _REPLICA_KINDS) and not uses_http:
        # The service's sandbox may be hiding a home that does exist.
        if sandbox_hint := explain_limit(OSError(errno.ENOENT, "", home.path)):
            raise OperatorError(f"cannot find the home {home.path}{sandbox_hint}")
        raise OperatorError(f"{directory.description}{_remedy(directory)}")

    may_use_running_replica = command not in {"init", "relay", "start"}
    if may_use_running_replica and directory.kind in _REPLICA_KINDS:
        with suppress(CmkmsError):  # The replica is not running.
            adopt_settings(call(home.control_socket, GetSettings()).settings)
    _set_command_prefix(options["home"], home, directory)


def _set_command_prefix(home_option: str | None, home: Home, directory: DirectoryInfo) -> None:
    """Make suggested commands repeat `--home`, and run as the owner of a replica's home if that is another user."""
    if home_option is not None:
        CommandPrefix.after = f" --home {shlex.quote(home_option)}"
    if directory.kind in _REPLICA_KINDS:
        owner = home.path.stat().st_uid
        if owner != os.geteuid() and shutil.which("sudo"):
            CommandPrefix.before = user_prefix(user_name(owner), current_platform())


def last_log_line(command: str, options: Mapping[str, Any], error: CmkmsError) -> str:
    """Format a daemon's fatal error as a log line, or return an empty string if its log format is not JSON."""
    from cmkms.monitoring.logs import configure_logging, last_line  # noqa: PLC0415 - only daemons need logging

    flags = Flags(home=None if options["home"] is None else str(options["home"]), log_format=options.get("log_format"))
    configure_logging("info", find_log_format(flags, os.environ, RELAY_HOME if command == "relay" else HOME))
    return last_line(str(error))


def _remedy(directory: DirectoryInfo) -> str:
    """Return the advice to append to the directory's description."""
    quoted_path = shlex.quote(str(directory.path))
    match directory.kind:
        case DirectoryKind.MISSING | DirectoryKind.EMPTY | DirectoryKind.OTHER:
            return f". {IF_EXISTING.format('replica')}. Only for a new replica, run `cmkms init --home {quoted_path}`"
        case DirectoryKind.DANGLING:
            return ""
        case DirectoryKind.UNREADABLE:
            is_entry_unreadable = directory.unreadable_path not in {None, directory.path}
            if is_entry_unreadable and directory.path.stat().st_uid == os.geteuid():
                # This usually means that the home was copied as root.
                return f". Run {as_root(f'chown -R {shlex.quote(user_name(os.geteuid()))} {quoted_path}')}"
            return f". Run {as_user(directory.owner)}"
        case DirectoryKind.HOMES:
            return f". Choose one: --home {shlex.quote(str(directory.path / directory.homes[0]))}"
        case DirectoryKind.INSIDE_HOME:
            return f"; use --home {shlex.quote(directory.homes[0])}, or a different directory"
        case DirectoryKind.OTHER_SIGNER:
            return f". To import its key and settings, run `cmkms import {quoted_path}`"
        case DirectoryKind.REPLICA | DirectoryKind.GO_COMETKMS:
            return ". Use a different --home for the relay"
        case _:
            return ", but this command needs a replica's home; specify one with --home"
