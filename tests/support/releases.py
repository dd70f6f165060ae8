"""The package of an earlier release, from the git history."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

_REPOSITORY = Path(__file__).resolve().parents[2]
NOW = (sys.executable, "-m", "cmkms")
"""The command of this checkout."""
LAST_RELEASE = "6bf9bd4"
"""The commit that operators upgrade from."""


def unpack(commit, folder):
    """Unpack the package of this commit into a folder, with the manual, to which it has links.

    A shallow clone has no history. The test is skipped there, but fails in CI, which has to test upgrades.
    """
    packed = subprocess.run(
        ["git", "archive", commit, "cmkms", "docs"], cwd=_REPOSITORY, capture_output=True, check=False
    )
    if packed.returncode:
        why = f"this checkout has no commit {commit}, so no upgrade can be tested: run `git fetch --unshallow`"
        (pytest.fail if os.environ.get("CI") else pytest.skip)(why)
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)


def command_of(commit, source):
    """Return the command of an earlier release, which runs from its own source in this folder."""
    unpack(commit, source)
    run = "import sys; sys.path.insert(0, sys.argv.pop(1)); from cmkms.__main__ import main; main()"
    return sys.executable, "-c", run, str(source)
