"""The command, commit and code digest that each campaign records with its result in docs/design/proof/."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

from cmkms import __version__
from release.proof import COVERAGE, digest

_REPOSITORY = Path(__file__).resolve().parents[2]
_DIGITS = 12


def _commit():
    if not (_REPOSITORY / ".git").exists():
        return __version__
    # Consider only the code that a campaign runs, so that its own output in docs/ does not count as a change.
    command = ("git", "status", "--porcelain=v2", "--branch", "--", "cmkms", "tests")
    try:
        said = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, text=True, check=True).stdout.splitlines()
    except OSError, subprocess.CalledProcessError:
        return __version__
    commit = said[0].removeprefix("# branch.oid ")[:_DIGITS]
    return commit if all(line.startswith("#") for line in said) else f"{commit} and changes"


COMMAND = shlex.join([".venv/bin/python", *sys.orig_argv[1:]])
"""This program's command line, as it would be typed in a fresh clone after `make venv`."""
COMMIT = _commit()
"""The commit at startup, plus "and changes" if the tree was dirty, or the version if git is unavailable."""
_DIGESTS = {patterns: digest(patterns) for patterns in set(COVERAGE.values())}
"""Taken at startup too, so that an edit during a long run cannot pass for code that was tested."""


def provenance(name):
    """Return the fields that say how the result `name` was obtained, and on which code."""
    return {"command": COMMAND, "commit": COMMIT, "digest": _DIGESTS[COVERAGE[f"docs/design/proof/{name}"]]}


def record_result(name, figures):
    """Write a test's result file to docs/design/proof/, or to the directory in `CMKMS_TEST_RESULTS`."""
    directory = Path(os.environ.get("CMKMS_TEST_RESULTS") or _REPOSITORY / "docs/design/proof")
    (directory / name).write_text(json.dumps(provenance(name) | figures, indent=2) + "\n")
