"""A replica that is connected but not a member gets no signature, and cannot move a guard."""

import pytest

from cmkms.cluster.peers.messages import RaftMessage, UnsignedHeight
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.replica.key.queries import is_left_out
from cmkms.signing.shares.cosigning import Cosign, Cosigned
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.machines import Machines
from tests.sim.cluster.operators import try_to_change
from tests.support.votes import CHAIN, prevote

MEMBERS = ("node-0", "node-1")
OUTSIDER = "node-2"


@pytest.fixture(params=["removed", "removed with shares", "another identity with a member's ID"])
def cluster(request, tmp_path, monkeypatch):
    if request.param.startswith("removed"):
        cluster = Cluster(tmp_path, threshold=2 * ("shares" in request.param)).up()
        for name in MEMBERS:
            assert try_to_change(cluster, name, *MEMBERS)["ok"]
    else:
        machines = Machines(tmp_path, 1, monkeypatch)
        machines.found((*MEMBERS, OUTSIDER))
        machines.replace(OUTSIDER)
        cluster = machines.cluster
        cluster.kill(*MEMBERS)
        cluster.start(*MEMBERS, OUTSIDER)
    cluster.run(5)
    assert cluster.ask(prevote(101)).signed
    assert cluster.process(OUTSIDER).replica.others.names == MEMBERS
    return cluster


def test_it_serves_no_node_and_gets_no_signature_if_it_does(cluster):
    assert is_left_out(cluster.process(OUTSIDER).open_key)
    cluster.sentries[0].connect(OUTSIDER)
    asked = cluster.sentries[0].ask(prevote(102))
    cluster.run(4)
    assert asked.answer is None


def test_it_gets_nothing_from_the_guards_or_the_replicated_state(cluster, monkeypatch):
    received = set()
    outsider = cluster.process(OUTSIDER)
    monkeypatch.setattr(outsider.network.handlers, "received", lambda _member, message: received.add(type(message)))
    assert cluster.ask(prevote(102)).signed
    for process in map(cluster.process, MEMBERS):
        key = process.open_key
        term = process.replica.leadership.term
        accept = Accept(1, term, CHAIN, key.files.key_hash, key.roster.id, vote_sign_bytes(CHAIN, prevote(103).vote))
        cosign = Cosign(attempt=3, epoch=1, signatories=(), extension=None, about=accept)
        for message in (accept, Peek(rpc=2, term=term, key_id=CHAIN), cosign):
            assert outsider.network.send(process.host.name, message)
    cluster.run(1)
    assert received
    assert received & {Answered, Peeked, Cosigned, RaftMessage} == set()
    assert {cluster.process(name).open_key.guard.record.hrs.height for name in MEMBERS} == {102}


def test_only_a_members_confirmation_counts(cluster):
    cluster.kill(*MEMBERS, machine=True)
    cluster.start(*MEMBERS)
    cluster.run(3)
    process = cluster.process(MEMBERS[0])
    before = process.open_key.guard.verifier.trust
    process.network.handlers.received(OUTSIDER, UnsignedHeight(CHAIN, 102, by_operator=True))
    assert process.open_key.guard.verifier.trust == before
    process.open_key.skipped_heights.confirm_unsigned(102)
    assert process.open_key.guard.verifier.trust != before
