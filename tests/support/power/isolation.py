"""Run a power failure campaign in private namespaces, so that it leaves no mounts or processes behind."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.power.drive import Drive, DriveError

NOT_HERE = 3
"""Exit code if this machine cannot simulate power failures."""

_DIRECTORY_VARIABLE = "POWER_CAMPAIGN_DIRECTORY"
_APART = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc"),
)
"""A util-linux command prefix that runs a program in private mount and PID namespaces.

`setpriv` ties `unshare` to its parent's lifetime, and the kernel then kills everything in the namespace. The namespace
is created before anything is mounted, because a mount that another process has copied stays busy.
"""


def run_isolated(campaign):
    """Rerun this program in private namespaces, call `campaign` there with a directory, and return its exit code."""
    directory = os.environ.get(_DIRECTORY_VARIABLE)
    if why := _why_not(Path(directory, "trial")) if directory else _why_not_apart():
        sys.stderr.write(f"power is not cut here: {why}\n")
        return NOT_HERE
    if directory:
        return campaign(Path(directory))
    with TemporaryDirectory(prefix="cmkms-power-") as directory:
        command = [*_APART, sys.executable, *sys.orig_argv[1:]]
        environment = os.environ | {_DIRECTORY_VARIABLE: directory}
        return subprocess.run(command, stdin=subprocess.DEVNULL, env=environment, check=False).returncode


def _why_not_apart():
    """Return the reason that private namespaces are unavailable, or an empty string."""
    if os.geteuid() != 0:
        return "mounts and loop devices need root"
    missing = [name for name in ("setpriv", "unshare", "mount", "mkfs.ext4") if shutil.which(name) is None]
    if missing:
        return f"{', '.join(missing)} missing"
    tried = subprocess.run([*_APART, "true"], capture_output=True, text=True, check=False)
    return tried.stderr.strip() or f"unshare ended with {tried.returncode}" if tried.returncode else ""


def _why_not(folder):
    """Try one power cut, and return the reason it did not work or an empty string."""
    try:
        drive = Drive(folder, folder / "home")
        drive.cut()
        drive.restore()
    except (DriveError, OSError) as error:
        return str(error)
    return "" if drive.unsynced_lost else "a cut takes nothing away on this kernel"
