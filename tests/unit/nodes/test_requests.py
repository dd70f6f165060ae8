"""Request handling on a node connection: each request gets one reply of the right type, in order."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from cmkms.core.guard.observation import ChainObservation
from cmkms.nodes.connection import MAX_QUEUED_EVENTS
from cmkms.nodes.connection_errors import ConnectionProblemKind
from cmkms.nodes.rpc_observer import pack
from cmkms.privval.messages import PingRequest as ProductPing
from cmkms.privval.messages import encode_request
from judge.chain import ChainPlan, block_id, run_chain
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.protobuf import delimited
from judge.values import NIL_BLOCK, BlockID, MessageType, Proposal, Time, Vote
from judge.wire import (
    ErrorReply,
    Kind,
    PingReply,
    PingRequest,
    PubKeyReply,
    PubKeyRequest,
    SignProposalRequest,
    SignVoteRequest,
    VoteReply,
)
from tests.support.node_peers import address_of
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN, KEY
from tests.unit.nodes.link_harness import NOW, vote

ANSWER_LIMIT = 300


@pytest.fixture(params=["tcp", "unix"])
def where(request, tmp_path):
    return "tcp://127.0.0.1:0" if request.param == "tcp" else f"unix://{tmp_path}/node.sock"


@asynccontextmanager
async def served(seat, where, oracle=None):
    node = SimulatedNode(where, CHAIN, witness=oracle)
    node.knows(KEY.pub_key)
    await node.start()
    async with seat.dialling(address_of(node.address)):
        yield node
    await node.stop()


async def test_chain_is_signed_without_violations(seat, where):
    oracle = Oracle([CHAIN])
    async with served(seat, where, oracle) as node:
        steps = [step async for step in run_chain(node, ChainPlan(first_height=10, heights=8, late_round_every=3))]
    assert oracle.violations == []
    assert oracle.signed == len(steps) >= 24
    assert node.endpoint.accepted == 1


async def test_each_signature_emits_a_complete_event(seat):
    async with served(seat, "tcp://127.0.0.1:0") as node:
        await node.sign_proposal(Proposal(10, 0, block_id=block_id(10, 0), time=NOW))
        await node.sign_vote(vote())
        await node.sign_vote(vote(MessageType.PRECOMMIT, block=NIL_BLOCK))
    assert [(event.kind, event.step, event.result) for event in seat.signs] == [
        ("proposal", 1, "signed"),
        ("prevote", 2, "signed"),
        ("precommit", 3, "signed"),
    ]
    assert {(event.chain_id, event.height, event.round, event.who) for event in seat.signs} == {
        (CHAIN, 10, 0, node.address)
    }
    assert [event.block_hash for event in seat.signs] == [block_id(10, 0).hash, block_id(10, 0).hash, b""]
    assert all(0 < event.seconds < 5 for event in seat.signs)


async def test_public_key_request_for_wrong_chain_fails_and_connection_stays_open(seat):
    async with served(seat, "tcp://127.0.0.1:0") as node:
        with pytest.raises(RemoteSignerError) as refusal:
            await node.pub_key("other-1")
        assert CHAIN not in str(refusal.value)
        assert await node.boot() == KEY.pub_key
        assert node.endpoint.accepted == 1


async def test_conflict_fails_with_a_reason_and_connection_stays_open(seat, where):
    async with served(seat, where) as node:
        await node.sign_vote(vote())
        with pytest.raises(RemoteSignerError, match="conflicting data"):
            await node.sign_vote(vote(block=block_id(10, 1)))
        await node.sign_vote(vote(MessageType.PRECOMMIT))
        assert node.endpoint.accepted == 1
    assert [(event.result, event.reason) for event in seat.signs][1] == ("refused", "conflict")


BAD_REQUESTS = [
    (SignVoteRequest(CHAIN, vote(MessageType.UNKNOWN)), Kind.SIGN_VOTE),
    (SignVoteRequest(CHAIN, vote(height=0)), Kind.SIGN_VOTE),
    (SignVoteRequest(CHAIN, vote(height=-5)), Kind.SIGN_VOTE),
    (SignVoteRequest(CHAIN, vote(block=BlockID(b"short", 1, bytes(32)))), Kind.SIGN_VOTE),
    (SignVoteRequest(CHAIN, vote(extension=b"on a prevote")), Kind.SIGN_VOTE),
    (SignProposalRequest(CHAIN, Proposal(10, -1, block_id=block_id(10, 0), time=NOW)), Kind.SIGN_PROPOSAL),
    (SignProposalRequest(CHAIN, Proposal(10, 0, -2, block_id(10, 0), NOW)), Kind.SIGN_PROPOSAL),
    (SignProposalRequest(CHAIN, Proposal(10, 0, block_id=block_id(10, 0), time=Time(2**60))), Kind.SIGN_PROPOSAL),
]


@pytest.mark.parametrize(("request_", "kind"), BAD_REQUESTS)
async def test_invalid_request_gets_error_of_matching_type(peer, request_, kind):
    await peer.ask(request_)
    reply = await peer.answer()
    assert isinstance(reply, ErrorReply)
    assert (reply.kind, reply.leaked) == (kind, b"")
    assert reply.description
    await peer.ask(PingRequest())
    assert await peer.answer() == PingReply()


async def test_undecodable_request_is_logged_and_connection_stays_open(seat, peer):
    await peer.ask(BAD_REQUESTS[0][0])
    await peer.answer()
    (event,) = [event for event in seat.changes if event.reason]
    assert (event.state, event.reason) == ("connected", "undecodable")


@pytest.mark.parametrize(
    "message", [b"", b"\x12\x00", bytes([7 << 3 | 1]) + bytes(8)], ids=["empty", "a response", "wrong wire type"]
)
async def test_unanswerable_message_closes_only_its_connection(seat, listener, peer, message):
    await peer.write(delimited(message))
    assert await peer.gone()
    await seat.trouble(ConnectionProblemKind.PROTOCOL)
    await (await listener.meet()).ask(PingRequest())


async def test_oversized_message_closes_connection_before_it_is_read(seat, peer):
    await peer.write(b"\xff\xff\xff\xff\x07")  # A length prefix of 2 GiB.
    await seat.trouble(ConnectionProblemKind.PROTOCOL)
    assert await peer.gone()


async def test_every_reply_is_shorter_than_300_bytes(peer):
    last = 2**63 - 1
    requests = [
        PubKeyRequest(CHAIN),
        PubKeyRequest("x" * 10_000),
        SignProposalRequest(CHAIN, Proposal(last, 2**31 - 1, 2**31 - 1, block_id(1, 0), Time(253402300799, 999999999))),
        SignVoteRequest(CHAIN, Vote(MessageType.PRECOMMIT, last, 2**31 - 1, block_id(1, 0), NOW)),
        SignVoteRequest("x" * 10_000, vote()),
        SignVoteRequest(CHAIN, vote(height=1)),
    ]
    for request in requests:
        await peer.ask(request)
        assert len(await peer.answer_bytes()) < ANSWER_LIMIT


class TestPipelined:
    """A real node sends one request at a time. Pipelined requests are answered in order, up to a limit."""

    async def test_requests_in_one_write_are_answered_in_order(self, peer):
        await peer.ask(PingRequest(), PubKeyRequest(CHAIN), SignVoteRequest(CHAIN, vote()), PingRequest())
        kinds = [type(await peer.answer()) for _ in range(4)]
        assert kinds == [PingReply, PubKeyReply, VoteReply, PingReply]

    async def test_requests_queue_behind_a_pending_one(self, seat, peer):
        seat.quorum.at_once = False
        await peer.ask(SignVoteRequest(CHAIN, vote()), PingRequest(), SignVoteRequest(CHAIN, vote(height=11)))
        assert not await peer.has_answer(0.2)
        assert len(seat.quorum.pending) == 1
        seat.quorum.decide()
        assert isinstance(await peer.answer(), VoteReply)
        assert await peer.answer() == PingReply()
        seat.quorum.decide()
        last = await peer.answer()
        assert isinstance(last, VoteReply)
        assert last.vote.height == 11

    async def test_relay_observations_are_processed_while_a_vote_is_pending(self, seat, peer):
        """The vote may be waiting for this very observation."""
        observed = ChainObservation(CHAIN, height=10, newest=9, is_own=True, needs_key=False)
        seat.quorum.at_once = False
        await peer.ask(SignVoteRequest(CHAIN, vote()))
        await peer.write(delimited(encode_request(ProductPing("kms-0", pack(observed)))))
        await eventually(lambda: seat.chain_states == [observed])
        assert not await peer.has_answer(0.1)

    async def test_report_that_a_relay_cached_cannot_make_an_old_block_look_new(self, seat, peer):
        for chain_id in (CHAIN, "other-1", CHAIN):
            await peer.write(delimited(encode_request(ProductPing("kms-0", pack(ChainObservation(chain_id, 10, 9))))))
            await peer.answer()
        assert [state.is_lagging for state in seat.chain_states] == [True, False]

    async def test_too_many_queued_requests_close_the_connection(self, seat, peer):
        seat.quorum.at_once = False
        await peer.ask(SignVoteRequest(CHAIN, vote()))
        await eventually(lambda: seat.signer.pending_vote_count == 1)
        for _ in range(MAX_QUEUED_EVENTS + 1):
            await peer.ask(PingRequest())
            await asyncio.sleep(0.01)
        assert await peer.gone()
        await seat.trouble(ConnectionProblemKind.PROTOCOL)
        assert seat.signer.pending_vote_count == 0
        assert [event.result for event in seat.signs] == ["gone"]

    async def test_backlog_from_a_relay_keeps_the_connection_open(self, seat, peer):
        ping = delimited(encode_request(ProductPing("kms-0")))
        await peer.write(ping)
        await peer.answer()
        seat.quorum.at_once = False
        await peer.ask(SignVoteRequest(CHAIN, vote()))
        await eventually(lambda: seat.signer.pending_vote_count == 1)
        for _ in range(4):
            await peer.write(ping * 50)
        assert not await peer.has_answer(0.1)
        assert seat.signer.pending_vote_count == 1

    async def test_endless_backlog_from_a_relay_is_no_protocol_error(self, seat, peer, monkeypatch):
        monkeypatch.setattr("cmkms.nodes.connection.MAX_RELAY_BACKLOG", 20)
        ping = delimited(encode_request(ProductPing("kms-0")))
        await peer.write(ping)
        await peer.answer()
        seat.quorum.at_once = False
        await peer.ask(SignVoteRequest(CHAIN, vote()))
        await peer.write(ping * 21)
        assert await peer.gone()
        await seat.trouble(ConnectionProblemKind.CLOSED)
