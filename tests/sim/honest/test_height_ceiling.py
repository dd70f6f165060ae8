"""Whole clusters: a request far above the chain is refused, and the real heights stay signable."""

import pytest

from cmkms.common.reports import RejectedBecause
from cmkms.core.guard.messages import Accept
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import rfc3339
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.honest.shorthands import DEPLOYMENTS, signing
from tests.support.votes import CHAIN, prevote

FAR = 5_000_000


def show_block(life, age=0.0):
    for process in life.cluster.running:
        report = OnChain(life.chain.height - 1, block_time=rfc3339(process.host.wall() - age))
        process.open_key.observe_report("sentry", report, ())


@DEPLOYMENTS
def test_far_request_is_refused_through_any_replica(tmp_path, size, threshold):
    life = signing(tmp_path, size, threshold)
    for name in life.cluster.hosts:
        show_block(life)
        life.node.connect(name)
        asked = life.node.ask(prevote(FAR))
        life.cluster.run(1)
        assert asked.answer.because is RejectedBecause.CEILING
        assert life.block()


def test_guards_refuse_a_far_request_from_a_faulty_replica(tmp_path):
    life = signing(tmp_path)
    show_block(life)
    faulty, *honest = life.cluster.running
    record = faulty.open_key.guard.record
    _, vote = hrs_and_sign_bytes(prevote(FAR))
    for process in honest:
        accept = Accept(1, 10**6, CHAIN, record.key_hash, record.roster_id, vote)
        life.cluster.links.send(faulty, process.host.name, accept)
    life.cluster.run(1)
    assert [process.open_key.guard.record.hrs.height for process in honest] == [3, 3]


@pytest.mark.parametrize("age", [60, 3600])
def test_lagging_sentry_does_not_stop_a_node_that_is_far_ahead_of_it(tmp_path, age):
    life = signing(tmp_path)
    show_block(life, age)
    life.chain.go_on(10 * age)
    assert life.block()
