"""Tests for the simulator's own faults: power failures on small files, and duplicated or reordered messages."""

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.disks import HostDisk
from tests.support.votes import precommit


class TestSmallFiles:
    """Small files hold markers, membership changes, the last signature, and the Raft term and vote."""

    def test_written_file_survives_power_failure(self, tmp_path):
        disk = HostDisk()
        path = tmp_path / "marker"
        disk.create(path, b"old")
        disk.create(path, b"new")
        disk.cut_power()
        assert path.read_bytes() == b"new"


@pytest.mark.parametrize("seed", range(1, 4))
def test_duplicated_and_reordered_messages_do_not_affect_signing(tmp_path, seed):
    cluster = Cluster(tmp_path, seed=seed).up()
    ways = [way for pair in cluster.links.all_pairs() for way in cluster.links.ways(*pair)]
    cluster.links.strays.renewed.update(dict.fromkeys(ways, 0.2))
    cluster.links.strays.late.update(dict.fromkeys(ways, 0.02))
    for height in range(10, 40):
        assert cluster.ask(precommit(height), within=1.0).signed
