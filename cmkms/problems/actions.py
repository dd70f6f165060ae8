"""Word an operator's actions, such as restarting the replica, for the platform that this process runs on.

A message names an `Action` instead of spelling out a command that only a host with systemd has. In a container, the
action is described in words, because a container knows neither its name nor what manages it.

The replicas of a cluster are assumed to share a platform. Anything else, such as the relay, another signer or a home
that is being prepared for another host, may run anywhere, so advice about it must hold on every platform.
"""

import os
import shlex
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path, PurePath
from typing import Final, NamedTuple

_SYSTEMD: Final = Path("/run/systemd/system")
"""Exists if systemd is running (sd_booted(3)), as it is in a system container."""
_CONTAINER_MARKERS: Final = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Files that Docker and Podman create inside a container."""
_SERVICE: Final = "cmkms"


class Platform(Enum):
    """What manages a process. A system container counts as a host, because it has systemd."""

    HOST = auto()
    CONTAINER = auto()
    KUBERNETES = auto()


def current_platform() -> Platform:
    is_service = "INVOCATION_ID" in os.environ  # See systemd.exec(5).
    if is_service or os.access(_SYSTEMD, os.F_OK):
        return Platform.HOST
    # By systemd's convention, this variable identifies a container, and an empty value denies being one.
    declared = os.environ.get("container")  # noqa: SIM112 - it is lowercase
    is_pod = "KUBERNETES_SERVICE_HOST" in os.environ
    has_marker = is_pod or any(path.exists() for path in _CONTAINER_MARKERS)
    is_container = has_marker if declared is None else bool(declared)
    if not is_container:
        return Platform.HOST
    return Platform.KUBERNETES if is_pod else Platform.CONTAINER


class _Wording(NamedTuple):
    """An action's template for each platform. Kubernetes defaults to `container`, with "pod" for `{container}`."""

    command: str = ""
    host: str = "run `{command}`"
    container: str = ""
    kubernetes: str = ""


class Action(Enum):
    """Something that an operator does differently on each platform, worded as an imperative clause."""

    START = _Wording(
        "sudo systemctl start {service}",
        container="start the {service} container",
        kubernetes="bring the {service} pod back up",
    )
    ENABLE = _Wording("sudo systemctl enable --now {service}", container="start the {service} {container}")
    RESTART = _Wording("sudo systemctl restart {service}", container="restart the {service} {container}")
    STOP = _Wording(
        "sudo systemctl stop {service}",
        container="stop the {service} container",
        kubernetes='follow "Commands that need a stopped replica" in configs/kubernetes/README.md',
    )
    DISABLE = _Wording(
        "sudo systemctl disable --now {service}",
        container="stop and remove the {service} container",
        kubernetes="permanently remove the {service} pod",
    )
    CHECK_STATE = _Wording("systemctl status {service}", container="check the state of the {service} {container}")
    READ_LOG = _Wording("journalctl -u {service}", "read `{command}`", "read the {service} {container}'s log")
    READ_LAST_LOG = _Wording(
        "journalctl -u {service} -n 20", "check `{command}`", "check the end of the {service} {container}'s log"
    )
    READ_KERNEL_LOG = _Wording("sudo dmesg", "check `{command}`", "check `dmesg` on the {container}'s host")
    FREE_SPACE = _Wording(
        "sudo journalctl --vacuum-size=100M",
        host="free up space outside the home, for example with `{command}`",
        container="free up space outside the home, or enlarge its volume",
    )
    USE_SERVICE_USER = _Wording(
        "sudo -u {service}", "prefix the command with `{command}`", "run the command as the {container}'s user"
    )
    REMOVE_MOUNTED_KEY = _Wording(
        host="remove it from wherever it is mounted from",
        container="remove it from wherever it is mounted from, and recreate the container",
        kubernetes="remove it from your manifests, apply them, restart the pods one at a time, and delete the old "
        "Secret",
    )

    # These are appended to a clause, so they start with their own punctuation. They are empty where they do not apply.
    ON_HOST = _Wording(host="", container=" on the {container}'s host")
    APPLY_CONFIG = _Wording(
        host="", kubernetes=" (edit config.toml in your manifests, apply them, and restart the pods one at a time)"
    )
    """Follows advice to change a replica's settings. A running pod never sees an edit to its config.toml."""
    IN_RELAY_MANIFEST = _Wording(host="", kubernetes=" (`relay.toml` in your manifests, if the relay is a sidecar)")
    IF_VOLUME_IS_NEW = _Wording(
        host="",
        kubernetes='. If this pod has lost its volume, follow "Recovering from a lost volume" in '
        "configs/kubernetes/README.md instead",
    )
    HOW_TO_STOP = _Wording(
        host="", kubernetes='. In a pod, follow "Commands that need a stopped replica" in configs/kubernetes/README.md'
    )

    @property
    def command(self) -> str:
        """The command that does this for a replica on a host."""
        return self.value.command.format(service=_SERVICE)

    def render(self, platform: Platform | None = None, service: str = "") -> str:
        """Word the action for `platform` and `service`, which default to the current platform and the replica."""
        wording = self.value
        service = service or _SERVICE
        match platform or current_platform():
            case Platform.HOST:
                return wording.host.format(command=wording.command.format(service=service))
            case Platform.CONTAINER:
                return wording.container.format(service=service, container="container")
            case Platform.KUBERNETES:
                return (wording.kubernetes or wording.container).format(service=service, container="pod")

    def render_line(self) -> str:
        """Word the action for a line of its own, which on a host is the bare command."""
        return self.command if current_platform() is Platform.HOST else self.render()


def user_prefix(user: str, platform: Platform) -> str:
    """Return the prefix that runs a command as the service's user. A container's commands already run as that user."""
    return f"sudo -u {shlex.quote(user)} " if platform is Platform.HOST else ""


def as_other_user(user: str, command: str) -> str:
    """Return what follows "run" in advice to run `command`, which is already quoted, as another user."""
    if current_platform() is not Platform.HOST:
        return f"`{command}` as user {user}"
    return f"`{user_prefix(user, Platform.HOST)}{command}`"


def is_mounted_read_only(path: PurePath) -> bool:
    """Return True if a file cannot be deleted from here. Such a key calls for `Action.REMOVE_MOUNTED_KEY`."""
    with suppress(OSError):
        return bool(os.statvfs(path).f_flag & os.ST_RDONLY)
    return False
