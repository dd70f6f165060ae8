"""Simulate power failures and print the results as JSON.

Usage: `python -m tests.faults.power --scenario all --replicas 3 --cuts 50`. Requires root for mounts and loop devices,
which it creates in private namespaces. Exits with 4 at the first violation, or with 3 and a reason if this machine
cannot simulate power failures.
"""

import argparse
import asyncio
import json
import os
import shutil
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.faults.power.drive import Drive, DriveError
from tests.faults.power.harness import PowerCutHarness
from tests.faults.power.scenarios import SCENARIOS

NOT_HERE = 3
"""Exit code if this machine cannot simulate power failures."""
VIOLATED = 4
"""Exit code for a violation. Python already uses 1 for an uncaught exception."""

_WITHOUT_SYNC = Path(__file__).with_name("without_sync.py")

_APART = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc"),
)
"""A util-linux command prefix that runs a program in private mount and PID namespaces.

`setpriv` ties `unshare` to its parent's lifetime, and the kernel then kills everything in the namespace. The namespace
is created before anything is mounted, because a mount that another process has copied stays busy.
"""


def main(arguments):
    """Run the campaign in private namespaces and return the exit code."""
    given = _parse(arguments)
    if given.inside is not None:
        return _inside(given)
    why = _why_not_apart()
    if why:
        sys.stderr.write(f"power is not cut here: {why}\n")
        return NOT_HERE
    with TemporaryDirectory(prefix="cmkms-power-") as folder:
        command = [*_APART, sys.executable, "-m", "tests.faults.power", *arguments, "--inside", folder]
        return subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode


def _why_not_apart():
    """Return the reason that private namespaces are unavailable, or an empty string."""
    if os.geteuid() != 0:
        return "mounts and loop devices need root"
    missing = [name for name in ("setpriv", "unshare", "mount", "mkfs.ext4") if shutil.which(name) is None]
    if missing:
        return f"{', '.join(missing)} missing"
    tried = subprocess.run([*_APART, "true"], capture_output=True, text=True, check=False)
    return tried.stderr.strip() or f"unshare ended with {tried.returncode}" if tried.returncode else ""


def _parse(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.faults.power", description=__doc__)
    parser.add_argument("--scenario", choices=sorted(SCENARIOS), default="all")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--cuts", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--without-sync", action="store_true", help="break the signer: it never syncs once it is activated"
    )
    parser.add_argument("--lying", action="append", default=[], metavar="REPLICA", help="its drive ignores flushes")
    parser.add_argument("--out", type=Path, help="write the tally there after each cut, too")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    return parser.parse_args(arguments)


def _inside(given):
    folder = Path(given.inside)
    why = _why_not(folder / "trial")
    if why:
        sys.stderr.write(f"power is not cut here: {why}\n")
        return NOT_HERE
    tally = asyncio.run(_play(given, folder))
    sys.stdout.write(_rendered(tally))
    return VIOLATED if tally.violations else 0


def _why_not(folder):
    """Try one power cut, and return the reason it did not work or an empty string."""
    try:
        drive = Drive(folder, folder / "home")
        drive.cut()
        drive.restore()
    except (DriveError, OSError) as error:
        return str(error)
    return "" if drive.unsynced_lost else "a cut takes nothing away on this kernel"


async def _play(given, folder):
    broken = given.without_sync
    async with PowerCutHarness(folder, given.replicas, given.seed, lying=given.lying, nothing_survives=broken) as stage:
        if broken:
            for member in stage.members:
                stage.cluster.kill(member)
                stage.cluster.replica(member).program = (sys.executable, str(_WITHOUT_SYNC))
            stage.cluster.start_all()
            await stage.sign_next()
        for _ in range(given.cuts):
            await SCENARIOS[given.scenario](stage)
            tally = stage.result()
            if given.out is not None:
                given.out.write_text(_rendered(tally), encoding="utf-8")
            if tally.violations:
                break
        return stage.result()


def _rendered(tally):
    return json.dumps(asdict(tally), indent=2) + "\n"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
