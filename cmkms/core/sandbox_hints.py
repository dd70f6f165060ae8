"""Hints for error messages when systemd sandboxing, a container or a resource limit is the likely cause."""

from __future__ import annotations

import errno
import os
import resource
from pathlib import Path
from typing import Final

_SETTING_BY_HIDDEN_DIRECTORY: Final = {
    "/tmp/": "PrivateTmp",  # noqa: S108 - used only in a message
    "/var/tmp/": "PrivateTmp",  # noqa: S108 - as above
    "/home/": "ProtectHome",
    "/root/": "ProtectHome",
    "/run/user/": "ProtectHome",
    "/dev/": "PrivateDevices",
}
"""Directories that our systemd units hide from the service, mapped to the setting responsible."""
_CONTAINER_MARKERS: Final = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Files that Docker and Podman create inside a container."""
_READ_ONLY_DISK: Final = (
    "disk is read-only, usually after an I/O error: check `dmesg` as root on the host, then repair or replace the disk"
)


def is_service() -> bool:
    """Return True if systemd started this process (see `INVOCATION_ID` in systemd.exec(5))."""
    return "INVOCATION_ID" in os.environ


def is_in_container() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(path.exists() for path in _CONTAINER_MARKERS)


def hint_if_hidden(path: str, remedy: str = "Use another directory, such as one under /run or /etc") -> str:
    """Return a hint to append to an error if `path` is in a directory that our systemd units hide, or an empty string.

    Outside a service, only the path's prefix is checked, so the hint does not mean that anything is actually hidden.
    """
    directory = next((hidden for hidden in _SETTING_BY_HIDDEN_DIRECTORY if path.startswith(hidden)), None)
    if directory is None:
        return ""
    # For /home/alice/key.json, a service that can see /home/alice evidently has the real /home.
    first_component = path.removeprefix(directory).partition("/")[0]
    if is_service() and os.access(directory + first_component, os.F_OK):
        return ""
    return (
        ". If it does exist, the cmkms service cannot see it, because its systemd unit gives it a private "
        f"{directory.rstrip('/')} ({_SETTING_BY_HIDDEN_DIRECTORY[directory]}=). {remedy}"
    )


def explain_limit(error: BaseException) -> str:
    """Return a hint that names the sandbox, limit or disk fault behind `error` and its remedy, if any."""
    path = getattr(error, "filename", None)
    match getattr(error, "errno", None):
        case errno.EACCES | errno.ENOENT if is_service() and path is not None:
            remedy = f"Move it to {_service_home()}, the service's home directory"
            # The trailing slash lets a hidden directory itself, such as /root, match its prefix.
            return hint_if_hidden(f"{os.path.realpath(str(path))}/", remedy)
        case errno.EROFS:
            return _explain_read_only(path)
        case errno.EMFILE:
            limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            remedy = _unit_override("LimitNOFILE=4096") if is_service() else "run `ulimit -n 4096` first"
            return f". This process is limited to {limit} open files and connections; {remedy}"
        case _:
            return ""


def _explain_read_only(path: object) -> str:
    """Return the hint for a read-only file system. `path` is None if the file was already open."""
    if path is None:
        # A sandbox prevents opening a file, so it cannot explain a failed write to one that is already open.
        return f". The {_READ_ONLY_DISK}"
    real_path = Path(os.path.realpath(str(path)))
    is_in_service_home = real_path.is_relative_to(os.path.realpath(_service_home()))
    if is_service() and not is_in_service_home:
        remedy = _unit_override("ReadWritePaths=DIRECTORY")
        return f". Either the systemd unit forbids writing there ({remedy}), or the {_READ_ONLY_DISK}"
    if is_in_container():
        remedy = "If the container has no writable volume there, mount one at that path"
        return f". {remedy}. Otherwise the {_READ_ONLY_DISK}"
    return f". The {_READ_ONLY_DISK}"


def _service_home() -> Path:
    """Return the service's home, which is the first of the state directories that systemd lists."""
    directories = os.environ.get("STATE_DIRECTORY", "/var/lib/cmkms")
    return Path(directories.partition(":")[0])


def _unit_override(setting: str) -> str:
    """Return instructions for adding `setting` to this service's unit, which has the same name as its home."""
    home_name = _service_home().name
    unit = home_name if home_name in {"cmkms-relay", "kms-server"} else "cmkms"
    return f"run `sudo systemctl edit {unit}` and add this under [Service]: {setting}"
