"""A deployment on a real cluster for each class of tests. tests/chain/README.md describes the cluster."""

import os
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.deploy.kubernetes.cluster import Cluster
from tests.deploy.kubernetes.network import Network
from tests.deploy.kubernetes.site import Site


@pytest.fixture(scope="session")
def kubeconfig():
    path = os.environ.get("CMKMS_TEST_KUBECONFIG")
    if not path:
        pytest.skip("set CMKMS_TEST_KUBECONFIG to the kubeconfig of a disposable cluster")
    return Path(path)


@pytest.fixture(scope="class")
def site(kubeconfig, tmp_path_factory):
    with ExitStack() as cleanup:
        cluster = Cluster(kubeconfig, tmp_path_factory.mktemp("site"), cleanup)
        yield Site(cluster, Network(cluster, tmp_path_factory.mktemp("nodes")))


@pytest.fixture
def budget(site, figure):
    """Return a context manager that limits the blocks missed from its start, or from `since`, until full recovery."""

    @contextmanager
    def limit(blocks, since=None):
        first = since or site.network.height() + 1
        yield
        site.wait_for_recovery()
        heights = range(first, site.network.height() + 1)
        missed = [*filter(site.network.has_missed, heights)]
        figure(f"missed {len(missed)} of {len(heights)} blocks (budget {blocks}, load {os.getloadavg()[0]:.1f})")
        assert len(missed) <= blocks, f"missed {missed}\n{site.cluster.describe()}"

    return limit
