import sys

import pytest

from tests.support.packaging.installation import REPOSITORY, run


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The wheel, built from the checkout by the locked hatchling without fetching anything."""
    target = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", target, cwd=REPOSITORY)
    [built] = target.iterdir()
    return built
