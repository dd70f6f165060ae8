"""A retired key's guard records the retirement itself, so that it accepts no vote even if the key is served again."""

from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.support.votes import CHAIN


def test_retiring_a_key_ends_its_custody_on_every_replica(tmp_path):
    site = RotationCluster(tmp_path)
    site.rotate(site.names[0])
    guards = [process.replica.keys[CHAIN].guard for process in site.cluster.running]
    site.apply_transaction(NEXT)
    assert site.cluster.run(10, until=lambda: all(guard.record.is_exported for guard in guards))
