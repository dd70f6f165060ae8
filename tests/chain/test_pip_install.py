"""A plain `pip install` of the last commit yields a working signer. This test needs the package index."""

import sys

import pytest

from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.packaging.installation import REPOSITORY, CustomCluster, check_http, installed_cmkms, run

pytestmark = pytest.mark.realnode


@pytest.mark.timeout(600)
def test_cluster_installed_from_git_url_signs_blocks_and_serves_http(make_chain, tmp_path):
    venv = tmp_path / "venv"
    run(sys.executable, "-m", "venv", venv)
    run(venv / "bin" / "pip", "install", f"git+{REPOSITORY.as_uri()}")
    chain = make_chain(COMETBFT_0_38, Transport.TCP, made_of=CustomCluster, cmkms=installed_cmkms(venv))
    chain.start(height=5)
    check_http(chain.cluster)
    chain.check()
