"""Fixtures for the deployment recipes."""

import pytest

from tests.support.packaging.dockerfile_steps import Stage, build
from tests.support.packaging.installation import REPOSITORY


@pytest.fixture(scope="session")
def image(tmp_path_factory) -> Stage:
    """The emulated result of `docker build -t cmkms .`."""
    return build(REPOSITORY / "Dockerfile", tmp_path_factory.mktemp("image"))
