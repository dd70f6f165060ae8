"""Records how the result of a campaign was made. Each campaign writes this into its file in docs/proof/."""

import shlex
import subprocess
import sys
from pathlib import Path

from cmkms import __version__

_REPOSITORY = Path(__file__).resolve().parents[2]
_DIGITS = 12


def _commit():
    if not (_REPOSITORY / ".git").exists():
        return __version__
    # The code that a campaign runs. Its own result in docs/ is no change of the code.
    command = ("git", "status", "--porcelain=v2", "--branch", "--", "cmkms", "tests")
    try:
        said = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, text=True, check=True).stdout.splitlines()
    except (OSError, subprocess.CalledProcessError):
        return __version__
    commit = said[0].removeprefix("# branch.oid ")[:_DIGITS]
    return commit if all(line.startswith("#") for line in said) else f"{commit} and changes"


COMMAND = shlex.join([".venv/bin/python", *sys.orig_argv[1:]])
"""The command line of this program, as it is typed in a fresh clone after `make venv`."""
COMMIT = _commit()
"""The commit at the start, "and changes" if files differed from it; the version if there is no git."""
