"""`tests/support/releases.py` is the only place where the tests and CI name a commit."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support import releases
from tests.support.markdown import repository

HASH = re.compile(r"\b[0-9a-f]{7,40}\b")


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=repository(), capture_output=True, text=True, check=False).stdout


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    """The full hashes of this checkout's commits, oldest first."""
    releases.unpack(releases.PREVIOUS, tmp_path_factory.mktemp("previous"))  # This rules out a shallow clone.
    return git("rev-list", "--reverse", "--topo-order", "HEAD").split()


def test_no_other_file_names_a_commit(history):
    abbreviations = {commit[:length] for commit in history for length in range(7, 41)}
    # Recorded data may say which build produced it.
    files = {repository() / name for name in git("ls-files", "tests", ".ci", ".github", ":!tests/data").splitlines()}
    files.remove(Path(releases.__file__).resolve())
    named = {(file, word) for file in files for word in HASH.findall(file.read_text(errors="replace"))}
    assert {(file, word) for file, word in named if word in abbreviations} == set()
