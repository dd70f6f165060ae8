"""The supported Python: all files agree on the version, and `doctor` warns about an unsupported upgrade."""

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


def test_doctor_knows_the_pinned_python():
    assert (REPOSITORY / ".python-version").read_text() == "{}.{}\n".format(*host.NEWEST_PYTHON)


@pytest.mark.parametrize(
    "name",
    [
        *("pyproject.toml", "Dockerfile", "Makefile", "requirements/venv.sh"),
        *("release/build.sh", "release/install.sh"),
        *(f"release/debian/{name}" for name in ("control", "preinst", "triggers")),
        *(f"configs/ansible/roles/cmkms/{name}" for name in ("files/inspect.sh", "filter_plugins/prerequisites.py")),
        *("README.md", "CONTRIBUTING.md", "docs/INSTALL.md", "docs/secrets/DEVELOPERS.md"),
    ],
)
def test_file_names_only_the_supported_python(name):
    named = re.findall(r"(?i)(?:python|version)\W*(3)\.(\d\d)\b", (REPOSITORY / name).read_text())
    assert {(int(major), int(minor)) for major, minor in named} == {host.NEWEST_PYTHON}


@pytest.mark.parametrize(
    "script", ["release/install.sh", "release/debian/preinst", "configs/ansible/roles/cmkms/files/inspect.sh"]
)
def test_script_accepts_only_the_supported_python(script):
    assert f"sys.version_info[:2] != {host.NEWEST_PYTHON}" in (REPOSITORY / script).read_text()


@pytest.mark.parametrize(("candidate", "warned"), [("3.11.2-1+b1", False), ("3.15.1-2", False), ("3.16.0-1", True)])
def test_doctor_warns_about_pending_upgrade_to_unsupported_python(tmp_path, monkeypatch, candidate, warned):
    apt = tmp_path / "apt-cache"
    apt.write_text(f"#!/bin/sh\necho 'python3:'\necho '  Installed: 3.11.2-1+b1'\necho '  Candidate: {candidate}'\n")
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    monkeypatch.setattr(host.sys, "base_prefix", "/usr")
    found = [finding.text for finding in host._diagnose_next_python()]
    assert [("Upgrade cmkms first" in text) for text in found] == [True] * warned
