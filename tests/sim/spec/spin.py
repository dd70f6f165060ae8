"""Locate Spin, or download Debian's package and unpack it into the project's cache without installing it.

apt uses the host's configured repositories and verifies the download as usual. Root is not required.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

__all__ = ["MissingError", "compiler", "spin"]

_CACHE: Final = Path(os.environ.get("CMKMS_TEST_CACHE") or Path(__file__).resolve().parents[3] / ".cache") / "spin"
_SECONDS: Final = 300
"""Timeout for one apt command. A host with no package lists first has to download about 10 MB."""
_APT: Final = """\
Dir::Cache "{scratch}/cache";
Acquire::Languages "none";
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
"""
"""apt settings that confine its writes to a scratch directory and disable the host's update hooks."""
_OWN_LISTS: Final = """\
Dir::State "{scratch}/state";
Dir::State::status "/var/lib/dpkg/status";
"""


class MissingError(Exception):
    """A tool is missing and cannot be downloaded. The message says which one, why, and what to install."""


def compiler() -> str:
    """Return the path of a C compiler, or raise `MissingError`."""
    found = shutil.which("cc")
    if found is None:
        raise MissingError("there is no C compiler, `cc` (Debian, Ubuntu: apt install gcc)")
    return found


def spin() -> str:
    """Return the path of Spin, downloading it if necessary, or raise `MissingError`."""
    fetched = _CACHE / "spin"
    if found := shutil.which("spin") or shutil.which(fetched):
        return found
    apt = shutil.which("apt-get")
    unpack = shutil.which("dpkg-deb")
    if apt is None or unpack is None:
        raise MissingError("there is no `spin`, and no apt to fetch it with (https://spinroot.com)")
    _CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=_CACHE, prefix="fetching.") as name:
        scratch = Path(name)
        _run(scratch, unpack, "--extract", str(_package(apt, scratch)), name)
        # Rename atomically, so that a concurrent run never sees a partial file.
        (scratch / "usr" / "bin" / "spin").replace(fetched)
    return str(fetched)


def _package(apt: str, scratch: Path) -> Path:
    settings = scratch / "apt.conf"
    settings.write_text(_APT.format(scratch=scratch))
    command = (apt, "--config-file", str(settings))
    try:
        _run(scratch, *command, "download", "spin")
    except MissingError:  # The host's package lists are outdated or missing.
        settings.write_text((_APT + _OWN_LISTS).format(scratch=scratch))
        (scratch / "state" / "lists" / "partial").mkdir(parents=True)
        _run(scratch, *command, "update")
        _run(scratch, *command, "download", "spin")
    return next(scratch.glob("spin_*.deb"))


def _run(folder: Path, *command: str) -> None:
    try:
        done = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=_SECONDS, check=False, stdin=subprocess.DEVNULL
        )
    except subprocess.TimeoutExpired:
        why = f"{Path(command[0]).name} did not end within {_SECONDS} s"
    else:
        if done.returncode == 0:
            return
        why = (done.stderr.strip() or "no reason given").splitlines()[-1]
    raise MissingError(f"there is no `spin`, and it could not be fetched (is there a network?): {why}")
