"""Fixtures for CLI tests: a clean environment and a temporary home directory."""

import os

import pytest

from tests.support.fake_replica import FakeReplica
from tests.support.operator import Operator


@pytest.fixture(autouse=True)
def _no_settings_from_elsewhere(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("CMKMS_", "COMETKMS_")):
            monkeypatch.delenv(name)


@pytest.fixture
def operator(tmp_path, cheap_encryption):
    return Operator(tmp_path / "home")


@pytest.fixture
def served():
    with FakeReplica() as running:
        yield running


@pytest.fixture
def ready(operator):
    """An operator whose home is configured as a standalone replica and has a key."""
    assert operator.init("--standalone").code == 0
    assert operator.at_home("key", "generate").code == 0
    return operator
