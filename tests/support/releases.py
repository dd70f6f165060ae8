"""The earlier builds that the tests use, and how to extract them from the git history.

CONTRIBUTING.md, under "Compatibility", says which build a test should use.
"""

import os
import subprocess
import sys
from enum import StrEnum, unique
from functools import cache
from pathlib import Path

import pytest

from judge.signer_process import environment
from tests.support.fork_server import ForkServer, launch

_REPOSITORY = Path(__file__).resolve().parents[2]
NOW = (sys.executable, "-m", "cmkms")
"""The command that runs this checkout."""
_server_for = cache(ForkServer)


@unique
class Build(StrEnum):
    """Every earlier commit that a test uses, oldest first, with what it is kept for. All but the first were released.

    "Replies" are a build's replies on the control socket, which `tests/data/control-protocol.json` records by commit.
    """

    GUARD_RECORD_V1 = "6bf9bd4"
    """Stores version 1 of the guard's record. Its peers must refuse to change the peer list or to rotate a key."""
    FIRST_RELEASE = "3aa9721"
    """Stores the first shares, encrypted keys and key server homes. Deals shares to any recipient. Replies."""
    WITHOUT_MEMBERSHIP_ELECTIONS = "5953896"
    """Changes membership without elections, and predates the relay, which it dials like a node. Replies."""
    SECOND_CONTROL_REPLIES = "c299a43e"
    """Replies only."""
    THIRD_CONTROL_REPLIES = "46d24ced"
    """Replies only."""
    WITHOUT_KEY_IDS = "b6824f0b"
    """Stores chain IDs such as `net#2`, which now look like key IDs. Sends older peer and relay messages. Replies."""
    WITHOUT_KEY_STATES = "dfe574fd"
    """Stores the first rotated keys, and diverging publications. Its homes predate the playbook. Replies."""
    WITHOUT_CUSTODY_COUNTER = "dc1fc9ad"
    """Stores the first discarded keys and saved contacts, and undated watermark resets. Its playbook and scripts."""
    GUARD_RECORD_V2 = "860733bd"
    """Stores version 2 of the guard's record, and publications without their revocations. Its scripts."""
    WITHOUT_RELAY_HANDOVER = "5922f8e7"
    """Stores the first revocations and rejected logins."""
    WITHOUT_REJECTION_REASONS = "a22300ff"
    """Extends those revocations and logins. Its relay rejects without a reason, and its manifests have no relay."""
    FOURTH_CONTROL_REPLIES = "deacd5e5"
    """Replies only."""
    PREVIOUS = "b24d06f3"
    """The previous release, from which every general test of an upgrade or a mixed cluster starts."""


def previous_and(build, *marks):
    """Run a test with the previous release as `build`, and again, with `marks`, with an older build that it covers."""
    older = pytest.param(build, id=build.name.lower(), marks=marks)
    return pytest.mark.parametrize("build", [pytest.param(Build.PREVIOUS, id="previous"), older])


def unpack(commit, folder):
    """Extract a commit's package into `folder`, along with the docs that it links to.

    If the commit is missing, as in a shallow clone, the test is skipped. In CI it fails instead, because upgrades must
    be tested there.
    """
    packed = subprocess.run(
        ["git", "archive", commit, "cmkms", "docs"], cwd=_REPOSITORY, capture_output=True, check=False
    )
    if packed.returncode:
        why = f"this checkout has no commit {commit}, so no upgrade can be tested: run `git fetch --unshallow`"
        (pytest.fail if os.environ.get("CI") else pytest.skip)(why)
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)


def command_of(commit, source):
    """Extract an earlier release into `source` and return the command that runs it."""
    unpack(commit, source)
    run = "import sys; sys.path.insert(0, sys.argv.pop(1)); from cmkms.__main__ import main; main()"
    return sys.executable, "-c", run, str(source)


def fork(program, arguments, output):
    """Start `NOW` or a command from `command_of` through a fork server, so that its modules are imported only once."""
    if program == NOW:
        return launch(program, arguments, output, output)
    return _server_for(program[-1]).start(arguments, output, output, environment(), Path.cwd())
