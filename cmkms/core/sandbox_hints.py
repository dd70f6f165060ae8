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
_READ_ONLY_DISK: Final = "disk is read-only, usually after an I/O error: check `sudo dmesg`, then repair or replace it"


def is_service() -> bool:
    """Return True if systemd started this process (see `INVOCATION_ID` in systemd.exec(5))."""
    return "INVOCATION_ID" in os.environ


def is_in_container() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(path.exists() for path in _ENGINES)


def hint_if_hidden(path: str, remedy: str = "Use another directory, such as one under /run or /etc") -> str:
    """Return a hint to append to an error if systemd sandboxing hides `path` from the service, or an empty string."""
    folder = next((folder for folder in _HIDDEN if path.startswith(folder)), None)
    # A service that can see the next directory down is evidently not locked out of this one.
    if folder is None or (is_service() and os.access(folder + path.removeprefix(folder).partition("/")[0], os.F_OK)):
        return ""
    return (
        ". If it does exist, the cmkms service cannot see it, because its systemd unit gives it a private "
        f"{folder.rstrip('/')} ({_HIDDEN[folder]}=). {remedy}"
    )


def explain_limit(error: BaseException) -> str:
    """Return a hint that names the sandbox, limit or disk fault behind `error` and its remedy, if any."""
    home = Path(os.environ.get("STATE_DIRECTORY", "/var/lib/cmkms").partition(":")[0])
    unit = home.name if home.name in {"cmkms-relay", "kms-server"} else "cmkms"
    edit = f"run `sudo systemctl edit {unit}` and add this under [Service]:"
    # A sandbox prevents opening a file, so it cannot explain a failed write to one that is already open.
    path = getattr(error, "filename", None)
    may_be_sandboxed = path is not None and not Path(os.path.realpath(str(path))).is_relative_to(os.path.realpath(home))
    match getattr(error, "errno", None):
        case errno.EACCES | errno.ENOENT if is_service() and path is not None:
            return hint_if_hidden(f"{os.path.realpath(str(path))}/", f"Move it to {home}, the service's home directory")
        case errno.EROFS if is_service() and may_be_sandboxed:
            return f". Either the systemd unit forbids writing there ({edit} ReadWritePaths=DIRECTORY), or the {_READ_ONLY_DISK}"
        case errno.EROFS if is_in_container() and path is not None:
            return f". If the container has no writable volume there, mount one at that path. Otherwise the {_READ_ONLY_DISK}"
        case errno.EROFS:
            return f". The {_READ_ONLY_DISK}"
        case errno.EMFILE:
            most, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            lift = f"{edit} LimitNOFILE=4096" if is_service() else "run `ulimit -n 4096` first"
            return f". This process is limited to {most} open files and connections; {lift}"
        case _:
            return ""
