#!/usr/bin/env python3
"""Print the version that a build of this source tree gets.

This is the rule for every kind of build: the release artifacts, the container image, and `pip`, `pipx` or `uv`
installing from the repository. It starts from the version that cmkms/__init__.py declares:

    0.1.0.dev1   becomes 0.1.0.dev1920+g1a2b3c4d, with the number of commits, so that later builds sort higher. A
                 shallow clone cannot count them and uses dev0.
    0.1.0        stays as it is, unless the tag v0.1.0 belongs to another commit. It then becomes 0.1.0+g1a2b3c4d.

Uncommitted changes to the package add the commit and ".dirty" to either form. A tree without git history keeps its
declared version, unless CMKMS_BUILD_VERSION overrides it. An sdist declares the version that it was built with.
"""

import os
import re
import subprocess
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).resolve().parents[1]
_COMMIT_DIGITS: Final = 8
"""A fixed length, because git's own abbreviation depends on which other objects a clone contains."""


def build_version() -> str:
    """Return the version for a build of the working tree."""
    source = (_ROOT / "cmkms/__init__.py").read_text(encoding="utf-8")
    declared: str = re.findall(r'(?m)^__version__ = "(.+)"$', source)[0]
    commit = _git("rev-parse", "--verify", "HEAD")
    if commit is None or "+" in declared:
        return os.environ.get("CMKMS_BUILD_VERSION") or declared

    dirty = _git("status", "--porcelain", "--untracked-files=normal", "--", "cmkms", "pyproject.toml")
    local = f"+g{commit[:_COMMIT_DIGITS]}{'.dirty' if dirty else ''}"
    release, is_development, _ = declared.partition(".dev")
    if is_development:
        is_shallow = _git("rev-parse", "--is-shallow-repository") == "true"
        return f"{release}.dev{0 if is_shallow else _git('rev-list', '--count', 'HEAD')}{local}"
    # A missing tag counts as a match, because `make release` builds before it tags.
    tagged = _git("rev-parse", "--verify", f"refs/tags/v{release}^{{commit}}") or commit
    return release if tagged == commit and not dirty else release + local


def _git(*arguments: str) -> str | None:
    """Return the output of a git command, or None if it fails or git is not installed."""
    # Naming the repository stops git from searching the parent directories and finding an unrelated one.
    command = ("git", "--git-dir=.git", "--work-tree=.", "--no-optional-locks", *arguments)
    try:
        return subprocess.run(command, cwd=_ROOT, capture_output=True, text=True, check=True).stdout.strip()
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None


if __name__ == "__main__":
    print(build_version())
