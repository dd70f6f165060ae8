"""The previous release, the only other commit that the tests run, and how to extract it from the git history."""

import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from judge.signer_process import environment
from tests.support.fork_server import ForkServer, launch

_REPOSITORY = Path(__file__).resolve().parents[2]
NOW = (sys.executable, "-m", "cmkms")
"""The command that runs this checkout."""
PREVIOUS = "6989cb5f"
"""The release from which every test of an upgrade or a mixed cluster starts."""
_server_for = cache(ForkServer)


def extract(commit, folder, *paths):
    """Extract these paths of a commit into `folder`.

    If the commit is missing, as in a shallow clone, the test is skipped. In CI it fails instead, because upgrades must
    be tested there.
    """
    packed = subprocess.run(["git", "archive", commit, *paths], cwd=_REPOSITORY, capture_output=True, check=False)
    if packed.returncode:
        why = f"this checkout has no commit {commit}, so no upgrade can be tested: run `git fetch --unshallow`"
        (pytest.fail if os.environ.get("CI") else pytest.skip)(why)
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)


def unpack(commit, folder):
    """Extract a commit's package into `folder`, with the docs that it links to."""
    extract(commit, folder, "cmkms", "docs")


def command_of(commit, source):
    """Extract a commit into `source` and return the command that runs it."""
    unpack(commit, source)
    run = "import sys; sys.path.insert(0, sys.argv.pop(1)); from cmkms.__main__ import main; main()"
    return sys.executable, "-c", run, str(source)


def fork(program, arguments, output):
    """Start `NOW` or a command from `command_of` through a fork server, so that its modules are imported only once."""
    if program == NOW:
        return launch(program, arguments, output, output)
    return _server_for(program[-1]).start(arguments, output, output, environment(), Path.cwd())
