"""All messages between replicas, one per frame, and their bytes: a closed set, strict and bounded. Pure.

A receiver must know the types below 128, and skips the others if it does not know them: so a newer release can send
more to an older one. Released replicas speak this protocol 1, so no message may change. A new message is a Struct with
a form for each field, a row in `MESSAGES`, and an example in tests/data/protocol-1.txt. `core/guard/rpc.py` and
`signing/messages.py` define the messages of guards and signer.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable
from typing import Annotated, Final, get_args

from msgspec import Struct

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
    Rest,
    Sized,
    counted,
    exactly,
    name,
    numbered,
    of_length,
    plain,
    sentence,
    within,
)
from cmkms.common.reports import (
    MAX_REPORTED,
    KeyState,
    Maintenance,
    NodeSeen,
    NodeState,
    SignEvent,
    SignKind,
    SignResult,
)
from cmkms.core.guard.decide import Accepted, Conflict, Decision, Held, Refused, RefusedBecause, Regression, Sealed
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.guard.record_format import MAX_CHAIN_ID_BYTES, MAX_MEMBER_ID_BYTES, MAX_SIGN_BYTES
from cmkms.core.guard.roster_id import NONCE_BYTES, RosterId
from cmkms.core.guard.rpc import Accept, Answered, Outranked, Peek, Peeked
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.core.votes.hrs import HRS, MAX_ROUND, NEVER, Step
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.privval.framing import MAX_REQUEST_BYTES
from cmkms.privval.messages import MAX_UNIQUE_ID_BYTES, SignRawBytesRequest
from cmkms.signing.answers import Answer, Rejected, RejectedBecause, Signed
from cmkms.signing.messages import Forward, Forwarded, NotLeader
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosignRawBytes, SignedPrecommit
from cmkms.signing.shares.frost import Commitment, Signatory
from cmkms.signing.shares.nonces import DEALT

MAX_FRAME_BYTES: Final = MAX_REQUEST_BYTES + 4096
"""The longest message is a forwarded request with a vote extension of 1 MiB."""
MAX_HELLO_BYTES: Final = 256 * 1024
"""256 chains whose guards all report a reason, each of at most 960 bytes."""
MAX_FORWARDED_BYTES: Final = MAX_REQUEST_BYTES + 1024
"""A forwarded request is encoded again, with fields that the node may have omitted."""
MAX_GUARDS: Final = 256
"""Keys per replica. The configuration enforces it as `MAX_CLUSTER_KEYS`."""
MAX_NODES: Final = 1024
"""Nodes per replica: four for each chain."""
MAX_MEMBERS: Final = 16
"""Replicas per cluster. 5 are supported; a longer list must be readable, so that it can be refused by name."""
MAX_RELEASE_BYTES: Final = 32
MAX_SIGNATURE_BYTES: Final = 96
"""Ed25519 and secp256k1 need 64, BLS12-381 needs 96."""
MAX_HOST_BYTES: Final = 253
"""RFC 1035."""
MAX_TEXT_BYTES: Final = 500
"""A longer text is cut when it is sent: nothing depends on it."""
DIGEST_BYTES: Final = 32
"""SHA-256; Ed25519's scalars and points have the same size."""
MAX_KEY_BYTES: Final = 4096
"""A key file has 350 bytes."""
MAX_SIGNED_TOGETHER: Final = 2
"""A precommit and its extension."""

# ---------------------------------------------------------------------------------------------- what they are made of

CHAIN_ID: Final = name(MAX_CHAIN_ID_BYTES)
REPLICA: Final = plain(MAX_MEMBER_ID_BYTES)
"""Empty: no replica."""
REPLICAS: Final = Many("B", MAX_MEMBERS, REPLICA)
TEXT: Final = sentence(MAX_TEXT_BYTES)
DIGEST: Final = exactly(DIGEST_BYTES)
DIGEST_OR_NOTHING: Final = of_length(0, DIGEST_BYTES)
NONCE: Final = of_length(NONCE_BYTES)
NONCE_OR_NOTHING: Final = of_length(0, NONCE_BYTES)
SIGNATURE: Final = Sized[bytes]("B", MAX_SIGNATURE_BYTES)
SIGN_BYTES: Final = Sized[bytes]("H", MAX_SIGN_BYTES)
SIGN_BYTES_OR_SEAL: Final = OrNone(SIGN_BYTES, none=b"\xff\xff")
PLACE: Final = Record(HRS, height=U64, round=U32, step=numbered({step.value: step for step in Step}))
ROSTER: Final = Record(RosterId, number=U64, hash=DIGEST)
INITIAL: Final = Record(
    InitialWatermark,
    kind=numbered({kind.value: kind for kind in WatermarkKind}),
    hrs=PLACE,
    sign_bytes=SIGN_BYTES_OR_SEAL,
    accepted_at=U64,
)
CLAIM: Final = Record(
    GuardStatus,
    chain_id=CHAIN_ID,
    key_hash=DIGEST_OR_NOTHING,
    phase=numbered({phase.value: phase for phase in GuardPhase}),
    roster_id=ROSTER,
    nonce=NONCE,
    sequence=U64,
    hrs=PLACE,
    initial=INITIAL,
    agrees=DIGEST_OR_NOTHING,
    reason=TEXT,
    beyond=INITIAL,
    holds=DIGEST_OR_NOTHING,
)

SECONDS: Final = within("d", 0, 1e9)
UNIX_SECONDS: Final = within("d", 0, 1e11)
EVENT: Final = Record(
    SignEvent,
    kind=numbered(dict(enumerate(get_args(SignKind)))),
    result=numbered(dict(enumerate(get_args(SignResult)))),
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
    NodeSeen, chain_id=CHAIN_ID, address=TEXT, state=numbered(dict(enumerate(get_args(NodeState)))), seconds=U32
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
Data = Annotated[bytes, Rest(MAX_REQUEST_BYTES)]
SignBytes = Annotated[bytes, SIGN_BYTES]
Signature = Annotated[bytes, SIGNATURE]
Seconds = Annotated[float, SECONDS]

# ---------------------------------------------------------------------------------------------- what only the link has


class OwnMessage(Struct, frozen=True):
    """A message that this module defines."""


class HelloMember(Struct, frozen=True):
    """One line of the sender's peer list. `pin` is empty if it has no fingerprint."""

    id: Replica
    pin: Annotated[str, of_length(0, DIGEST_BYTES, as_hex=True)]

    @property
    def identity(self) -> bytes:
        """The hash that a roster has for this fingerprint; empty without one."""
        return hashlib.sha256(bytes.fromhex(self.pin)).digest() if self.pin else b""


class Hello(OwnMessage, frozen=True):
    """The first frame of each side. `boot`: 16 random bytes of this process; `ttl_ms`: its default_ttl."""

    oldest_version: Byte
    newest_version: Byte
    release: Release
    member_id: Replica
    boot: Annotated[bytes, exactly(NONCE_BYTES)]
    ttl_ms: Annotated[int, U32]
    members: Annotated[tuple[HelloMember, ...], Many("B", MAX_MEMBERS, Record(HelloMember))]
    guards: Claims


class Status(OwnMessage, frozen=True):
    """The heartbeat: every 200 ms, and immediately after a change.

    `leader`: the current leader in `term` as far as the sender knows; empty if there is none. `hears`: members with a
    session to the sender. `nodes`: how many node connections it serves. `able`: chains for which it reaches a majority
    of guards.
    """

    term: Number
    leader: Replica
    hears: Replicas
    nodes: Annotated[int, U32]
    able: Annotated[tuple[KeyId, ...], Many("H", MAX_GUARDS, CHAIN_ID)]
    guards: Claims


class WatermarkUpdate(OwnMessage, frozen=True):
    """Guards whose watermark rose since the last `Status`. An empty one announces that the sender accepts them."""

    guards: Claims = ()


class RaftMessage(OwnMessage, frozen=True):
    """A message of `cluster/codec.py`."""

    data: Data


class SignedSequence(OwnMessage, frozen=True):
    """A guard's sequence number, signed by its own replica (`replica/peers/own_rollback.py`). Optional."""

    chain_id: KeyName
    body: Annotated[bytes, Sized[bytes]("B", 255)]
    key: Digest
    signature: Annotated[bytes, exactly(64)]


class DisableGuard(OwnMessage, frozen=True):
    """The receiver's guard was rolled back, or the receiver has a duplicate. Only releases before `SignedSequence`
    obey.

    `nonce` and `sequence`: the highest that the sender has seen of that guard. For a duplicate `chain_id` is empty, and
    `nonce` is the boot nonce of the replaced process.
    """

    chain_id: KeyName
    nonce: Annotated[bytes, NONCE_OR_NOTHING]
    sequence: Number


class GiveUpGuard(OwnMessage, frozen=True):
    """An operator replaces the receiver's guard. Only releases before `SignedSequence` obey."""

    chain_id: KeyName


class ActivationProgress(OwnMessage, frozen=True):
    """Progress of a chain whose guards are not armed: its members, without those that an operator excluded at the
    sender.

    `asked`: what a node requests now, or `NEVER`.
    """

    chain_id: KeyName
    members: Replicas
    asked: Annotated[HRS, PLACE]


class Shares(OwnMessage, frozen=True):
    """A message of `signing/shares/messages.py`."""

    chain_id: KeyName
    data: Data


class RosterMessage(OwnMessage, frozen=True):
    """A message of `replica/membership/messages.py`. Optional."""

    chain_id: KeyName
    data: Data


class Contact(Struct, frozen=True):
    """A replica's address and its public identity key."""

    id: Annotated[str, plain(MAX_MEMBER_ID_BYTES, least=1)]
    host: Annotated[str, plain(MAX_HOST_BYTES, least=1)]
    port: Annotated[int, within("H", 1, 65535)]
    key: Digest


class Contacts(OwnMessage, frozen=True):
    """The replicas that the sender has a session with, and the members of rosters. Sent to all after a change."""

    known: Annotated[tuple[Contact, ...], Many("B", MAX_MEMBERS, Record(Contact))]


class ObservedPrecommit(OwnMessage, frozen=True):
    """A precommit by this key that a block contains: another signer may have made it. Optional."""

    chain_id: KeyName
    sign_bytes: SignBytes
    signature: Signature


class UnsignedHeight(OwnMessage, frozen=True):
    """Nobody has signed at this height: a node requests the vote before it again, or an operator has confirmed it.

    The other fields are for older releases, which read the message as a node's view of all rounds.
    """

    chain_id: KeyName
    height: Number
    newest: Number = 0
    made: Annotated[float, UNIX_SECONDS] = 0.0
    by_operator: Flag = False
    visibility: Byte = 3
    round: Annotated[int, U32] = MAX_ROUND
    voted: Annotated[HRS, PLACE] = NEVER


class Report(OwnMessage, frozen=True):
    """Every second, for display: requests of nodes since the last report, and the duration of a disk write."""

    sync_seconds: Seconds
    events: Annotated[tuple[SignEvent, ...], Many("B", MAX_REPORTED, EVENT)]


class LatencyWarning(OwnMessage, frozen=True):
    """From the leader, for display: the longest round trip, if `default_ttl` is too short for it; else 0."""

    seconds: Seconds


class FailingKey(Struct, frozen=True):
    """A consensus key that does not sign at the sender, and why."""

    chain_id: KeyName
    why: Text


class NodeInfo(OwnMessage, frozen=True):
    """Every second, for display and probes: the sender's own keys and nodes.

    `page`: its status page as host:port; empty on loopback. `left`: an operator has moved the leadership away.
    """

    silent: Annotated[tuple[FailingKey, ...], Many("H", MAX_GUARDS, Record(FailingKey))] = ()
    nodes: Annotated[tuple[NodeSeen, ...], Many("H", MAX_NODES, NODE)] = ()
    page: Text = ""
    left: Flag = False
    maintenance: Annotated[Maintenance, Record(Maintenance, said=U64, until=U64)] = Maintenance()


class RelayedStatus(OwnMessage, frozen=True):
    """Every second, for display and probes: the status of a replica that the receiver has no session with."""

    member: Replica
    release: Release
    status: Annotated[Status, Record(Status)]
    node_info: Annotated[NodeInfo, Record(NodeInfo)]


class NewKey(OwnMessage, frozen=True):
    """A validator's next key, for a replica that has the whole key of today (`replica/rotation/`). Optional.

    `makes`: the receiver is to make the key after `chain_id`. Without a chain, the sender announces that it accepts
    such keys.
    """

    chain_id: KeyName = KeyId("")
    makes: Flag = False
    key: Annotated[bytes, Sized[bytes]("H", MAX_KEY_BYTES)] = b""

    def __repr__(self) -> str:
        return f"NewKey({self.chain_id!r})"


class KeyReport(Struct, frozen=True):
    """One key of the sender. `pub_key` is empty unless it serves the key; `is_active`: its guards are activated."""

    key_id: KeyName
    state: Annotated[KeyState, numbered(dict(enumerate(KeyState)))]
    pub_key: Annotated[bytes, of_length(0, 32, 33)] = b""
    in_shares: Flag = False
    is_active: Flag = False

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)


class KeyTable(OwnMessage, frozen=True):
    """The sender's live keys for a chain that has had a rotation, and its newest key. Optional; sent on each change.

    `problem`: why it cannot store or use a new key. `retired_at`: the last height that a retired key signed. Without a
    chain, the sender announces that it sends such tables.
    """

    chain_id: ChainName = ChainId("")
    keys: Annotated[tuple[KeyReport, ...], Many("H", MAX_GUARDS, Record(KeyReport))] = ()
    problem: Text = ""
    retired_at: Number = 0


class KeyRequest(OwnMessage, frozen=True):
    """Ask for a whole key that the sender lacks. Optional. `proof`: a signature by another key of the same chain."""

    chain_id: KeyName
    proof: Annotated[bytes, SIGNATURE]


class Goodbye(OwnMessage, frozen=True):
    """The sender stops cleanly."""


class Declined(OwnMessage, frozen=True):
    """The sender ends the session because the hellos do not agree. `reason` is for people."""

    reason: Text


Message = OwnMessage | Accept | Answered | Peek | Peeked | Forward | Forwarded | Cosign | CosignRawBytes | Cosigned

# --------------------------------------------------------------------------------- what guards and signer say to others

# These two are packed by hand, because every signature waits for them.
_QUESTION: Final = struct.Struct(f">QQQ{DIGEST_BYTES}s{DIGEST_BYTES}sBH")
_ANSWER: Final = struct.Struct(f">QQ{DIGEST_BYTES}sQIB{DIGEST_BYTES}sB{NONCE_BYTES}sQB")
_STEPS: Final = {step.value: step for step in Step}


class AcceptForm(Form[Accept]):
    """Request number, term, roster, hash of the key, both lengths; then the chain id and the sign-bytes."""

    type = Accept

    def write(self, value: Accept) -> bytes:
        roster_id, key, data = value.roster_id, value.key_hash, value.sign_bytes
        chain_id = value.chain_id.encode()
        if not len(roster_id.hash) == len(key) == DIGEST_BYTES:
            raise ValueError("a hash of another length")
        head = _QUESTION.pack(value.rpc, value.term, roster_id.number, roster_id.hash, key, len(chain_id), len(data))
        return head + chain_id + data

    def read(self, data: bytes, at: int) -> tuple[Accept, int]:
        rpc, term, number, hash_, key, name_bytes, sign_bytes = _QUESTION.unpack_from(data, at)
        if name_bytes > MAX_CHAIN_ID_BYTES or sign_bytes > MAX_SIGN_BYTES:
            raise ValueError(f"a chain id of {name_bytes} bytes, and sign-bytes of {sign_bytes}")
        name = at + _QUESTION.size
        asked = name + name_bytes
        end = asked + sign_bytes
        key_id: KeyId = data[name:asked].decode()  # type: ignore[assignment]  # `KeyId()` would cost a call per vote.
        return Accept(rpc, term, key_id, key, RosterId(number, hash_), data[asked:end]), end


class AnsweredForm(Form[Answered]):
    """Request number, roster, place, digest, nonce, sequence number and chain id; then the verdict.

    A missing nonce has length 0 and takes the same room.
    """

    type = Answered

    def __init__(self, verdict: Form[Decision | Outranked]) -> None:
        self._verdict = verdict

    def write(self, value: Answered) -> bytes:
        roster_id, place, nonce, chain_id = value.roster_id, value.hrs, value.nonce, value.chain_id.encode()
        if (
            len(roster_id.hash) != DIGEST_BYTES
            or len(value.digest) != DIGEST_BYTES
            or len(nonce) not in {0, NONCE_BYTES}
        ):
            raise ValueError("a hash or nonce of another length")
        head = _ANSWER.pack(
            value.rpc,
            roster_id.number,
            roster_id.hash,
            place.height,
            place.round,
            place.step,
            value.digest,
            len(nonce),
            nonce,
            value.sequence,
            len(chain_id),
        )
        return head + chain_id + self._verdict.write(value.verdict)

    def read(self, data: bytes, at: int) -> tuple[Answered, int]:
        rpc, number, hash_, height, round_, step, digest, nonce_bytes, nonce, sequence, name_bytes = (
            _ANSWER.unpack_from(data, at)
        )
        if nonce_bytes != NONCE_BYTES:
            if nonce_bytes or any(nonce):
                raise ValueError(f"a nonce of {nonce_bytes} bytes")
            nonce = b""
        if name_bytes > MAX_CHAIN_ID_BYTES:
            raise ValueError(f"a chain id of {name_bytes} bytes")
        name = at + _ANSWER.size
        end = name + name_bytes
        key_id: KeyId = data[name:end].decode()  # type: ignore[assignment]  # As in `AcceptForm`.
        verdict, end = self._verdict.read(data, end)
        place, roster_id = HRS(height, round_, _STEPS[step]), RosterId(number, hash_)
        return Answered(rpc, key_id, roster_id, place, digest, nonce, counted(sequence), verdict), end


REFUSED_BECAUSE: Final = numbered(
    {
        1: RefusedBecause.CHAIN,
        2: RefusedBecause.KEY,
        3: RefusedBecause.ROSTER,
        4: RefusedBecause.NOT_READY,
        5: RefusedBecause.FUSE,
        8: RefusedBecause.CEILING,
    }
)
VERDICT: Final = OneOf[Decision | Outranked](
    {
        0: Accepted(advances=False),
        1: Accepted(advances=True),
        2: Record(Held, sign_bytes=SIGN_BYTES),
        3: Record(Conflict, sign_bytes=SIGN_BYTES),
        4: Record(Sealed, hrs=PLACE),
        5: Record(Regression, hrs=PLACE),
        6: Record(Refused, because=REFUSED_BECAUSE, detail=TEXT),
        7: Record(Outranked, term=U64),
    }
)

ACCEPT: Final = AcceptForm()
ANSWERED: Final = AnsweredForm(VERDICT)
PEEK: Final = Record(Peek, rpc=U64, term=U64, chain_id=CHAIN_ID)
PEEKED: Final = Record(
    Peeked,
    rpc=U64,
    term=U64,
    chain_id=CHAIN_ID,
    roster_id=ROSTER,
    nonce=NONCE_OR_NOTHING,
    sequence=U64,
    usable=FLAG,
    hrs=PLACE,
    sign_bytes=SIGN_BYTES_OR_SEAL,
)

COMMITMENT: Final = Record(Commitment, hiding=DIGEST, binding=DIGEST)
SIGNATORIES: Final = Many("B", MAX_MEMBERS, Record(Signatory, holder=U32, commitment=COMMITMENT))

REJECTED_BECAUSE: Final = numbered(
    {
        1: RejectedBecause.CONFLICT,
        2: RejectedBecause.REGRESSION,
        3: RejectedBecause.SEALED,
        4: RejectedBecause.HELD,
        5: RejectedBecause.UNKNOWN_CHAIN,
        7: RejectedBecause.CEILING,
        8: RejectedBecause.OUTAGE,
        9: RejectedBecause.UNDECODABLE,
        10: RejectedBecause.INTERNAL,
        11: RejectedBecause.SPLIT,
    }
)
ANSWER: Final = OneOf[Answer | NotLeader](
    {
        1: Record(Signed, sign_bytes=SIGN_BYTES, signature=SIGNATURE, extension_signature=SIGNATURE, replayed=FLAG),
        2: Record(Rejected, because=REJECTED_BECAUSE, description=TEXT),
        3: Record(NotLeader, leader=REPLICA, term=U64),
    }
)

# ------------------------------------------------------------------------------------------------------------ the rows

_HELLO: Final = 1
_FIRST_OPTIONAL: Final = 128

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
            chain_id=CHAIN_ID,
            target=REPLICA,
            hops=U8,
            budget_ms=U32,
            request=Rest(MAX_FORWARDED_BYTES),
        ),
        33: Record(Forwarded, rpc=U64, chain_id=CHAIN_ID, answer=ANSWER),
        _FIRST_OPTIONAL: Record(ActivationProgress),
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
                    3: Record(SignedPrecommit, chain_id=CHAIN_ID, sign_bytes=SIGN_BYTES, signature=SIGNATURE),
                }
            ),
        ),
        131: Record(
            Cosigned,
            attempt=U64,
            chain_id=CHAIN_ID,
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
        140: Record(GiveUpGuard),
        143: Record(SignedSequence),
        142: Record(RosterMessage),
        145: Record(ObservedPrecommit),
        144: Record(UnsignedHeight),
        150: Record(LatencyWarning),
        151: Record(WatermarkUpdate),
        152: Record(NewKey),
        153: Record(KeyTable),
        154: Record(KeyRequest),
    },
    optional_from=_FIRST_OPTIONAL,
)

encode: Final = MESSAGES.write
"""Return a message's frame, without its length. An exception here is a bug."""

decode: Final[Callable[[bytes], Message | None]] = MESSAGES.unpack
"""Decode one frame. Returns None for an unknown optional message.

Raises PeerProtocolError for anything that `encode` would not write.
"""


def versions_of(frame: bytes) -> tuple[int, int] | None:
    """Return the oldest and newest protocol version in a hello, or None for any other message.

    Every protocol version has them at the same place.
    """
    return (frame[1], frame[2]) if frame[:1] == bytes((_HELLO,)) and frame[2:] else None
