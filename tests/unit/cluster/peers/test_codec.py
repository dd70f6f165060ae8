"""The wire format of the peer protocol, as released replicas use it, and its size limits."""

from math import inf

import pytest
from msgspec.structs import replace

from cmkms.cluster import codec as raft
from cmkms.cluster.peers.messages import (
    MAX_FORWARDED_BYTES,
    MAX_FRAME_BYTES,
    MAX_GUARDS,
    MAX_HELLO_BYTES,
    AccessQuery,
    AccessReport,
    ActivationProgress,
    Contact,
    Contacts,
    Declined,
    DelayReport,
    DisableGuard,
    Echo,
    FailingKey,
    Goodbye,
    Hello,
    HelloMember,
    IncludedPrecommit,
    KeyReport,
    KeyRequest,
    KeyTable,
    NewKey,
    NodeInfo,
    NodeList,
    NoiseKey,
    ObservedPrecommit,
    PeerList,
    ProofReport,
    ProvenGuard,
    ProvenGuards,
    RaftMessage,
    RelayedStatus,
    Report,
    SignedSequence,
    SigningTime,
    StartingGuards,
    Status,
    TimingReport,
    UnsignedHeight,
    VitalsReport,
    WatermarkUpdate,
    decode,
    encode,
)
from cmkms.cluster.replicated_state import LeaseTaken, View
from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.common.reports import (
    Delays,
    KeyState,
    LinkReport,
    ListedNode,
    Maintenance,
    NodeSeen,
    NodeState,
    ProofReason,
    Reach,
    RejectedBecause,
    SignEvent,
    SignKind,
    SignResult,
    SpanReport,
    Stage,
    Timings,
    UnverifiedGuard,
)
from cmkms.core.errors import PeerError
from cmkms.core.guard.decide import Accepted, Blocked, Conflict, Refused, RefusedBecause, Regression, TimestampDiffers
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.messages import Accept, Answered, Outranked, Peek, Peeked
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.state_file import SignState
from cmkms.privval.message_reader import MAX_REQUEST_BYTES
from cmkms.privval.messages import SignRawBytesRequest
from cmkms.signing.answers import Rejected, Signed
from cmkms.signing.messages import Forward, Forwarded, ForwardFromNode, NotLeader
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosignRawBytes, SignedPrecommit
from cmkms.signing.shares.frost import Commitment, Signatory
from tests.support.peer_frames import FRAMES
from tests.support.raft_messages import MESSAGES as RAFT_MESSAGES

CHAIN = "testnet-1"
KEY_HASH = b"k" * 32
DIGEST = b"d" * 32
FILE_ID = b"n" * 16
SIGN_BYTES = b"sign-bytes"
ROSTER = RosterId(3, b"g" * 32)
PLACE = HRS(9, 1, Step.PREVOTE)
REPLICAS = ("node-0", "node-1", "node-2")
FLOOR = InitialWatermark(WatermarkKind.STATE, PLACE, SIGN_BYTES, 1_800_000_000)
CLAIM = GuardStatus(CHAIN, KEY_HASH, GuardPhase.ARMED, ROSTER, FILE_ID, 5, PLACE, UNKNOWN, vote_digest=DIGEST)
UNBOUND = replace(
    CLAIM,
    phase=GuardPhase.UNBOUND,
    initial=FLOOR,
    agreed_digest=DIGEST,
    reason="wäre",
    state_file_signature=FLOOR,
    vote_digest=b"",
)
VIEW = bytes.fromhex(
    "01000100000009746573746e65742d31000000000000000300000000000000090000000000000001020000000a7369676e2d62797465730000"
    "00097369676e617475726500020000000000000005000000066e6f64652d300000000000000004000000066e6f64652d31"
)
"""A view as encoded by the first release, which also included earlier leases."""
DECISIONS = (
    *(Accepted(advances=True), Accepted(advances=False), TimestampDiffers(SIGN_BYTES), Conflict(SIGN_BYTES)),
    *(Blocked(PLACE), Regression(PLACE), Outranked(7), *(Refused(because, "why") for because in RefusedBecause)),
)
ANSWERS = (
    *(Signed(SIGN_BYTES, b"signature", b"", replayed=False), NotLeader("node-2", 4)),
    *(Rejected(because, "why not") for because in RejectedBecause if because is not RejectedBecause.OTHER_NODE),
)
REPEATS = Accepted(advances=False)
COMMITMENT = Commitment(b"h" * 32, b"b" * 32)
SIGNATORIES = (Signatory(1, COMMITMENT), Signatory(3, COMMITMENT))
RELEASED_STAGES = ("connection", "quorum", "verification", "key-store", "failed-disk", "custody", "processing")
MESSAGES = (
    Hello(1, 1, "0.1.0", "node-1", FILE_ID, 400, tuple(HelloMember(name, "ab" * 32) for name in REPLICAS), (CLAIM,)),
    Declined("the peer lists differ"),
    Goodbye(),
    Status(4, "node-1", ("node-0", "node-1"), 1, (CHAIN,), (CLAIM, UNBOUND)),
    DisableGuard(CHAIN, FILE_ID, 5),
    SignedSequence(CHAIN, b"body", DIGEST, bytes(64)),
    Accept(11, 4, CHAIN, KEY_HASH, ROSTER, SIGN_BYTES),
    Answered(11, CHAIN, ROSTER, PLACE, DIGEST, b"", 5, Outranked(7)),
    Peek(12, 4, CHAIN),
    Peeked(12, 4, CHAIN, ROSTER, FILE_ID, 5, usable=True, hrs=PLACE, sign_bytes=SIGN_BYTES),
    Peeked(12, 4, CHAIN, ROSTER, b"", 5, usable=False, hrs=PLACE, sign_bytes=None),
    Forward(13, CHAIN, "node-1", 2, 5000, b"a request"),
    ActivationProgress(CHAIN, REPLICAS, PLACE),
    Cosign(14, 2, (SIGNATORIES, SIGNATORIES), b"extension", Accept(11, 4, CHAIN, KEY_HASH, ROSTER, SIGN_BYTES)),
    Cosign(0, 2, (), None, Peek(12, 4, CHAIN)),
    Cosign(15, 2, (SIGNATORIES,), b"", SignedPrecommit(CHAIN, SIGN_BYTES, b"signature")),
    Cosigned(
        14, CHAIN, (DIGEST, KEY_HASH), (COMMITMENT,), Answered(11, CHAIN, ROSTER, PLACE, DIGEST, FILE_ID, 5, REPEATS)
    ),
    Cosigned(15, CHAIN, (), (), None),
    *(RaftMessage(raft.encode(message)) for message in (*RAFT_MESSAGES, raft.ShareView(VIEW))),
    *(Answered(11, CHAIN, ROSTER, PLACE, DIGEST, FILE_ID, 5, decision) for decision in DECISIONS),
    *(Forwarded(13, CHAIN, answer) for answer in ANSWERS),
    Report(
        0.0005,
        (SignEvent(CHAIN, SignKind.PREVOTE, 9, 1, 2, DIGEST, "node", SignResult.REFUSED, "conflict", "why not", 0.25),),
    ),
    NodeInfo(
        (FailingKey(CHAIN, "the HSM is gone"),),
        (NodeSeen(CHAIN, "tcp://n:1", NodeState.WAITING, 60),),
        "n:80",
        declines_to_lead=True,
        maintenance=Maintenance(1, 2),
    ),
    CosignRawBytes(16, 2, (SIGNATORIES,), None, SignRawBytesRequest(CHAIN, b"raw bytes", "compactBlock")),
    Contacts((Contact("node-3", "::1", 9430, DIGEST),)),
    RelayedStatus("node-2", "0.1.0", Status(4, "node-1", ("node-1",), 1, (CHAIN,), (CLAIM,)), NodeInfo(page="n:80")),
    UnsignedHeight(CHAIN, 9, 8, 1_800_000_000.5, by_operator=True, round=1, voted=PLACE),
    ObservedPrecommit(CHAIN, SIGN_BYTES, b"signature"),
    WatermarkUpdate((CLAIM,)),
    NewKey(CHAIN, makes=True, key=b"a key file"),
    KeyTable(CHAIN, tuple(KeyReport(CHAIN, state, b"p" * 32, is_active=True) for state in KeyState), "denied", 7),
    KeyRequest(CHAIN, b"signature"),
    NoiseKey(CHAIN, seed=b"s" * 32),
    DelayReport(
        Delays(
            (0.5,),
            tuple(SpanReport(CHAIN, Stage(name), "why", 2.0, 0.25) for name in RELEASED_STAGES),
            0.75,
            has_disk_failed=True,
        )
    ),
    TimingReport(
        Timings(
            tuple(SpanReport(CHAIN, stage, "", 2.0, 0.25) for stage in Stage),
            (LinkReport(CHAIN, "tcp://n:1", 0.5, is_relay=True, complaint="why"),),
        )
    ),
    Echo(is_response=True),
    IncludedPrecommit(CHAIN, 9, SIGN_BYTES),
    PeerList((HelloMember("node-0", ""),)),
    ProofReport(
        1_700_000_000, tuple(UnverifiedGuard(CHAIN, why, 1_600_000_000, 9, is_confirmed=True) for why in ProofReason)
    ),
    SigningTime(0.25, 0.5, 0.125, inf),
    VitalsReport(3.0, (Reach(CHAIN, 2.0, 0.25),)),
    NodeList((ListedNode(CHAIN, "tcp://n:1", "ab" * 20),)),
    ForwardFromNode(7, CHAIN, "node-0", 2, 5000, b"request", "ab" * 20),
    Forwarded(7, CHAIN, Rejected(RejectedBecause.OTHER_NODE, "why")),
    StartingGuards((CHAIN,)),
    ProvenGuards((ProvenGuard(CHAIN, 10),)),
    AccessQuery(CHAIN, 10),
    AccessReport(
        ChainAccess(
            CHAIN,
            (NodeAccess("tcp://n:9440", Reception.SERVED, "why", "ab" * 20, b"d" * 32, 2, shows_blocks=True),),
            rpc_problem="refused",
        )
    ),
)


def name_of(message):
    return type(message).__name__ if not isinstance(message, str) else ""


def test_every_message_matches_released_wire_format():
    for message, frame in zip(MESSAGES, FRAMES, strict=True):
        assert encode(message).hex() == frame
        # Decoding puts multi-word text in quotes.
        unquoted = repr(decode(bytes.fromhex(frame))).replace("'\"", "'").replace("\"'", "'")
        assert unquoted == repr(message)


@pytest.mark.parametrize(
    "message", [message for message in MESSAGES if not isinstance(message, RaftMessage | Forward)], ids=name_of
)
def test_truncated_or_padded_message_is_rejected(message):
    data = encode(message)
    for damaged in (*(data[:length] for length in range(len(data))), data + b"\0"):
        with pytest.raises(PeerError):
            decode(damaged)


@pytest.mark.parametrize("kind", [140, 150, 166, 173])
def test_message_of_a_reserved_type_is_skipped(kind):
    assert decode(bytes([kind])) is None


def test_number_that_cannot_be_incremented_is_rejected():
    reported = next(message for message in MESSAGES if isinstance(message, Answered))
    for message in (DisableGuard(CHAIN, FILE_ID, 2**63), replace(reported, sequence=2**63)):
        with pytest.raises(PeerError, match="out of range"):
            decode(encode(message))


LONGEST_CHAIN_ID = "c" * 50
LONGEST_ID = "m" * 32
LONGEST_FLOOR = InitialWatermark(WatermarkKind.STATE, NEVER, bytes(232), 0)
LONGEST_CLAIM = replace(
    UNBOUND, key_id=LONGEST_CHAIN_ID, initial=LONGEST_FLOOR, state_file_signature=UNKNOWN, reason="r" * 500
)
LONGEST_MEMBERS = (HelloMember(LONGEST_ID, "ab" * 32),) * 16
LONGEST_HELLO = Hello(1, 1, "r" * 32, LONGEST_ID, FILE_ID, 400, LONGEST_MEMBERS, (LONGEST_CLAIM,) * MAX_GUARDS)


@pytest.mark.parametrize(
    ("message", "limit"),
    [
        (LONGEST_HELLO, MAX_HELLO_BYTES),
        (Forward(1, LONGEST_CHAIN_ID, LONGEST_ID, 2, 5000, bytes(MAX_FORWARDED_BYTES)), MAX_FRAME_BYTES),
        (RaftMessage(bytes(MAX_REQUEST_BYTES)), MAX_FRAME_BYTES),
    ],
    ids=name_of,
)
def test_longest_messages_fit_in_a_frame(message, limit):
    data = encode(message)
    assert len(data) <= limit
    assert decode(data) == message


def test_view_from_first_release_is_decoded():
    reported = View.decode(VIEW)
    assert reported.last_issued(CHAIN) == SignState(PLACE, SIGN_BYTES, b"signature", 3)
    assert reported.lease == LeaseTaken(5, "node-0")


def test_repr_of_noise_key_omits_the_seed():
    assert "sss" not in repr(NoiseKey(CHAIN, seed=b"s" * 32))


def test_unknown_optional_message_is_skipped():
    assert decode(b"\xfeabc") is None
