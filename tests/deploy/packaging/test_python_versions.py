"""Supported Python versions: all files agree on the range, and `doctor` warns about an unsupported upgrade."""

import re
import sys
from pathlib import Path

import pytest

from cmkms.diagnosis.doctor import host
from tests.support.packaging.installation import check_cluster

REPOSITORY = Path(__file__).resolve().parents[3]
WITHOUT_OPTIONAL_CALLS = """
import os, runpy
for name in ("memfd_create", "MFD_CLOEXEC", "pidfd_open", "getrandom", "copy_file_range"):
    vars(os).pop(name, None)
runpy.run_module("cmkms", run_name="__main__")
"""
"""Runs cmkms without the calls that are missing from Pythons built for an old glibc or kernel, like conda-forge's."""


async def test_cluster_runs_on_python_without_memfd_create(tmp_path):
    await check_cluster((sys.executable, "-c", WITHOUT_OPTIONAL_CALLS), tmp_path)


def test_all_files_agree_on_newest_supported_python():
    major, minor = host.NEWEST_PYTHON
    newest = f"{major}.{minor}"
    wheels = re.search(
        r"^pythons=\$\{PYTHONS:-(.*)\}$", (REPOSITORY / "release" / "build.sh").read_text(), re.MULTILINE
    )
    assert wheels[1].split()[-1] == newest
    for script in ("release/install.sh", "configs/ansible/roles/cmkms/files/inspect.sh"):
        assert f"sys.version_info < ({major}, {minor + 1})" in (REPOSITORY / script).read_text()
    assert re.findall(r"Python :: (3\.\d+)", (REPOSITORY / "pyproject.toml").read_text())[-1] == newest
    for page in ("README.md", "CONTRIBUTING.md", "docs/INSTALL.md"):
        assert f"Python 3.11 to {newest}" in (REPOSITORY / page).read_text()


@pytest.mark.parametrize(("candidate", "warned"), [("3.11.2-1+b1", False), ("3.14.4-1", False), ("3.15.1-2", True)])
def test_doctor_warns_about_pending_upgrade_to_unsupported_python(tmp_path, monkeypatch, candidate, warned):
    apt = tmp_path / "apt-cache"
    apt.write_text(f"#!/bin/sh\necho 'python3:'\necho '  Installed: 3.11.2-1+b1'\necho '  Candidate: {candidate}'\n")
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    monkeypatch.setattr(host.sys, "base_prefix", "/usr")
    found = [finding.text for finding in host._diagnose_next_python()]
    assert [("Upgrade cmkms first" in text) for text in found] == [True] * warned
