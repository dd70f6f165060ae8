"""Check that the installed pysyncobj is the audited version. If not, review the diff and docs/design/adr/0009."""

import shutil
import sys
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

import pytest

from cmkms.cluster.pysyncobj_audit import AUDITED_SHA256, AUDITED_VERSION, check_audited, source_digest
from cmkms.core.errors import OperatorError


def installed():
    spec = find_spec("pysyncobj")
    return Path(spec.origin).parent


def test_installed_source_matches_audit():
    assert version("pysyncobj") == AUDITED_VERSION
    assert source_digest(installed()) == AUDITED_SHA256
    check_audited()


@pytest.fixture
def copy(tmp_path, monkeypatch):
    package = tmp_path / "pysyncobj"
    shutil.copytree(installed(), package, ignore=shutil.ignore_patterns("__pycache__"))
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    for name in [name for name in sys.modules if name == "pysyncobj" or name.startswith("pysyncobj.")]:
        monkeypatch.delitem(sys.modules, name)
    return package


def test_modified_source_file_is_refused(copy):
    path = copy / "journal.py"
    path.write_bytes(path.read_bytes().replace(b"1024", b"1025", 1))
    with pytest.raises(
        OperatorError, match=r"the pysyncobj in .*pysyncobj is not .* install exactly pysyncobj==0\.3\.17"
    ):
        check_audited()


def test_missing_package_is_refused(copy, monkeypatch):
    monkeypatch.setattr(sys, "path", [])
    with pytest.raises(OperatorError, match="pysyncobj is not installed; install exactly"):
        check_audited()
