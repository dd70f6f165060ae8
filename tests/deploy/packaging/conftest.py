"""Fixtures for the packaging tests."""

import sys

import pytest

from tests.support.packaging.installation import REPOSITORY, run


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The wheel, built offline from the checkout with the locked version of hatchling."""
    target = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", target, cwd=REPOSITORY)
    [built] = target.iterdir()
    return built
