"""Raw byte signing for Celestia: it must be enabled in the configuration and can never produce a vote."""

import json
from contextlib import asynccontextmanager

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from cmkms.config.syntax import parse_raw_bytes
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.keys.file import load_key_file
from cmkms.keys.stores.deferred_key import DeferredKey
from cmkms.keys.stores.store import SILENT, InputRejectedError
from cmkms.privval.messages import (
    SignRawBytesRequest,
    decode_request,
    encode_signed_raw_bytes_response,
    raw_sign_bytes,
)
from cmkms.signing.raw_bytes import MAX_RAW_BYTES, RawBytes, RawBytesRefusedError
from cmkms.signing.signing_key import UnsharedKey
from judge.protobuf import delimited
from judge.wire import SignVoteRequest, VoteReply
from tests.support.key_files import GOLDEN, put
from tests.support.node_peers import Listener
from tests.support.raw_bytes import message
from tests.support.strategies import characters
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN, KEY, is_signature
from tests.unit.nodes.link_harness import vote

RECORDED = json.loads((GOLDEN / "raw-bytes.json").read_text())
CELESTIA = parse_raw_bytes("celestia")
WIRE = json.loads((GOLDEN / "wire.json").read_text())["messages"]["ed25519"]
PRECOMMIT = bytes.fromhex(WIRE["precommit"]["sign_bytes"][0])


@asynccontextmanager
async def node_of(seat, tmp_path):
    with Listener.unix(tmp_path / "node.sock") as listener:
        async with seat.dialling(listener.address):
            yield await listener.accept()


@pytest.mark.parametrize("name", RECORDED["messages"])
def test_recorded_requests_get_the_recorded_signatures(tmp_path, name):
    recorded = {what: bytes.fromhex(value) for what, value in RECORDED["messages"][name].items()}
    key = load_key_file(put(tmp_path, (GOLDEN / "ed25519.json").read_bytes()))
    request = decode_request(recorded["request"])
    signatures = []
    raw_bytes = RawBytes(RECORDED["chain_id"], CELESTIA, UnsharedKey(key))
    if name in {"no unique id", "no bytes"}:
        with pytest.raises(RawBytesRefusedError):
            raw_bytes.sign(request, signatures.append)
        assert signatures == []
    else:
        raw_bytes.sign(request, signatures.append)
        assert raw_sign_bytes(request) == recorded["sign_bytes"]
        assert encode_signed_raw_bytes_response(*signatures) == recorded["response"]


@given(st.text(characters), st.binary(), st.text(characters))
@example("golden-2", PRECOMMIT, "compactBlock")
@example("", PRECOMMIT, "")
def test_raw_bytes_can_never_be_a_vote_or_proposal(chain_id, content, unique_id):
    with pytest.raises(SignBytesError):
        parse_sign_bytes(raw_sign_bytes(SignRawBytesRequest(chain_id, content, unique_id)))


async def test_raw_bytes_that_the_key_store_rejects_get_an_error_and_the_next_request_is_served(seat, tmp_path):
    def sign(content):
        if len(content) > 2019:
            raise InputRejectedError("too long")
        return KEY.sign(content)

    seat.raw_bytes_ids = CELESTIA
    seat.raw_bytes_key = DeferredKey(KEY.pub_key, sign, SILENT)
    seat.raw_bytes_key.begin()
    async with node_of(seat, tmp_path) as node:
        await node.send(message(content=bytes(2500)) + message())
        await eventually(lambda: len(seat.raw) == 2)
    assert [event.result for event in seat.raw] == ["refused", "signed"]


async def test_raw_bytes_are_signed_without_a_quorum_and_logged_by_id(seat, tmp_path):
    seat.raw_bytes_ids = CELESTIA
    seat.quorum.at_once = False  # raw bytes must not wait for the guards
    async with node_of(seat, tmp_path) as node:
        await node.send(message())
        answer = await node.answer_bytes()
        seat.quorum.at_once = True
        await node.ask(SignVoteRequest(CHAIN, vote()))
        assert isinstance(await node.answer(), VoteReply)
    assert is_signature(raw_sign_bytes(SignRawBytesRequest(CHAIN, b"a compact block", "compactBlock")), answer[-64:])
    (event,) = seat.raw
    assert (event.unique_id, event.size, event.result) == ("compactBlock", 15, "signed")


@pytest.mark.parametrize(
    ("request_", "why"),
    [
        (message(chain="other-1"), b"signs for a different chain"),
        (message(unique_id="other"), b"does not list the ID 'other'"),
        (message(unique_id="`cmkms init`"), b"does not list the ID \"'cmkms init'\""),
        (message(unique_id=""), b"must have a unique ID"),
        (message(content=b""), b"the raw bytes are empty"),
        (message(content=bytes(MAX_RAW_BYTES + 1)), b"but the limit is"),
        # CometBFT 1.x uses the same field to request a signature over bare bytes, which could be a precommit.
        (delimited(b"\x4a" + delimited(b"\x0a" + delimited(PRECOMMIT))), b"not valid protobuf"),
    ],
)
async def test_invalid_requests_are_refused_with_a_reason_and_connection_stays_open(seat, tmp_path, request_, why):
    seat.raw_bytes_ids = CELESTIA
    async with node_of(seat, tmp_path) as node:
        await node.send(request_)
        assert why in await node.answer_bytes()
        await node.send(message())
        assert len(await node.answer_bytes()) == 68
    assert [event.unique_id for event in seat.raw if event.result == "refused"] in ([""], ["compactBlock"], [])


async def test_raw_bytes_are_refused_by_default(seat, tmp_path):
    async with node_of(seat, tmp_path) as node:
        await node.send(message())
        assert b"see raw_bytes in config.toml" in await node.answer_bytes()
