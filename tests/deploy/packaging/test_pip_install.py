"""Installation with plain pip, from a git URL. This needs the package index: run it with `make test-install`.

test_version_range.py covers the wheel.
"""

import subprocess
import sys

import pytest

from tests.support.packaging.installation import COMMAND_SECONDS, REPOSITORY, check_cluster, installed_cmkms, run

pytestmark = [pytest.mark.install, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def venv(tmp_path_factory):
    """A new environment with the latest commit and none of its extras."""
    venv = tmp_path_factory.mktemp("pip")
    run(sys.executable, "-m", "venv", venv)
    run(venv / "bin" / "pip", "install", "--no-compile", f"git+{REPOSITORY.as_uri()}")
    return venv


async def test_three_replicas_sign_and_serve_http(venv, tmp_path):
    await check_cluster(installed_cmkms(venv), tmp_path)


def test_advised_command_installs_the_secrets_extra(venv):
    command = (*installed_cmkms(venv), "kms-client", "--help")
    refused = subprocess.run(command, capture_output=True, text=True, check=False, timeout=COMMAND_SECONDS)
    _, _, advice = refused.stderr.partition(" is not installed; run ")
    assert advice.startswith(str(venv)), refused.stderr
    run("sh", "-ec", advice)
    assert "Usage:" in run(*command)
