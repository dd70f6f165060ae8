"""Fuzz targets: every decoder of untrusted bytes from a socket, a file or the command line.

A decoder must either parse its input or raise one of the errors in `refuses`. Its `read` function also checks the
invariants of the result. Register every new decoder here, with valid samples.
"""

import asyncio
import base64
import json
import os
import tempfile
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import json as msgjson
from msgspec import msgpack
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.cli.migration.keys import read_key
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.replica_client import read_status
from cmkms.cli.terminal import printable
from cmkms.cluster import codec as raft
from cmkms.cluster import terms
from cmkms.cluster.peers.frames import FrameReader, with_length
from cmkms.cluster.peers.messages import MAX_FRAME_BYTES, Status, decode, encode
from cmkms.cluster.replicated_state import LeaseTaken, View
from cmkms.common import binary
from cmkms.common.binary import PeerProtocolError
from cmkms.common.steps import as_steps
from cmkms.config.load import resolve_config
from cmkms.config.model import HostPort
from cmkms.config.syntax import parse_validator_addr
from cmkms.config.value_sources import Flags
from cmkms.config.writing import render_sample
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError, PeerError, SecretFileError, UnavailableError
from cmkms.core.guard.activation_marker import (
    ExpectedGuard,
    ExpectedGuardError,
    read_expected_guard,
    render_expected_guard,
)
from cmkms.core.guard.disabled import read_disabled
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.record_file import BLOCK_BYTES, survey
from cmkms.core.guard.record_format import RECORD_BYTES, encode_record
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import NO_ROSTER, Member, next_roster
from cmkms.core.guard.status import GuardPhase, GuardStatus, short_reason
from cmkms.core.json_text import unpack
from cmkms.core.membership.files import parse_legacy_change, read_rosters
from cmkms.core.membership.rules import Choice, RosterError
from cmkms.core.membership.signed_statements import (
    LastVote,
    MembershipProof,
    PromiseRecord,
    SignedStatement,
    progress_in,
)
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.header import read_header
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.signbytes import encode_sign_bytes, parse_sign_bytes
from cmkms.diagnosis.views.routes import create_app
from cmkms.keys.certificate import issuer_of, make_leaf
from cmkms.keys.encrypted_file import Sealer, sealed_for
from cmkms.keys.file import load_key_file
from cmkms.keys.guard_files import load_last_issued
from cmkms.keys.identity import Identity
from cmkms.keys.state_file import StateFileError, parse_state, render_state
from cmkms.keys.types import KEY_TYPES
from cmkms.monitoring.history import History
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import status_json
from cmkms.nodes.relay.answers import KINDS, ReplicaRefusal, ValidatorKey, encode_refusal, read_answer
from cmkms.nodes.rpc_observer import pack
from cmkms.nodes.rpc_observer import unpack as unpack_observation
from cmkms.privval.memberships import MAX_MEMBERSHIPS, KeyMembership
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import (
    PingRequest,
    PubKeyRequest,
    SignProposalRequest,
    SignVoteRequest,
    decode_request,
    decode_response,
    encode_ping_response,
    encode_request,
)
from cmkms.privval.secret_connection import SecretConnection
from cmkms.privval.session import ValidatorSession
from cmkms.replica.control import codec as control_codec
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.membership import messages as roster_messages
from cmkms.secrets.config import Operator
from cmkms.secrets.registry import read_listing
from cmkms.secrets.server.link import ANSWER, Answer, Question, open_question
from cmkms.signing.shares.dkg import DealingSession, plan_first
from cmkms.signing.shares.epoch import decode_epoch, encode_epoch
from cmkms.signing.shares.group import ED25519
from tests.support import noise_vectors as noise
from tests.support import votes as requests
from tests.support.config_samples import GOOD, TWO_CHAINS
from tests.support.guard_records import (
    CHAIN,
    FILE_ID,
    GOLDEN_CHAIN,
    IDENTITY,
    KEY,
    KEY_HASH,
    ROSTER,
    SIGNERS,
    golden,
    hrs,
    make_guard_files,
    precommit,
    prevote,
    record,
    signed,
)
from tests.support.peer_frames import FRAMES
from tests.support.privval_vectors import HANDSHAKE, MESSAGES, NODE_SEED, SIGN_BYTES, SIGNER_SEED
from tests.support.raft_messages import MESSAGES as RAFT_MESSAGES
from tests.support.registry_abi import abi
from tests.support.sharing_cluster import SharingCluster
from tests.support.statuses import STATUS
from tests.support.voters import agrees, first, joins, member, members, votes

RAW_BYTES = bytes.fromhex(json.loads((noise.DATA / "raw-bytes.json").read_text())["messages"]["no bytes"]["request"])

KMS_KEY = SigningKey(bytes(32))
KMS_OPERATOR = Operator("1", "http://a", bytes(KMS_KEY.verify_key))
KMS_QUESTION = Question(31337, "1", "2", bytes(16), bytes(16), 60)
KMS_ANSWER = Answer(bytes(16), 7, (bytes(99),))

MIB = 1024 * 1024
JSON_TOKENS = (b"null", b"1e999", b"NaN", b"9" * 400, b'"\\ud800"', b"\\u0000", b"[" * 2000, b"{}", b"[]", b"-1", b'""')
NESTED = b"\x81\xa1x" + b"\x91" * 2000
"""Deeply nested MessagePack arrays."""
TEXT_TOKENS = (b"[[chain]]\n", b"=", b'"""', b"[" * 2000, b"#", b"1e999", b"\xff", b"://", b",", b"9" * 300, b"\n")
SHALLOW = (b"[]", b"{}", b"- ", b": ", b"5", b'"', b"null", b"[[chain]]\n", b"\xff", b"\\u0000")
"""Tokens without deep nesting. YAML takes seconds to parse that, which is tolerable in a CLI command."""


@dataclass(frozen=True)
class Decoder:
    name: str
    read: Callable[[bytes], object]
    samples: Sequence[bytes]
    refuses: tuple[type[Exception], ...] = ()
    tokens: Sequence[bytes] = ()
    memory: int = MIB
    """Memory allowance in bytes, independent of the input size."""


def registry_answer(data):
    return read_listing({"result": data.hex()})


# ----------------------------------------------------------------------------------------------------- node connections


def in_pieces(data, read):
    """Check that input that parses as a whole gives the same result when it arrives byte by byte."""
    whole, error = read([data])
    piecemeal, late = read(data[at : at + 1] for at in range(len(data)))
    if error is not None:
        raise error
    assert late is None
    assert whole == piecemeal, "byte by byte it reads otherwise"
    return whole


def session(begin):
    """Return a decoder that feeds a node's bytes to a new session created by `begin`."""

    def receive(pieces):
        session = begin()
        found = []
        try:
            for piece in pieces:
                found += session.receive(piece)
        except PeerError as error:
            return found, error
        return found, None

    return partial(in_pieces, read=receive)


def noise_session():
    return ValidatorSession(noise.started())


def secret_session():
    return ValidatorSession(SecretConnection(SIGNER_SEED, ephemeral_seed=HANDSHAKE["ephemeral_seed_a"]))


def request(data):
    asked = decode_request(data)
    if isinstance(asked, SignVoteRequest | SignProposalRequest):
        assert decode_request(encode_request(asked)) == asked, "forwarded, it would mean something else"


MAX_ANSWER_BYTES = 512
"""Maximum number of bytes that the relay may add to a replica's reply."""


def relay_answer(data):
    """Check that a replica's reply is either dropped or passed on as a bounded response of the right type."""
    for asked in (PubKeyRequest(CHAIN), requests.prevote(), requests.precommit(), requests.proposal()):
        with suppress(PeerError):
            key = ValidatorKey("ed25519", bytes(32), bytes(20), verify=lambda _bytes, _signature: True)
            answer = read_answer(asked, data, key)
            message = encode_refusal(asked, answer) if isinstance(answer, ReplicaRefusal) else answer
            assert len(message) <= len(data) + MAX_ANSWER_BYTES
            decode_response(KINDS[type(asked)], message)


MEMBERSHIPS = (KeyMembership(CHAIN, bytes(20), 2, 2), KeyMembership("fork-1", bytes(20), 300))


def relay_ping_answer(data):
    """Check that whatever a replica reports about its memberships is bounded, and can be sent back to it."""
    with suppress(PeerError):
        reported = decode_response(KINDS[PingRequest], data).memberships
        assert len(reported) <= MAX_MEMBERSHIPS
        encode_request(PingRequest("kms-0", newer=reported))


def sign_bytes(data):
    message = parse_sign_bytes(data)
    assert encode_sign_bytes(message) == data, "not the only form"
    assert read_header(data) == (message.type, message.height, message.round, message.chain_id)


def secret_opening():
    node = SecretConnection(NODE_SEED, ephemeral_seed=HANDSHAKE["ephemeral_seed_b"])
    return [node.start(), b"\x22\x0a\x20" + bytes(32), b"\x22\x0a"]


# ----------------------------------------------------------------------------------------------------- peer connections


def peer_message(data):
    cached = decode(data)
    empty = property(lambda _: {})
    with patch.multiple(binary.Remembered, _decoded=empty, _prefixes=empty, create=True):
        assert decode(data) == cached, "the cache changed the message"
        # Decoding quotes human-readable text. With that disabled, every message has exactly one encoding.
        with patch.object(binary, "quoted", str):
            found = decode(data)
    assert found is None or encode(found) == data, "not the only form"


def peer_frames(data):
    def read(pieces):
        reader = FrameReader(MAX_FRAME_BYTES)
        found = []
        try:
            for piece in pieces:
                reader.feed(piece)
                found.extend(iter(reader.next_frame, None))
        except PeerProtocolError as error:
            return found, error
        return found, None

    return in_pieces(data, read)


def certificates():
    pem = make_leaf(Identity.from_seed(bytes(range(32)))).pem
    return [x509.load_pem_x509_certificate(pem).public_bytes(Encoding.DER), pem, b""]


def raft_message(data):
    assert raft.encode(raft.decode(data)) == data, "not the only form"


def view(data):
    found = View.decode(data).encode()
    assert View.decode(found).encode() == found, "not the only form"


def views():
    return [View().encode(), View({CHAIN: signed(precommit(9))}, LeaseTaken(5, "node-1")).encode()]


# ---------------------------------------------------------------------------------------------------------------- files


@cache
def home(_pid):
    """Create one cluster member's home per process, in memory if possible because files are read right back."""
    memory = "/dev/shm" if Path("/dev/shm").is_dir() else None  # noqa: S108 - mkdtemp creates a private directory
    folder = Path(tempfile.mkdtemp(prefix="cmkms-fuzz-", dir=memory))
    made = make_guard_files(folder / "home", members=("node-0", "node-1", "node-2"))
    made.path.parent.mkdir(mode=0o700)
    (made.home.priv_dir / "born").mkdir(mode=0o700)
    return made


def files():
    return home(os.getpid())


def lay(path, data):
    path.touch(mode=0o600)
    path.write_bytes(data)
    return path


def of_file(name, where, read, samples, refuses=(), tokens=JSON_TOKENS):
    return Decoder(name, from_file(where, read), samples, refuses, tokens)


def from_file(where, read):
    """Return a decoder that writes its input to a file in the home and reads it with `read`."""

    def read_it(data):
        path = lay(where(files()), data)
        try:
            return read(path)
        finally:
            path.unlink(missing_ok=True)

    return read_it


def guard_files():
    records = [record(hrs(9, 0, 2), prevote(9), sequence) for sequence in (4, 4, 5, 5)]
    return [b"".join(encode_record(record).ljust(BLOCK_BYTES, b"\0") for record in records)]


def guard_file(data):
    """Parse a guard file as is, and again with corrected checksums to reach the code behind them."""
    size = RECORD_BYTES - 4
    blocks = [data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES)]
    bodies = [(block[:size].ljust(size, b"\0"), block[RECORD_BYTES:]) for block in blocks]
    mended = b"".join(body + zlib.crc32(body).to_bytes(4, "big") + rest for body, rest in bodies)
    for content in (data, mended):
        found = survey(content)
        assert found.corruption or found.highest is not None, "sound, and holds nothing"
    from_file(lambda place: place.path, lambda _: inspect_guard(files()))(mended)


def markers():
    members = tuple(Member(name, IDENTITY, FILE_ID) for name in ("node-0", "node-1", "node-2"))
    roster_id = next_roster(CHAIN, KEY_HASH, NO_ROSTER, members)
    return [render_expected_guard(ExpectedGuard(roster_id, NO_ROSTER.hash, members), CHAIN), b"{}", b"null"]


def marker(path):
    inspect_guard(files())
    return read_expected_guard(path)


def fuse(path):
    """Check that any marker file disables the guard, and that its reason can be sent to peers and displayed."""
    found = read_disabled(path)
    assert found is not None
    found = replace(found, reason=short_reason(found.reason))
    claim = GuardStatus(CHAIN, KEY_HASH, GuardPhase.DISABLED, ROSTER, FILE_ID, 1, NEVER, UNKNOWN, reason=found.reason)
    encode(Status(1, "", (), 0, (), (claim,)))
    chain = STATUS.chains[0]
    status_json(replace(STATUS, chains=(replace(chain, guard=replace(chain.guard, state="fused", fuse=found)),)))


def state_file(data):
    for chain_id in (CHAIN, GOLDEN_CHAIN):
        try:
            found = parse_state(data, "state.json", chain_id, lambda _bytes, _signature: True)
        except StateFileError:
            if chain_id == GOLDEN_CHAIN:
                raise
            continue
        again = parse_state(render_state(found), "state.json", chain_id, lambda _bytes, _signature: True)
        assert again.hrs >= found.hrs, "written again, it says less"
        return


def older_change():
    members = [{"id": "node-0", "identity": IDENTITY.hex(), "nonce": FILE_ID.hex()}]
    hashes = {"key_hash": KEY_HASH.hex(), "previous_hash": NO_ROSTER.hash.hex()}
    return json.dumps({"format": 1, "chain_id": CHAIN, "number": 1, "leaving": members, "members": members, **hashes})


def change_file(data):
    found = parse_legacy_change(data)
    assert found is None or found.closed.outgoing.id == found.before


def rosters():
    """Return samples of a membership proof, a guard's promise record and a membership update."""
    founding = first("abc", 2)
    choice = Choice(2, Roster(CHAIN, founding.key_hash, 2, founding.id.hash, members("abd"), 2, Watermark(NEVER)))
    elected = MembershipProof(founding, choice.roster, 2, votes("ab", choice))
    closed = PromiseRecord(founding, 2, voted=LastVote(choice, agrees("ab", choice)))
    news = roster_messages.News(founding, votes("ab", choice), joins(founding, member("d")))
    return elected, closed, news


def rosters_file(path):
    del path
    for elected in read_rosters(files()):
        with suppress(RosterError):
            elected.check(elected.before)


def election(data):
    message = unpack(roster_messages.MESSAGE, data)
    assert unpack(roster_messages.MESSAGE, msgpack.encode(message)) == message


def statement(data):
    progress_in(SignedStatement(b"", data, b""))


def observation(data):
    shown = unpack_observation(data)
    assert shown is None or unpack_observation(pack(shown)) == shown


def term_file(path):
    warned = []
    terms.FileTermStore(path, warned.append).load()
    assert len(warned) <= 1


def key_files():
    secret = base64.b64encode(KEY.expose_secret()).decode()
    private = {"type": "tendermint/PrivKeyEd25519", "value": secret}
    whole = {"address": KEY.address, "pub_key": {"type": "tendermint/PubKeyEd25519", "value": "?"}, "priv_key": private}
    seed = KEY.expose_secret()[:32]
    return [json.dumps(whole).encode(), json.dumps({"priv_key": private}).encode(), base64.b64encode(seed), seed]


def key_file(path):
    """Load a key file, checking that an error never reveals part of the secret."""
    with suppress(SecretFileError):
        load_key_file(path, KEY_TYPES["ed25519"])
        return
    with pytest.raises(SecretFileError) as refused:
        load_key_file(path, KEY_TYPES["ed25519"])
    for form in (base64.b64encode(KEY.expose_secret()).decode()[:43], KEY.expose_secret()[:32].hex()):
        assert not any(form[at : at + 16] in str(refused.value) for at in range(len(form) - 15)), "it shows the secret"
    raise refused.value


def sealed_file(path):
    return sealed_for(path.read_bytes(), path)


# ------------------------------------------------------------------------------------------------- config and CLI input


def check_printable(error):
    """Check that an error contains no control characters once it is prepared for a terminal or log."""
    assert all(char.isprintable() or char == "\n" for char in printable(str(error)))


def config_file(path):
    try:
        resolve_config(Flags(home=str(path.parent)), {})
    except CmkmsError as error:
        check_printable(error)
        raise


def other_signer(path):
    """Parse what `cmkms import` accepts: another signer's configuration, or a bare key."""
    found = find_chains([path])
    for addr in (addr for chain in found for addr in chain.nodes):
        with suppress(ValueError):
            parse_validator_addr(addr)
    read_key(found)


def other_signers():
    names = ["tmkms/tmkms.toml", "tmkms/consensus.key", "cosmos-kms/kms.yaml", "cometkms/node-1/config.toml"]
    of_horcrux = ["horcrux-2of3/cosigner_1/config.yaml", "horcrux-2of3/cosigner_1/golden-1_shard.json"]
    return [(SIGNERS / name).read_bytes() for name in (*names, *of_horcrux, "priv_validator_key.json")]


def flags(data):
    given: dict[str, Any] = {"home": str(files().home.path)}
    for name, _, value in (os.fsdecode(piece).partition("=") for piece in data.split(b"\0")):
        if name in {"peer", "validator_addr"}:
            given[name] = (*given.get(name, ()), value)
        elif name in {"id", "chain_id", "raft_addr", "http_addr", "default_ttl", "log_level", "log_format"}:
            given[name] = value
    try:
        resolve_config(Flags(**given), {})
    except CmkmsError as error:
        check_printable(error)
        raise


def control_line(data):
    request = control_codec.decode_request(data)
    assert control_codec.decode_request(control_codec.encode_request(request)).chain == request.chain


def status_page(data):
    return read_status(data.decode(errors="replace"), "here")


@cache
def application(_pid):
    metrics = Metrics(["testnet-1"])
    reported = metrics, RecentActivity("n1", ["testnet-1"], lambda _request: None), History(Path("/nowhere"))
    return create_app(lambda: as_steps(STATUS), *reported, HostPort("127.0.0.1", 0)), asyncio.new_event_loop()


def http_request(data):
    """Pass the ASGI application a request made of a method, path, query and Host header."""
    method, path, query, host = (data.split(b" ") + [b""] * 4)[:4]
    scope = {"type": "http", "asgi": {"version": "3.0"}, "http_version": "1.1", "scheme": "http", "root_path": ""}
    scope |= {"method": method.decode("latin-1"), "path": path.decode("latin-1"), "raw_path": path}
    scope |= {"query_string": query, "headers": [(b"host", host)]}
    scope |= {"client": ("127.0.0.1", 1), "server": ("127.0.0.1", 8080)}
    scope |= {"state": {"connection": SimpleNamespace(lost=Future())}}
    sent = []

    async def receive():
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(message):
        sent.append(message)

    app, loop = application(os.getpid())
    loop.run_until_complete(app(scope, receive, send))
    assert sent[0]["status"] in {200, 403, 404, 405}


# ----------------------------------------------------------------------------------------------------------- key shares


@cache
def sharing():
    """Run a DKG, and return the first replica along with the messages it received."""
    cluster = SharingCluster(Path(tempfile.mkdtemp(prefix="fuzz-")), ["a", "b", "c"])
    cluster.start()
    messages = []
    received = cluster.live["a"].received
    cluster.live["a"].received = lambda member, data: (messages.append(data), received(member, data))
    cluster.until(cluster.settled)
    cluster.live["a"].received = received
    return cluster.live["a"], messages


def share_message(data):
    sharing()[0].received("b", data)


def session_message(data):
    plan = plan_first(bytes(32), 0, ["a", "b"], 2)
    DealingSession(ED25519, plan, "a").receive("b", data)


def session_messages():
    first, second = (DealingSession(ED25519, plan_first(bytes(32), 0, ["a", "b"], 2), name) for name in "ab")
    for _ in range(3):
        for data in tuple(first.outbox["b"]):
            second.receive("a", data)
        for data in tuple(second.outbox["a"]):
            first.receive("b", data)
    return second.outbox["a"]


def share_file(data):
    epoch = decode_epoch(ED25519, data)
    assert decode_epoch(ED25519, encode_epoch(epoch)) == epoch


STATE = render_state(signed(prevote(9)))
STATES = [golden(name) for name in ("priv_val_server", "tmkms", "horcrux-cluster")]
FRAMED = [delimit(message) for message in MESSAGES.values()]
NOISE = [noise.MESSAGE_2, noise.MESSAGE_2 + noise.FROM_NODE]
PEERS = [bytes.fromhex(frame) for frame in FRAMES]
ROSTERS = b'{"format": 1, "rosters": [' + msgjson.encode(rosters()[0]) + b"]}"
SEALED = Sealer(b"").seal(b"", {"replica": "node-0"})
CONFIGS = [render_sample(Flags()).encode(), GOOD.encode(), TWO_CHAINS.encode()]
FLAGS = b"id=node-0\0peer=node-0=10.0.0.1:9430\0chain_id=testnet-1\0validator_addr=unix:///run/x.sock"
CONTROL = [b'{"do": "plan", "members": ["node-0"]}\n', b'{"ok": false}\n']
REGISTRY = abi([(1, "http://a", bytes(32)), (2, "http://b", bytes(32))])
PAGES = [b"GET /status x=1 localhost", b"HEAD /metrics  localhost"]

DECODERS = (
    Decoder("privval-session", session(ValidatorSession), [*FRAMED, b"".join(FRAMED[:4])], (PeerError,)),
    Decoder("secret-connection", session(secret_session), secret_opening(), (PeerError,)),
    Decoder("noise-connection", session(noise_session), NOISE, (PeerError,)),
    Decoder("relay-answer", relay_answer, list(MESSAGES.values())),
    Decoder("privval-request", request, [*MESSAGES.values(), RAW_BYTES], (PeerError,)),
    Decoder("sign-bytes", sign_bytes, list(SIGN_BYTES.values()), (SignBytesError,)),
    Decoder("peer-frames", peer_frames, [with_length(frame) for frame in PEERS], (PeerProtocolError,)),
    Decoder("peer-message", peer_message, PEERS, (PeerProtocolError,)),
    Decoder("peer-certificate", issuer_of, certificates(), (PeerError,)),
    Decoder("raft-message", raft_message, [raft.encode(message) for message in RAFT_MESSAGES], (PeerError,)),
    Decoder("view", view, views(), (PeerError,)),
    Decoder("share-message", share_message, sharing()[1], (PeerProtocolError,)),
    Decoder("session-message", session_message, session_messages()),
    Decoder("share-file", share_file, [encode_epoch(sharing()[0].current)], (ValueError,), JSON_TOKENS),
    Decoder("guard-file", guard_file, guard_files()),
    of_file("born-marker", lambda at: at.home.activation_marker(CHAIN), marker, markers(), (ExpectedGuardError,)),
    of_file("fuse", lambda at: at.home.disabled_file(CHAIN), fuse, [b'{"reason": "EIO", "since": 1.5}']),
    of_file("last-released", lambda at: at.home.last_issued_file(CHAIN), lambda _: load_last_issued(files()), [STATE]),
    Decoder("state-file", state_file, [*STATES, STATE], (StateFileError,), JSON_TOKENS),
    Decoder("older-change-file", change_file, [older_change().encode()], (), JSON_TOKENS),
    of_file("rosters-file", lambda at: at.rosters_file, rosters_file, [ROSTERS], (OperatorError,)),
    Decoder("election", election, [msgpack.encode(rosters()[2])], (ValueError,), [NESTED]),
    Decoder("member-statement", statement, [rosters()[0].votes[0].body], (), [NESTED]),
    Decoder("relay-ping-answer", relay_ping_answer, [encode_ping_response(MEMBERSHIPS)]),
    Decoder("relay-observation", observation, [pack(ChainObservation(CHAIN, 9, 8))], (), [NESTED]),
    of_file(
        "term-file", lambda at: at.home.data_dir / "@term", term_file, [terms._encode(terms.TermVote(7, "node-1"))]
    ),
    of_file("key-file", lambda at: at.home.default_key_file, key_file, key_files(), (SecretFileError,)),
    of_file("sealed-key-file", lambda at: at.home.default_key_file, sealed_file, [SEALED], (SecretFileError,)),
    of_file("config-file", lambda at: at.home.config_file, config_file, CONFIGS, (ConfigError,), TEXT_TOKENS),
    of_file("other-signer", lambda at: at.home.path / "other", other_signer, other_signers(), (CmkmsError,), SHALLOW),
    Decoder("flags", flags, [FLAGS], (ConfigError,), TEXT_TOKENS),
    Decoder("control-line", control_line, CONTROL, (OperatorError,), JSON_TOKENS),
    Decoder("kms-question", partial(open_question, {"1": KMS_OPERATOR}), [KMS_QUESTION.seal(KMS_KEY)], (PeerError,)),
    Decoder("kms-answer", partial(ANSWER.unpack, what="an answer"), [ANSWER.write(KMS_ANSWER)], (PeerError,)),
    Decoder("kms-registry", registry_answer, [REGISTRY], (UnavailableError,)),
    Decoder("status-page", status_page, [status_json(STATUS).encode()], (UnavailableError,), JSON_TOKENS),
    Decoder("http-request", http_request, PAGES, (), TEXT_TOKENS, 8 * MIB),
)
