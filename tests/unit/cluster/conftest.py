"""Fixtures for the Raft and leader election tests."""

import pytest

from tests.sim.cluster.cluster import Cluster


@pytest.fixture
def cluster(tmp_path):
    """Three simulated replicas with a leader."""
    return Cluster(tmp_path).up()
