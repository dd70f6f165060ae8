"""Parse and write sign state files (`priv_validator_state.json`) in the formats of CometBFT, tmkms and Horcrux.

The format is detected from the contents. The result must never be below the highest HRS that was actually signed,
because that could cause a double-sign. The formats are defined by `FilePVLastSignState` in CometBFT's
`privval/file.go`, by `consensus/state.rs` in tendermint-rs and by `signer/sign_state.go` in Horcrux.
"""

import base64
import json
from collections.abc import Callable
from typing import Any, Final, NoReturn, cast

from msgspec import Struct

from cmkms.config.shortening import excerpt
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.record_format import MAX_SIGN_BYTES, RecordTooLargeError
from cmkms.core.json_text import read_json
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, NEVER, Step, chain_and_hrs_of
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes

MAX_STATE_FILE_BYTES: Final = 64 * 1024
"""Upper bound on a state file. A real one is under 1 KiB, and an ML-DSA signature would add 4.5 KiB."""

_MAX_DIGITS: Final = 19
"""The number of digits in an int64. Python refuses to convert much longer numbers."""

_COPY_AGAIN: Final = "copy it again from the signer that wrote it"
_ROSTER_FIELD: Final = "generation"
_TMKMS_FIELD: Final = "block_id"
_TMKMS_MAX_STEP: Final = 8
"""Before version 0.8, tmkms wrote Tendermint's consensus step numbers, which go up to 8."""


class StateFileError(OperatorError):
    """A state file is unusable. The message names the file, the reason and the fix."""


class SignState(Struct, frozen=True):
    """A key's highest signature.

    If `sign_bytes` is None, so is `signature`, and `hrs` is blocked. Only an export can have sign-bytes without a
    signature. `roster_number` is the roster whose guards accepted the signature, or 0 if unknown.
    """

    hrs: HRS
    sign_bytes: bytes | None = None
    signature: bytes | None = None
    roster_number: int = 0

    @property
    def order(self) -> tuple[int, HRS]:
        """The sort key. The roster comes first, because a watermark reset can start a new roster at a lower HRS."""
        return self.roster_number, self.hrs

    @property
    def timestamp_seconds(self) -> int | None:
        """The vote's timestamp in Unix time, or None if there are no sign-bytes."""
        return None if self.sign_bytes is None else parse_sign_bytes(self.sign_bytes).timestamp.seconds


def parse_state(
    data: bytes, source: str, key_id: KeyId, verify: Callable[[bytes, bytes], bool], *, ours: bool = False
) -> SignState:
    """Parse any signer's state file and check its chain and key. Raises `StateFileError` if it is unusable.

    A file at height 0 yields `NEVER`, although the key may have signed elsewhere. If there are no sign-bytes, a tmkms
    step is taken as exact, and any other format is rounded up to the end of its round.

    Args:
        data: The file's contents.
        source: The file's name, for error messages.
        key_id: The key that the file should belong to.
        verify: Checks a signature by that key, given the sign-bytes and the signature.
        ours: Whether cmkms wrote the file, in which case it may contain a roster number.
    """
    fields = _parse_fields(data, source)
    roster_number = _parse_number(fields.get(_ROSTER_FIELD, 0), _ROSTER_FIELD, source) if ours else 0
    hrs = _parse_hrs(fields, source)
    sign_bytes = _decode_optional(fields, "signbytes", source, _hex_or_base64)
    signature = _decode_optional(fields, "signature", source, _base64)
    if sign_bytes is None and signature is None:
        if hrs.height == 0:
            return SignState(NEVER, roster_number=roster_number)
        if _TMKMS_FIELD not in fields:
            # Only a tmkms step is taken as exact. For any other signer, block the rest of the round.
            hrs = HRS(hrs.height, hrs.round, Step.PRECOMMIT)
        return SignState(hrs, roster_number=roster_number)
    if sign_bytes is None or signature is None:
        _refuse(source, f"it is corrupt, because it has only one of `signature` and `signbytes`; {_COPY_AGAIN}")
    _check_sign_bytes(sign_bytes, hrs, key_id, source)
    if not verify(sign_bytes, signature):
        _refuse(
            source,
            "its signature was not made by this chain's key; it may belong to another validator, or be a Horcrux "
            "cosigner's share state, in which case the validator's state file is next to it",
        )
    return SignState(hrs, sign_bytes, signature, roster_number)


def initial_watermark(state: SignState) -> InitialWatermark:
    """Return the lowest safe initial watermark.

    Raises `RecordTooLargeError` if the sign-bytes do not fit in a guard.
    """
    if state.hrs == NEVER:
        # A file at height 0 does not prove that the key has never signed. A node with a remote signer writes such a
        # file, and so does a replica that never led.
        return UNKNOWN
    if state.sign_bytes is not None and len(state.sign_bytes) > MAX_SIGN_BYTES:
        size = len(state.sign_bytes)
        raise RecordTooLargeError(
            f"the sign-bytes are {size} bytes long, but a guard can store at most {MAX_SIGN_BYTES}"
        )
    signed_at = max(state.timestamp_seconds or 0, 0)  # An unknown time, or one before 1970, becomes 0.
    return InitialWatermark(WatermarkKind.STATE, state.hrs, state.sign_bytes, signed_at)


def render_state(state: SignState, *, ours: bool = False) -> bytes:
    """Encode a state as CometBFT does: the height as a string, a base64 signature and uppercase hex sign-bytes.

    If `ours` is set, the roster number is included for cmkms to read back.
    """
    hrs = state.hrs
    fields: dict[str, str | int] = {"height": str(hrs.height), "round": hrs.round, "step": int(hrs.step)}
    if state.sign_bytes is not None and state.signature is not None:
        fields["signature"] = base64.b64encode(state.signature).decode()
        fields["signbytes"] = state.sign_bytes.hex().upper()
    if ours:
        fields[_ROSTER_FIELD] = state.roster_number
    return (json.dumps(fields, indent=2) + "\n").encode()


def _parse_fields(data: bytes, source: str) -> dict[str, Any]:
    if len(data) > MAX_STATE_FILE_BYTES:
        _refuse(source, f"it is {len(data)} bytes long, which is too large for a state file")
    try:
        # Pass bytes so that byte order marks and UTF-16 are handled too.
        loaded: object = read_json(data, object_pairs_hook=_refuse_repeated_fields)
    except ValueError:
        _refuse(
            source, f"it is empty, truncated or not a state file, so it does not show what was signed; {_COPY_AGAIN}"
        )
    if not isinstance(loaded, dict):
        _refuse(source, "it is not a state file: expected a JSON object")
    fields = cast("dict[str, Any]", loaded)
    missing = sorted({"height", "round", "step"} - fields.keys())
    if missing:
        _refuse(source, f"it is incomplete or not a state file: missing {', '.join(missing)}")
    return fields


def _parse_hrs(fields: dict[str, Any], source: str) -> HRS:
    height, round_, step = (_parse_number(fields[name], name, source) for name in ("height", "round", "step"))
    if _TMKMS_FIELD in fields and step <= _TMKMS_MAX_STEP:
        # tmkms numbers the proposal, prevote and precommit steps from 0, whereas we start at 1. Its earliest versions
        # wrote higher numbers, which are all treated as a precommit.
        step = min(step + 1, Step.PRECOMMIT)
    try:
        return HRS(height, round_, Step(step))
    except ValueError:
        _refuse(source, f"it contains {height}/{round_}/{step}, which is not a valid height/round/step; {_COPY_AGAIN}")


def _parse_number(value: object, name: str, source: str) -> int:
    """Parse a non-negative integer, which some signers write as a string."""
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= _MAX_DIGITS:
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        _refuse(source, f"{name} is {_shown(value)}, expected a number; {_COPY_AGAIN}")
    return value


def _check_sign_bytes(sign_bytes: bytes, hrs: HRS, key_id: KeyId, source: str) -> None:
    """Raise `StateFileError` unless the sign-bytes are a vote or proposal for this chain at the file's HRS."""
    try:
        parse_sign_bytes(sign_bytes)  # Unlike `chain_and_hrs_of`, this rejects a noncanonical encoding.
        signed_chain, signed_hrs = chain_and_hrs_of(sign_bytes)
    except SignBytesError as error:
        _refuse(source, f"its signbytes are not a vote or proposal ({error})")
    if not signs_for(key_id, signed_chain):
        _refuse(source, f"it is for chain {_shown(signed_chain)}, not {key_id!r}")
    if signed_hrs != hrs:
        _refuse(source, f"it claims to be at {hrs}, but its signbytes are for {signed_hrs}; {_COPY_AGAIN}")


def _decode_optional(fields: dict[str, Any], name: str, source: str, decode: Callable[[str], bytes]) -> bytes | None:
    text = fields.get(name)
    if text is None or text == "":
        return None
    try:
        return decode(text)
    except ValueError, TypeError:
        _refuse(source, f"its {name} cannot be decoded; {_COPY_AGAIN}")


def _base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def _hex_or_base64(text: str) -> bytes:
    """Decode sign-bytes from hex, or from Horcrux's base64 for a whole key. Real sign-bytes are never valid as both."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        return _base64(text)


def _refuse_repeated_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("duplicate field")
    return fields


def _shown(value: object) -> str:
    """Return a truncated `repr` of a value, which could be as long as the whole file."""
    return excerpt(repr(value))


def _refuse(source: str, reason: str) -> NoReturn:
    raise StateFileError(f"{source}: {reason}")
