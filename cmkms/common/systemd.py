"""systemd integration: readiness notification (`Type=notify`, sd_notify(3)) and the command that starts a replica."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from shlex import quote
from typing import Final

_UNIT: Final = "cmkms.service"
_UNITS: Final = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
)
_HOME: Final = Path("/var/lib/cmkms")
"""The home directory that our systemd unit uses."""


def start_command(home: Path) -> str:
    """Return the command that starts the replica for `home` on this host."""
    if home == _HOME and any(Path(folder, _UNIT).exists() for folder in _UNITS):
        return "sudo systemctl start cmkms"
    return f"cmkms start --home {quote(str(home))}"


def notify(state: str, environ: Mapping[str, str] = os.environ) -> bool:
    """Send a state such as `READY=1` to the service manager, and return True if it was delivered."""
    address = environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return False
    if address.startswith("@"):
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.connect(address)
        sender.sendall(state.encode())
        return True
    return False
