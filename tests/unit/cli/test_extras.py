"""The advice for a missing library of the `secrets` extra."""

import re
import sys

import pytest

from cmkms.cli.extras import missing_dependency
from tests.support.markdown import repository

PAIRING = "py_arkworks_bls12381"
PYTHON = "'/opt/my cmkms/bin/python'"


@pytest.fixture(autouse=True)
def arm64_installation(monkeypatch):
    monkeypatch.setattr(sys, "executable", "/opt/my cmkms/bin/python")
    monkeypatch.setattr("platform.machine", lambda: "aarch64")


def test_extra_is_installed_into_the_running_environment():
    assert str(missing_dependency("httpx")) == f"httpx is not installed; run {PYTHON} -m pip install 'cmkms[secrets]'"


def test_pairing_library_is_built_into_the_running_environment_on_arm64():
    advice = str(missing_dependency(PAIRING))
    assert "install Rust" in advice
    assert advice.endswith(f"| {PYTHON} -m pip install -r /dev/stdin")


def test_pairing_library_comes_with_the_extra_on_x86_64(monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    assert str(missing_dependency(PAIRING)).endswith("pip install 'cmkms[secrets]'")


def test_build_is_pinned_to_a_version_and_hash_in_the_lock():
    pin, digest = re.search(r"echo '(\S+) (\S+)'", str(missing_dependency(PAIRING))).groups()
    lock = (repository() / "requirements/runtime.txt").read_text().replace("\\\n", "")
    [entry] = [line for line in lock.splitlines() if line.startswith(f"{pin} ")]
    assert digest in entry.split()


@pytest.mark.parametrize("name", ["httpx", PAIRING])
def test_environment_without_pip_gets_it_first(monkeypatch, name):
    monkeypatch.setitem(sys.modules, "pip", None)
    assert f" {PYTHON} -m ensurepip && " in str(missing_dependency(name))
