"""Decide whether a release can be installed on a host, and which of its distribution's packages that takes.

A `host` is the output of files/inspect.sh, with its `name`.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

Facts = Mapping[str, Any]

_ARCHITECTURES = ("x86_64", "aarch64")
_OLDEST_GLIBC = (2, 28)
"""The archive's wheels are built for manylinux_2_28."""
_NEEDED_MIB = 500
"""Room for the unpacked archive and one installation."""

# An unrelated repository may be broken, so a failed update is not fatal. On Ubuntu, needrestart would otherwise restart
# any service with an outdated library, including the node.
_APT = (
    "apt-get update; DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -o DPkg::Lock::Timeout=120 install -y"
)
_DNF = "dnf install -y"


def prerequisites(host: Facts) -> dict[str, object]:
    """Return the `packages` that the host lacks, the `command` that installs them, and any other `problems`."""
    family = set(host["os_family"].split())
    manager = _APT if family & {"debian", "ubuntu"} else _DNF if family & {"fedora", "rhel"} else ""
    packages = host["missing_tools"].split()
    problems = list(_platform_problems(host))
    if packages and not manager:
        problems.append(f"Install {' and '.join(packages)} on {host['name']}.")
    if not host["has_python"]:
        problems.append(f"Install Python 3.15 with its venv module on {host['name']} (see docs/INSTALL.md#python).")
    return {"packages": packages, "command": " ".join([manager, *packages]), "problems": problems}


def _platform_problems(host: Facts) -> Iterator[str]:
    name = host["name"]
    if host["architecture"] not in _ARCHITECTURES:
        yield f"The architecture of {name} is {host['architecture']}, but cmkms runs only on x86-64 and arm64."
    if _numbers(host["glibc"]) < _OLDEST_GLIBC:
        yield f"cmkms needs glibc 2.28 or later, which {host['os_name']} on {name} lacks. Upgrade the operating system."
    if host["free_mib"] < _NEEDED_MIB:
        yield f"{name} has {host['free_mib']} MiB free in /opt or /usr/local, but the installation needs {_NEEDED_MIB}."


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]+", version)))


class FilterModule:
    """The entry point through which Ansible loads the filter."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_prerequisites": prerequisites}
