"""Tests for a membership change after a crash left one guard holding a vote that was never signed.

A node that still needs that vote must get it, unless another signer has used the key in the meantime.
"""

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import (
    change,
    copy_state,
    import_state_file,
    leave_a_vote,
    renew_guard,
    write_state,
)
from tests.support.votes import BLOCK_B, CHAIN, precommit


class Unsigned:
    """A restarted cluster in which one guard holds an unsigned vote at height 101 and another guard was lost."""

    def __init__(self, folder):
        self.cluster = Cluster(folder).up()
        leave_a_vote(self.cluster, 101)
        self.cluster.heal()
        self.cluster.run(2)
        hosts = self.cluster.hosts
        self.holds = next(name for name, host in hosts.items() if host.watermark[0].height == 101)
        self.other, renewed = (name for name in hosts if name != self.holds)
        renew_guard(self.cluster, renewed)

    def change(self, driver):
        change(self.cluster, driver)
        reported = operate(self.cluster.process(self.other).replica, {"do": "progress", "chain": CHAIN})
        assert (reported["generation"], reported["why"], reported["left_behind"]) == (2, "", [])


@pytest.fixture
def unsigned(tmp_path):
    return Unsigned(tmp_path)


@pytest.mark.parametrize("which", [0, 1])
def test_unsigned_vote_is_signed_after_membership_change(unsigned, which):
    unsigned.change((unsigned.holds, unsigned.other)[which])
    assert unsigned.cluster.ask(precommit(101)).signed


def test_unsigned_vote_is_refused_if_another_signer_signed_that_height(unsigned):
    cluster = unsigned.cluster
    host = unsigned.cluster.hosts[unsigned.other]
    cluster.judge.signed_elsewhere(copy_state(host, 101, BLOCK_B))
    cluster.run(1)
    unsigned.change(unsigned.other)
    assert [cluster.ask(precommit(height)).signed for height in (101, 102, 103)] == [False, False, True]


def test_guards_above_unsigned_vote_keep_their_watermark(unsigned):
    cluster = unsigned.cluster
    for name in (unsigned.holds, unsigned.other):
        write_state(cluster.hosts[name], 200)
        import_state_file(cluster, cluster.hosts[name])
    cluster.run(2)
    unsigned.change(unsigned.other)
    assert not cluster.ask(precommit(101)).signed
    assert not cluster.ask(precommit(201)).signed
    assert cluster.ask(precommit(202)).signed
