"""The peer protocol: every message between replicas and its wire format, with strict and bounded decoding.

Each frame holds one message. A receiver must understand all types below 128 and skips unknown types from 128 up (the
optional messages), so a message can be added without a new protocol version. Existing messages must never change.
To add a message, define a Struct with a form for each field, and add a row to `MESSAGES` and an example to
`tests/data/peer-protocol.txt`. The guard and signer messages are defined in `core/guard/messages.py` and
`signing/messages.py`.
"""

import hashlib
import struct
from collections.abc import Callable
from math import inf
from typing import Annotated, Final

from msgspec import Struct

from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.common.binary import (
    FLAG,
    U8,
    U32,
    U64,
    Form,
    Many,
    OneOf,
    OrNone,
    Record,
    Remembered,
    Rest,
    Sized,
    check_counter,
    enumeration,
    exactly,
    name,
    of_length,
    plain,
    sentence,
    within,
)
from cmkms.common.reports import (
    MAX_REPORTED,
    MAX_TIMINGS,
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
from cmkms.core.guard.decide import (
    Accepted,
    Blocked,
    Conflict,
    Decision,
    Refused,
    RefusedBecause,
    Regression,
    TimestampDiffers,
)
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.guard.messages import Accept, Answered, Outranked, Peek, Peeked
from cmkms.core.guard.record_format import MAX_CHAIN_ID_BYTES, MAX_MEMBER_ID_BYTES, MAX_SIGN_BYTES
from cmkms.core.guard.roster_id import FILE_ID_BYTES, RosterId
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, NEVER, Step
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.privval.message_reader import MAX_REQUEST_BYTES
from cmkms.privval.messages import MAX_UNIQUE_ID_BYTES, SignRawBytesRequest
from cmkms.signing.answers import Answer, Rejected, Signed
from cmkms.signing.messages import Forward, Forwarded, ForwardFromNode, NotLeader
from cmkms.signing.shares.cosigner import DEALT
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosignRawBytes, SignedPrecommit
from cmkms.signing.shares.frost import Commitment, Signatory

PROTOCOL_VERSIONS: Final = (2, 2)
"""The oldest and newest version that we speak. Version 2 includes the optional messages up to `ForwardFromNode`."""
MAX_FRAME_BYTES: Final = MAX_REQUEST_BYTES + 4096
"""Upper bound on a frame. The largest message is a forwarded request with a 1 MiB vote extension."""
MAX_HELLO_BYTES: Final = 256 * 1024
"""Upper bound on a hello: 256 guard reports of at most 960 bytes each, including a reason."""
MAX_FORWARDED_BYTES: Final = MAX_REQUEST_BYTES + 1024
"""Upper bound on a forwarded request, which is re-encoded with fields that the node may have omitted."""
MAX_GUARDS: Final = 256
"""Upper bound on the keys of one replica. The configuration enforces it as `MAX_CLUSTER_KEYS`."""
MAX_NODES: Final = 1024
"""Upper bound on the nodes of one replica, allowing four per chain."""
MAX_MEMBERS: Final = 16
"""Upper bound on the replicas in a message. Five are supported, but a longer list must decode for a clear error."""
BOOT_ID_BYTES: Final = 16
MAX_RELEASE_BYTES: Final = 32
MAX_SIGNATURE_BYTES: Final = 96
"""Upper bound on a signature. Ed25519 and secp256k1 need 64 bytes, and BLS12-381 needs 96."""
MAX_HOST_BYTES: Final = 253
"""The maximum length of a host name (RFC 1035)."""
MAX_TEXT_BYTES: Final = 500
"""Upper bound on human-readable text. Longer text is truncated when sent, since nothing depends on it."""
DIGEST_BYTES: Final = 32
"""The size of a SHA-256 digest, and also of an Ed25519 scalar or point."""
MAX_KEY_BYTES: Final = 4096
"""Upper bound on a transferred key. A key file is about 350 bytes."""
MAX_NODE_ID_BYTES: Final = 128
"""Upper bound on the ID of a node or relay, which has 40 hex digits, or about 50 characters with Noise."""
MAX_UNIX_TIME: Final = 10**11
MAX_SIGNED_TOGETHER: Final = 2
"""Maximum number of messages signed in one request: a precommit and its extension."""

# ---------------------------------------------------------------------------------------------------------- field types

CHAIN_ID: Final = name(MAX_CHAIN_ID_BYTES)
REPLICA: Final = plain(MAX_MEMBER_ID_BYTES)
"""A replica ID, or an empty string for none."""
REPLICAS: Final = Many("B", MAX_MEMBERS, REPLICA)
TEXT: Final = sentence(MAX_TEXT_BYTES)
DIGEST: Final = exactly(DIGEST_BYTES)
DIGEST_OR_NOTHING: Final = of_length(0, DIGEST_BYTES)
FILE_ID: Final = of_length(FILE_ID_BYTES)
FILE_ID_OR_NOTHING: Final = of_length(0, FILE_ID_BYTES)
SIGNATURE: Final = Sized[bytes]("B", MAX_SIGNATURE_BYTES)
SIGN_BYTES: Final = Sized[bytes]("H", MAX_SIGN_BYTES)
SIGN_BYTES_OR_SEAL: Final = OrNone(SIGN_BYTES, none=b"\xff\xff")
PLACE: Final = Record(HRS, height=U64, round=U32, step=enumeration({step.value: step for step in Step}))
ROSTER: Final = Record(RosterId, number=U64, hash=DIGEST)
INITIAL: Final = Record(
    InitialWatermark,
    kind=enumeration({kind.value: kind for kind in WatermarkKind}),
    hrs=PLACE,
    sign_bytes=SIGN_BYTES_OR_SEAL,
    accepted_at=U64,
)
CLAIM: Final = Record(
    GuardStatus,
    key_id=CHAIN_ID,
    key_hash=DIGEST_OR_NOTHING,
    phase=enumeration({phase.value: phase for phase in GuardPhase}),
    roster_id=ROSTER,
    file_id=FILE_ID,
    sequence=U64,
    hrs=PLACE,
    initial=INITIAL,
    agreed_digest=DIGEST_OR_NOTHING,
    reason=TEXT,
    state_file_signature=INITIAL,
    vote_digest=DIGEST_OR_NOTHING,
)

SECONDS: Final = within("d", 0, 1e9)
UNIX_SECONDS: Final = within("d", 0, 1e11)
EVENT: Final = Record(
    SignEvent,
    kind=enumeration(dict(enumerate(SignKind))),
    result=enumeration(dict(enumerate(SignResult))),
    height=U64,
    round=U32,
    step=U8,
    seconds=SECONDS,
    chain_id=CHAIN_ID,
    block_hash=DIGEST_OR_NOTHING,
    who=TEXT,
    reason=TEXT,
    detail=TEXT,
)

NODE: Final = Record(
    NodeSeen, chain_id=CHAIN_ID, address=TEXT, state=enumeration(dict(enumerate(NodeState))), seconds=U32
)
NODE_ID: Final = plain(MAX_NODE_ID_BYTES)
LISTED_NODE: Final = Record(ListedNode, chain_id=CHAIN_ID, address=TEXT, node_id=NODE_ID, previous_id=NODE_ID)
NODE_ACCESS: Final = Record(
    NodeAccess,
    address=TEXT,
    reception=enumeration(dict(enumerate(Reception))),
    detail=TEXT,
    relay_id=NODE_ID,
    relay_list=Sized[bytes]("B", DIGEST_BYTES),
    relay_quorum=U32,
    shows_blocks=FLAG,
)
CHAIN_ACCESS: Final = Record(
    ChainAccess, chain_id=CHAIN_ID, nodes=Many("H", MAX_NODES, NODE_ACCESS), has_own_proof=FLAG, rpc_problem=TEXT
)

STAGE: Final = enumeration(
    {
        2: Stage.CONNECTION,  # 0, 1 and 8 are reserved.
        3: Stage.QUORUM,
        4: Stage.VERIFICATION,
        5: Stage.KEY_STORE,
        6: Stage.FAILED_DISK,
        7: Stage.CUSTODY,
        9: Stage.PROCESSING,
        10: Stage.MEMBERSHIP,
        11: Stage.DISK,
        12: Stage.GUARDS,
        13: Stage.LEADER,
        14: Stage.CHAIN_ID,
        15: Stage.NODE_LINK,
    }
)
SPAN: Final = Record(SpanReport, chain_id=CHAIN_ID, stage=STAGE, detail=TEXT, seconds=SECONDS, age=SECONDS)
LINK: Final = Record(LinkReport, chain_id=CHAIN_ID, address=TEXT, round_trip=SECONDS, is_relay=FLAG, complaint=TEXT)
TIMINGS: Final = Record(Timings, spans=Many("H", MAX_TIMINGS, SPAN), links=Many("H", MAX_TIMINGS, LINK))
REACH: Final = Record(Reach, chain_id=CHAIN_ID, seconds=SECONDS, age=SECONDS)
DELAYS: Final = Record(
    Delays,
    ages=Many("B", MAX_REPORTED, SECONDS),
    stalls=Many("H", MAX_GUARDS, SPAN),
    slow_write=SECONDS,
    has_disk_failed=FLAG,
)
UNIX_TIME: Final = within("Q", 0, MAX_UNIX_TIME)
UNVERIFIED: Final = Record(
    UnverifiedGuard,
    key_id=CHAIN_ID,
    reason=enumeration(dict(enumerate(ProofReason))),
    voted_at=UNIX_TIME,
    needs_proof_at=within("Q", 0, MAX_HEIGHT),
    is_confirmed=FLAG,
)

Flag = Annotated[bool, FLAG]
Byte = Annotated[int, U8]
Number = Annotated[int, U64]
KeyName = Annotated[KeyId, CHAIN_ID]
ChainName = Annotated[ChainId, CHAIN_ID]
Replica = Annotated[str, REPLICA]
Replicas = Annotated[tuple[str, ...], REPLICAS]
Text = Annotated[str, TEXT]
Release = Annotated[str, sentence(MAX_RELEASE_BYTES)]
Digest = Annotated[bytes, DIGEST]
Claims = Annotated[tuple[GuardStatus, ...], Many("H", MAX_GUARDS, CLAIM)]
_REMEMBERED_CLAIM: Final = Remembered(CLAIM, owner_of=lambda claim: claim.file_id)
MostlyUnchangedClaims = Annotated[tuple[GuardStatus, ...], Many("H", MAX_GUARDS, _REMEMBERED_CLAIM)]
Data = Annotated[bytes, Rest(MAX_REQUEST_BYTES)]
SignBytes = Annotated[bytes, SIGN_BYTES]
Signature = Annotated[bytes, SIGNATURE]
Seconds = Annotated[float, SECONDS]
SecondsIfKnown = Annotated[float, within("d", 0, inf)]

# -------------------------------------------------------------------------------------------------------- link messages


class OwnMessage(Struct, frozen=True):
    """Base class for the messages defined in this module."""


class HelloMember(Struct, frozen=True):
    """One entry in the sender's peer list. `pin` is empty if the entry has no fingerprint."""

    id: Replica
    pin: Annotated[str, of_length(0, DIGEST_BYTES, as_hex=True)]

    @property
    def identity(self) -> bytes:
        """The identity hash that a roster would store for this fingerprint, or empty if there is none."""
        return hashlib.sha256(bytes.fromhex(self.pin)).digest() if self.pin else b""


class Hello(OwnMessage, frozen=True):
    """The first message that each side sends.

    `boot` is 16 random bytes that identify the process, and `ttl_ms` is its `default_ttl`.
    """

    oldest_version: Byte
    newest_version: Byte
    release: Release
    member_id: Replica
    boot: Annotated[bytes, exactly(BOOT_ID_BYTES)]
    ttl_ms: Annotated[int, U32]
    members: Annotated[tuple[HelloMember, ...], Many("B", MAX_MEMBERS, Record(HelloMember))]
    guards: Claims


class PeerList(OwnMessage, frozen=True):
    """The sender's peer list, which replaces the one in its hello. Optional.

    It is sent whenever the list changes, and at the start of a session.
    """

    members: Annotated[tuple[HelloMember, ...], Many("B", MAX_MEMBERS, Record(HelloMember))]


class Status(OwnMessage, frozen=True):
    """The sender's view of the cluster, sent at the start of a session and after every change."""

    term: Number
    leader: Replica
    """The leader of `term` as far as the sender knows, or empty if there is none."""
    hears: Replicas
    """The members that have a session with the sender."""
    nodes: Annotated[int, U32]
    """The number of node connections that it serves."""
    able: Annotated[tuple[KeyId, ...], Many("H", MAX_GUARDS, CHAIN_ID)]
    """The keys for which it can reach a majority of guards."""
    guards: MostlyUnchangedClaims


class WatermarkUpdate(OwnMessage, frozen=True):
    """The guards whose watermarks have advanced since the last `Status`.

    An empty update is the heartbeat.
    """

    guards: Claims = ()


class RaftMessage(OwnMessage, frozen=True):
    """Wraps a message from `cluster/codec.py`."""

    data: Data


class SignedSequence(OwnMessage, frozen=True):
    """A guard's sequence number, signed by its own replica (`replica/peers/signed_sequences.py`). Optional."""

    key_id: KeyName
    body: Annotated[bytes, Sized[bytes]("B", 255)]
    key: Digest
    signature: Annotated[bytes, exactly(64)]


class DisableGuard(OwnMessage, frozen=True):
    """Reports that the receiver's guard was rolled back or that the receiver has a duplicate process.

    The receiver does not disable anything, but lets an operator renew the guard. `file_id` and `sequence` identify the
    guard and the highest sequence number that the sender has seen. For a duplicate, `key_id` is empty and `file_id`
    is the boot ID of the replaced process.
    """

    key_id: KeyName
    file_id: Annotated[bytes, FILE_ID_OR_NOTHING]
    sequence: Number


class ActivationProgress(OwnMessage, frozen=True):
    """The sender's activation progress for a key whose guards are not active yet.

    `members` omits any that an operator excluded on the sender. `asked` is the HRS that a node is currently requesting,
    or `NEVER`.
    """

    key_id: KeyName
    members: Replicas
    asked: Annotated[HRS, PLACE]


class Shares(OwnMessage, frozen=True):
    """Wraps a message from `signing/shares/messages.py`."""

    key_id: KeyName
    data: Data


class RosterMessage(OwnMessage, frozen=True):
    """Wraps a message from `replica/membership/messages.py`. Optional."""

    key_id: KeyName
    data: Data


class Contact(Struct, frozen=True):
    """A replica's address and public identity key."""

    id: Annotated[str, plain(MAX_MEMBER_ID_BYTES, least=1)]
    host: Annotated[str, plain(MAX_HOST_BYTES, least=1)]
    port: Annotated[int, within("H", 1, 65535)]
    key: Digest


class Contacts(OwnMessage, frozen=True):
    """The sender's connected peers and the roster members, broadcast whenever they change."""

    known: Annotated[tuple[Contact, ...], Many("B", MAX_MEMBERS, Record(Contact))]


class ObservedPrecommit(OwnMessage, frozen=True):
    """A precommit by this key that was found in a block and may have come from another signer. Optional."""

    key_id: KeyName
    sign_bytes: SignBytes
    signature: Signature


class IncludedPrecommit(OwnMessage, frozen=True):
    """A precommit that the sender found in a final commit, which spares the receiver from fetching it. Optional."""

    key_id: KeyName
    height: Number
    sign_bytes: SignBytes


class UnsignedHeight(OwnMessage, frozen=True):
    """Reports that an operator has confirmed that nothing was signed at `height`.

    It is ignored without `by_operator`. The other fields are padding, which the wire format requires.
    """

    key_id: KeyName
    height: Number
    newest: Number = 0
    made: Annotated[float, UNIX_SECONDS] = 0.0
    by_operator: Flag = False
    visibility: Byte = 3
    round: Annotated[int, U32] = MAX_ROUND
    voted: Annotated[HRS, PLACE] = NEVER


class Report(OwnMessage, frozen=True):
    """Node requests since the last report, and the duration of a disk write. Sent every second, for display."""

    sync_seconds: Seconds
    events: Annotated[tuple[SignEvent, ...], Many("B", MAX_REPORTED, EVENT)]


class DelayReport(OwnMessage, frozen=True):
    """Precedes a `Report` with the timing that explains missed blocks. Optional, and for display."""

    delays: Annotated[Delays, DELAYS]


class TimingReport(OwnMessage, frozen=True):
    """Precedes a `Report` with the stages of its votes and the links to the nodes. Optional, and for display."""

    timings: Annotated[Timings, TIMINGS]


class VitalsReport(OwnMessage, frozen=True):
    """The sender's write latency if that stalls it, and its live connections to nodes. Optional, and for display."""

    slow_write: Seconds
    reaches: Annotated[tuple[Reach, ...], Many("H", MAX_GUARDS, REACH)] = ()


class ProofReport(OwnMessage, frozen=True):
    """The sender's guards that may have lost votes, and when its host booted. Optional."""

    booted_at: Annotated[int, UNIX_TIME]
    guards: Annotated[tuple[UnverifiedGuard, ...], Many("H", MAX_GUARDS, UNVERIFIED)]


class StartingGuards(OwnMessage, frozen=True):
    """The sender's guards that have just been opened and have yet to be verified. Optional, and for health checks."""

    key_ids: Annotated[tuple[KeyId, ...], Many("H", MAX_GUARDS, CHAIN_ID)] = ()


class ProvenGuard(Struct, frozen=True):
    """A guard with a doubt, and the lowest height that a new block or a confirmation has shown to be unsigned."""

    key_id: KeyName
    height: Annotated[int, within("Q", 1, MAX_HEIGHT)]


class ProvenGuards(OwnMessage, frozen=True):
    """The sender's guards that have proof, but no vote has used it yet. Optional, and for exports."""

    guards: Annotated[tuple[ProvenGuard, ...], Many("H", MAX_GUARDS, Record(ProvenGuard))] = ()


class Echo(OwnMessage, frozen=True):
    """A request to measure the round-trip time, or the response to one. Optional."""

    is_response: Flag


class SigningTime(OwnMessage, frozen=True):
    """How many seconds a signature would take if the sender led. An unknown part is infinite. Optional.

    The parts are the round trips to the nodes and to the nearest majority, a disk write or a pause of the process, and
    a request to the key store.
    """

    hop_seconds: SecondsIfKnown
    quorum_seconds: SecondsIfKnown
    host_seconds: SecondsIfKnown
    store_seconds: SecondsIfKnown

    @property
    def seconds(self) -> float:
        return self.hop_seconds + self.quorum_seconds + self.host_seconds + self.store_seconds


class FailingKey(Struct, frozen=True):
    """A consensus key that cannot sign on the sender, and the reason."""

    key_id: KeyName
    why: Text


class NodeInfo(OwnMessage, frozen=True):
    """The state of the sender's keys and nodes. Sent every second, for display and health checks.

    `page` is the `host:port` of its status page, or empty if that is on loopback. `declines_to_lead` is set if the
    sender is stopping, or an operator has transferred leadership away from it.
    """

    silent: Annotated[tuple[FailingKey, ...], Many("H", MAX_GUARDS, Record(FailingKey))] = ()
    nodes: Annotated[tuple[NodeSeen, ...], Many("H", MAX_NODES, NODE)] = ()
    page: Text = ""
    declines_to_lead: Flag = False
    maintenance: Annotated[Maintenance, Record(Maintenance, said=U64, until=U64)] = Maintenance()


class NodeList(OwnMessage, frozen=True):
    """The nodes that the sender dials (`monitoring/node_directory.py`). Optional.

    It is sent whenever the list changes, and at the start of a session.
    """

    nodes: Annotated[tuple[ListedNode, ...], Many("H", MAX_NODES, LISTED_NODE)] = ()


class AccessQuery(OwnMessage, frozen=True):
    """Asks for an `AccessReport` (`replica/peers/access_survey.py`). Optional."""

    chain_id: ChainName
    voted_height: Number


class AccessReport(OwnMessage, frozen=True):
    """The sender's access to a chain's nodes and blocks. Optional, and for the commands that change the membership."""

    access: Annotated[ChainAccess, CHAIN_ACCESS]


class RelayedStatus(OwnMessage, frozen=True):
    """The status of a replica that the receiver has no session with.

    Sent every second, for display and health checks.
    """

    member: Replica
    release: Release
    status: Annotated[Status, Record(Status)]
    node_info: Annotated[NodeInfo, Record(NodeInfo)]


class NewKey(OwnMessage, frozen=True):
    """A validator's next key, sent to a replica that holds the whole current key (`replica/rotation/`). Optional.

    `makes` is padding, which the wire format requires.
    """

    key_id: KeyName = KeyId("")
    makes: Flag = False
    key: Annotated[bytes, Sized[bytes]("H", MAX_KEY_BYTES)] = b""

    def __repr__(self) -> str:
        return f"NewKey({self.key_id!r})"


class KeyReport(Struct, frozen=True):
    """One of the sender's keys. `pub_key` is empty unless it is served. `is_active` means its guards are active."""

    key_id: KeyName
    state: Annotated[KeyState, enumeration(dict(enumerate(KeyState)))]
    pub_key: Annotated[bytes, of_length(0, 32, 33)] = b""
    in_shares: Flag = False
    is_active: Flag = False

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)


class KeyTable(OwnMessage, frozen=True):
    """The sender's live keys and newest key for a chain that has had a key rotation. Optional; sent on every change.

    `problem` is the reason it cannot store or use a new key. `retired_at` is the last height that a retired key signed.
    """

    chain_id: ChainName = ChainId("")
    keys: Annotated[tuple[KeyReport, ...], Many("H", MAX_GUARDS, Record(KeyReport))] = ()
    problem: Text = ""
    retired_at: Number = 0


class KeyRequest(OwnMessage, frozen=True):
    """A request for a whole key that the sender is missing. Optional.

    `proof` is a signature by another key of the same chain.
    """

    key_id: KeyName
    proof: Annotated[bytes, SIGNATURE]


class NoiseKey(OwnMessage, frozen=True):
    """A request for the identity key that a chain's `noise://` nodes admit, or the response to one. Optional.

    `seed` is empty in a request, and in the response of a member that has not settled on an identity.
    """

    chain_id: ChainName
    is_request: Flag = False
    seed: Annotated[bytes, of_length(0, 32)] = b""

    def __repr__(self) -> str:
        return f"NoiseKey({self.chain_id!r}, is_request={self.is_request})"


class Goodbye(OwnMessage, frozen=True):
    """Announces that the sender is shutting down gracefully."""


class Declined(OwnMessage, frozen=True):
    """The sender is ending the session because the hellos disagree. `reason` is human-readable."""

    reason: Text


Message = (
    OwnMessage
    | Accept
    | Answered
    | Peek
    | Peeked
    | Forward
    | ForwardFromNode
    | Forwarded
    | Cosign
    | CosignRawBytes
    | Cosigned
)

# -------------------------------------------------------------------------------------------- guard and signer messages

# These two are packed by hand because they are on the hot path of every signature.
_ACCEPT_HEADER: Final = struct.Struct(f">QQQ{DIGEST_BYTES}s{DIGEST_BYTES}sBH")
_ANSWERED_HEADER: Final = struct.Struct(f">QQ{DIGEST_BYTES}sQIB{DIGEST_BYTES}sB{FILE_ID_BYTES}sQB")
_STEPS: Final = {step.value: step for step in Step}


class AcceptForm(Form[Accept]):
    """Encodes the request ID, term, roster ID, key hash and both lengths, then the key ID and the sign-bytes."""

    type = Accept

    def write(self, value: Accept) -> bytes:
        roster_id = value.roster_id
        key_hash = value.key_hash
        sign_bytes = value.sign_bytes
        key_id = value.key_id.encode()
        if len(roster_id.hash) != DIGEST_BYTES or len(key_hash) != DIGEST_BYTES:
            raise ValueError("a hash has the wrong length")
        head = _ACCEPT_HEADER.pack(
            value.rpc, value.term, roster_id.number, roster_id.hash, key_hash, len(key_id), len(sign_bytes)
        )
        return head + key_id + sign_bytes

    def read(self, data: bytes, at: int) -> tuple[Accept, int]:
        rpc, term, roster_number, roster_hash, key_hash, key_id_size, sign_bytes_size = _ACCEPT_HEADER.unpack_from(
            data, at
        )
        if key_id_size > MAX_CHAIN_ID_BYTES or sign_bytes_size > MAX_SIGN_BYTES:
            raise ValueError(
                f"the chain ID ({key_id_size} bytes) or the sign-bytes ({sign_bytes_size} bytes) are too long"
            )
        key_id_start = at + _ACCEPT_HEADER.size
        sign_bytes_start = key_id_start + key_id_size
        end = sign_bytes_start + sign_bytes_size
        # The annotation stands in for `KeyId(...)`, which would cost a function call for every vote.
        key_id: KeyId = data[key_id_start:sign_bytes_start].decode()  # type: ignore[assignment]
        return Accept(
            rpc, term, key_id, key_hash, RosterId(roster_number, roster_hash), data[sign_bytes_start:end]
        ), end


class AnsweredForm(Form[Answered]):
    """Encodes the request ID, roster ID, HRS, digest, file ID, sequence number and key ID, then the decision.

    A missing file ID has length 0 but occupies the same space.
    """

    type = Answered

    def __init__(self, decision: Form[Decision | Outranked]) -> None:
        self._decision = decision

    def write(self, value: Answered) -> bytes:
        roster_id = value.roster_id
        hrs = value.hrs
        file_id = value.file_id
        key_id = value.key_id.encode()
        if (
            len(roster_id.hash) != DIGEST_BYTES
            or len(value.digest) != DIGEST_BYTES
            or len(file_id) not in {0, FILE_ID_BYTES}
        ):
            raise ValueError("a hash or file ID has the wrong length")
        head = _ANSWERED_HEADER.pack(
            value.rpc,
            roster_id.number,
            roster_id.hash,
            hrs.height,
            hrs.round,
            hrs.step,
            value.digest,
            len(file_id),
            file_id,
            value.sequence,
            len(key_id),
        )
        return head + key_id + self._decision.write(value.decision)

    def read(self, data: bytes, at: int) -> tuple[Answered, int]:
        rpc, roster_number, roster_hash, height, round_, step, digest, file_id_size, file_id, sequence, key_id_size = (
            _ANSWERED_HEADER.unpack_from(data, at)
        )
        if file_id_size != FILE_ID_BYTES:
            # The only other valid case is a missing ID, which has size 0 and is padded with zeros.
            if file_id_size != 0 or any(file_id):
                raise ValueError(f"invalid file ID of {file_id_size} bytes")
            file_id = b""
        if key_id_size > MAX_CHAIN_ID_BYTES:
            raise ValueError(f"the chain ID is too long ({key_id_size} bytes)")
        key_id_start = at + _ANSWERED_HEADER.size
        decision_start = key_id_start + key_id_size
        # The annotation stands in for `KeyId(...)`, which would cost a function call for every vote.
        key_id: KeyId = data[key_id_start:decision_start].decode()  # type: ignore[assignment]
        decision, end = self._decision.read(data, decision_start)
        hrs = HRS(height, round_, _STEPS[step])
        roster_id = RosterId(roster_number, roster_hash)
        return Answered(rpc, key_id, roster_id, hrs, digest, file_id, check_counter(sequence), decision), end


REFUSED_BECAUSE: Final = enumeration(
    {
        1: RefusedBecause.CHAIN,
        2: RefusedBecause.KEY,
        3: RefusedBecause.ROSTER,
        4: RefusedBecause.NOT_READY,
        5: RefusedBecause.DISABLED,
        8: RefusedBecause.CEILING,
    }
)
DECISION: Final = OneOf[Decision | Outranked](
    {
        0: Accepted(advances=False),
        1: Accepted(advances=True),
        2: Record(TimestampDiffers, sign_bytes=SIGN_BYTES),
        3: Record(Conflict, sign_bytes=SIGN_BYTES),
        4: Record(Blocked, hrs=PLACE),
        5: Record(Regression, hrs=PLACE),
        6: Record(Refused, because=REFUSED_BECAUSE, detail=TEXT),
        7: Record(Outranked, term=U64),
    }
)

ACCEPT: Final = AcceptForm()
ANSWERED: Final = AnsweredForm(DECISION)
PEEK: Final = Record(Peek, rpc=U64, term=U64, key_id=CHAIN_ID)
PEEKED: Final = Record(
    Peeked,
    rpc=U64,
    term=U64,
    key_id=CHAIN_ID,
    roster_id=ROSTER,
    file_id=FILE_ID_OR_NOTHING,
    sequence=U64,
    usable=FLAG,
    hrs=PLACE,
    sign_bytes=SIGN_BYTES_OR_SEAL,
)

COMMITMENT: Final = Record(Commitment, hiding=DIGEST, binding=DIGEST)
SIGNATORIES: Final = Many("B", MAX_MEMBERS, Record(Signatory, holder=U32, commitment=COMMITMENT))

REJECTED_BECAUSE: Final = enumeration(
    {
        1: RejectedBecause.CONFLICT,
        2: RejectedBecause.REGRESSION,
        3: RejectedBecause.BLOCKED,
        4: RejectedBecause.TIMESTAMP_DIFFERS,
        5: RejectedBecause.UNKNOWN_CHAIN,
        7: RejectedBecause.CEILING,
        8: RejectedBecause.OUTAGE,
        9: RejectedBecause.UNDECODABLE,
        10: RejectedBecause.INTERNAL,
        11: RejectedBecause.SPLIT,
        12: RejectedBecause.OTHER_NODE,
    }
)
ANSWER: Final = OneOf[Answer | NotLeader](
    {
        1: Record(Signed, sign_bytes=SIGN_BYTES, signature=SIGNATURE, extension_signature=SIGNATURE, replayed=FLAG),
        2: Record(Rejected, because=REJECTED_BECAUSE, description=TEXT),
        3: Record(NotLeader, leader=REPLICA, term=U64),
    }
)

# -------------------------------------------------------------------------------------------------------- message types

_HELLO: Final = 1
_HELLO_PREFIX_BYTES: Final = 3
"""The message type and the two protocol versions."""
FIRST_OPTIONAL: Final = 128

# The types 140, 150, 166 and 173 are reserved.
MESSAGES: Final = OneOf[Message](
    {
        _HELLO: Record(Hello),
        2: Record(Declined),
        3: Goodbye(),
        4: Record(Status),
        5: Record(RaftMessage),
        6: Record(DisableGuard),
        16: ACCEPT,
        17: ANSWERED,
        18: PEEK,
        19: PEEKED,
        32: Record(
            Forward,
            rpc=U64,
            key_id=CHAIN_ID,
            target=REPLICA,
            hops=U8,
            budget_ms=U32,
            request=Rest(MAX_FORWARDED_BYTES),
        ),
        33: Record(Forwarded, rpc=U64, key_id=CHAIN_ID, answer=ANSWER),
        FIRST_OPTIONAL: Record(ActivationProgress),
        129: Record(Shares),
        130: Record(
            Cosign,
            attempt=U64,
            epoch=U64,
            signatories=Many("B", MAX_SIGNED_TOGETHER, SIGNATORIES),
            extension=OrNone(Sized("I", MAX_REQUEST_BYTES), none=b"\0", some=b"\1"),
            about=OneOf[Accept | Peek | SignedPrecommit](
                {
                    1: ACCEPT,
                    2: PEEK,
                    3: Record(SignedPrecommit, key_id=CHAIN_ID, sign_bytes=SIGN_BYTES, signature=SIGNATURE),
                }
            ),
        ),
        131: Record(
            Cosigned,
            attempt=U64,
            key_id=CHAIN_ID,
            shares=Many("B", MAX_SIGNED_TOGETHER, DIGEST),
            commitments=Many("B", DEALT, COMMITMENT),
            answer=OrNone(OneOf[Answered | Peeked]({1: ANSWERED, 2: PEEKED}), none=b"\0"),
        ),
        137: Record(NodeInfo),
        139: Record(
            CosignRawBytes,
            attempt=U64,
            epoch=U64,
            signatories=Many("B", 1, SIGNATORIES),
            extension=OrNone(Sized("I", 0), none=b"\0", some=b"\1"),
            about=Record(
                SignRawBytesRequest,
                chain_id=CHAIN_ID,
                unique_id=name(MAX_UNIQUE_ID_BYTES),
                raw_bytes=Sized("I", MAX_REQUEST_BYTES),
            ),
        ),
        136: Record(Report),
        138: Record(Contacts),
        141: Record(RelayedStatus),
        143: Record(SignedSequence),
        142: Record(RosterMessage),
        145: Record(ObservedPrecommit),
        144: Record(UnsignedHeight),
        151: Record(WatermarkUpdate),
        152: Record(NewKey),
        153: Record(KeyTable),
        154: Record(KeyRequest),
        160: Record(NoiseKey),
        161: Record(DelayReport),
        162: Record(TimingReport),
        163: Record(Echo),
        164: Record(IncludedPrecommit),
        165: Record(PeerList),
        167: Record(ProofReport),
        168: Record(SigningTime),
        169: Record(VitalsReport),
        170: Record(NodeList),
        171: Record(
            ForwardFromNode,
            rpc=U64,
            key_id=CHAIN_ID,
            target=REPLICA,
            hops=U8,
            budget_ms=U32,
            node_id=NODE_ID,
            request=Rest(MAX_FORWARDED_BYTES),
        ),
        172: Record(StartingGuards),
        174: Record(ProvenGuards),
        180: Record(AccessQuery),
        181: Record(AccessReport),
    },
    optional_from=FIRST_OPTIONAL,
)

encode: Final = MESSAGES.write
"""Encode a message as a frame, without the length prefix. Any exception indicates a bug."""

decode: Final[Callable[[bytes], Message | None]] = MESSAGES.unpack
"""Decode one frame, or return None for an unknown optional message.

Raises `PeerProtocolError` for anything that `encode` could not have produced.
"""


def versions_of(frame: bytes) -> tuple[int, int] | None:
    """Return the oldest and newest protocol versions in a hello, or None for any other message.

    These fields are at the same offset in every version of the protocol.
    """
    if frame[:1] != bytes((_HELLO,)) or len(frame) < _HELLO_PREFIX_BYTES:
        return None
    return frame[1], frame[2]
