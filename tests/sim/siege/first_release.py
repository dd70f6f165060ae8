"""Import the first release under another package name, to simulate replicas that deal shares to any recipient."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.markdown import repository
from tests.support.releases import Build

_NAME = "released_cmkms"
_IMPORT = re.compile(r"^(\s*(?:from|import) )cmkms\b", re.MULTILINE)
_FOLDER = TemporaryDirectory(prefix="cmkms-released-")


@cache
def _unpack():
    """Make the release importable, raising `CalledProcessError` if this checkout lacks the commit."""
    packed = subprocess.run(
        ["git", "archive", Build.FIRST_RELEASE, "cmkms"], cwd=repository(), capture_output=True, check=True
    )
    subprocess.run(["tar", "-x", "-C", _FOLDER.name], input=packed.stdout, check=True)
    source = Path(_FOLDER.name, "cmkms").rename(Path(_FOLDER.name, _NAME))
    for path in source.rglob("*.py"):
        path.write_text(_IMPORT.sub(rf"\1{_NAME}", path.read_text(encoding="utf-8")), encoding="utf-8")
    sys.path.append(_FOLDER.name)


def released(module):
    """Return a module from that release, such as `replica.sharing`."""
    _unpack()
    return importlib.import_module(f"{_NAME}.{module}")
