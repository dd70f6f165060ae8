"""Independent verification of a chain's commits, as returned by its RPC.

This module has its own precommit encoder and shares no code with cmkms, so that it cannot repeat a sign-bytes bug.
"""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import IntEnum

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256

# The value of `tendermint.types.SignedMsgType` for a precommit.
_PRECOMMIT = 2

_RFC3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?Z")


class Flag(IntEnum):
    """`tendermint.types.BlockIDFlag`: a validator's precommit as seen by the next proposer."""

    ABSENT = 1
    COMMIT = 2
    NIL = 3


@dataclass(frozen=True, slots=True)
class Committed:
    """A committed block and each validator's verified precommit."""

    height: int
    round: int
    flags: Mapping[str, Flag]
    """Each validator's flag, keyed by address."""
    times: Mapping[str, float]
    """Each validator's vote time in Unix seconds. Absent validators are omitted."""


def check_commit(chain_id, height, commit, block, validators):
    """Assert that every signature in the commit at `height` is valid and that the block contains no evidence.

    `commit`, `block` and `validators` are the results of the RPC methods of the same names.
    """
    signed = commit["signed_header"]["commit"]
    assert commit["canonical"], f"height {height}: the commit is not final yet"
    assert int(signed["height"]) == height
    assert signed["block_id"] == block["block_id"], f"height {height}: the commit is for another block"
    assert not block["block"]["evidence"]["evidence"], f"height {height} carries evidence of a double sign"
    flags = {}
    times = {}
    # A commit has one entry per validator, in validator set order (types/block.go, Commit).
    for validator, signature in zip(validators["validators"], signed["signatures"], strict=True):
        flag = flags[validator["address"]] = Flag(signature["block_id_flag"])
        if flag is not Flag.ABSENT:
            _verify(chain_id, signed, validator, signature)
            seconds, nanos = _read_time(signature["timestamp"])
            times[validator["address"]] = seconds + nanos / 1e9
    return Committed(height, int(signed["round"]), flags, times)


def _verify(chain_id, commit, validator, signature):
    height = int(commit["height"])
    round_ = int(commit["round"])
    assert signature["validator_address"] == validator["address"]
    block_id = commit["block_id"] if signature["block_id_flag"] == Flag.COMMIT else None
    sign_bytes = precommit_sign_bytes(chain_id, height, round_, block_id, signature["timestamp"])
    public_key = base64.b64decode(validator["pub_key"]["value"])
    made = base64.b64decode(signature["signature"])
    try:
        if validator["pub_key"]["type"] == "tendermint/PubKeySecp256k1":
            r_and_s = encode_dss_signature(int.from_bytes(made[:32]), int.from_bytes(made[32:]))
            point = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), public_key)
            point.verify(r_and_s, sign_bytes, ec.ECDSA(SHA256()))
        else:
            Ed25519PublicKey.from_public_bytes(public_key).verify(made, sign_bytes)
    except InvalidSignature as error:
        raise AssertionError(f"height {height}: the commit's signature does not verify") from error


def precommit_sign_bytes(chain_id, height, round_, block_id, timestamp):
    """Return a precommit's length-prefixed `CanonicalVote` (types/canonical.go). `block_id` is None for nil."""
    body = (
        _varint_field(1, _PRECOMMIT)
        + _sfixed64_field(2, height)
        + _sfixed64_field(3, round_)
        + (b"" if block_id is None else _message_field(4, _block(block_id)))
        + _message_field(5, _timestamp(timestamp))
        + _bytes_field(6, chain_id.encode())
    )
    return _uvarint(len(body)) + body


def _block(block_id):
    parts = block_id["parts"]
    part_set = _varint_field(1, int(parts["total"])) + _bytes_field(2, bytes.fromhex(parts["hash"]))
    return _bytes_field(1, bytes.fromhex(block_id["hash"])) + _message_field(2, part_set)


def _timestamp(text):
    seconds, nanos = _read_time(text)
    return _varint_field(1, seconds) + _varint_field(2, nanos)


def _read_time(text):
    match = _RFC3339.fullmatch(text)
    assert match is not None, f"not a time of the RPC: {text!r}"
    seconds = int(datetime.fromisoformat(match[1]).replace(tzinfo=UTC).timestamp())
    return seconds, int((match[2] or "").ljust(9, "0"))


def _uvarint(value):
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _varint_field(number, value):
    return _uvarint(number << 3) + _uvarint(value) if value else b""


def _sfixed64_field(number, value):
    return _uvarint(number << 3 | 1) + value.to_bytes(8, "little", signed=True) if value else b""


def _bytes_field(number, value):
    return _message_field(number, value) if value else b""


def _message_field(number, value):
    return _uvarint(number << 3 | 2) + _uvarint(len(value)) + value
