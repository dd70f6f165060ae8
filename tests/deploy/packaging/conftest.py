"""Fixtures for the packaging tests."""

import os
import sys
from pathlib import Path

import pytest

from tests.support.packaging.installation import REPOSITORY, run


@pytest.fixture(autouse=True)
def python3_on_path(monkeypatch):
    """The release scripts run `python3`, which a host that has only `python3.15` lacks."""
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{Path(sys.executable).parent}")


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The wheel, built offline from the checkout with the locked version of hatchling."""
    target = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", target, cwd=REPOSITORY)
    [built] = target.iterdir()
    return built
