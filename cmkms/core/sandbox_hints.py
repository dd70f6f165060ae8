"""Hints for error messages when systemd sandboxing, a container or a resource limit is the likely cause."""

from __future__ import annotations

import errno
import os
import resource
from pathlib import Path
from typing import Final

_HIDDEN: Final = {
    "/tmp/": "PrivateTmp",  # noqa: S108 - used only in a message
    "/var/tmp/": "PrivateTmp",  # noqa: S108 - as above
    "/home/": "ProtectHome",
    "/root/": "ProtectHome",
    "/run/user/": "ProtectHome",
    "/dev/": "PrivateDevices",
}
"""Directories that our systemd units hide from the service, mapped to the setting responsible."""
_ENGINES: Final = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Files that Docker and Podman create inside a container."""
_EDIT: Final = "Run `sudo systemctl edit cmkms` and add this under [Service]:"


def is_service() -> bool:
    """Return True if systemd started this process (see `INVOCATION_ID` in systemd.exec(5))."""
    return "INVOCATION_ID" in os.environ


def is_contained() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(path.exists() for path in _ENGINES)


def hint_if_hidden(path: str, remedy: str = "Use another directory, such as one under /run or /etc") -> str:
    """Return a hint to append to an error if systemd sandboxing hides `path` from the service, or an empty string."""
    folder = next((folder for folder in _HIDDEN if path.startswith(folder)), None)
    if folder is None:
        return ""
    return (
        ". If it does exist, the cmkms service cannot see it, because its systemd unit gives it a private "
        f"{folder.rstrip('/')} ({_HIDDEN[folder]}=). {remedy}"
    )


def explain_limit(error: BaseException) -> str:
    """Return a hint that names the limit behind `error` and how to lift it, or an empty string."""
    match getattr(error, "errno", None):
        case errno.EROFS if is_service():
            return f". The systemd unit lets the service write only to /var/lib/cmkms. {_EDIT} ReadWritePaths=DIRECTORY"
        case errno.EROFS if is_contained():
            return ". The container can write only to its volumes; mount one at that path"
        case errno.EMFILE:
            most, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            lift = f"{_EDIT} LimitNOFILE=4096" if is_service() else "Run `ulimit -n 4096` first"
            return f". This process is limited to {most} open files and connections. {lift}"
        case _:
            return ""
