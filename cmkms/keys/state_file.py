"""State files: the last signature of a key, as written by CometBFT, tmkms and Horcrux. Pure.

The form is recognised by content. The result must never be below what was signed, because that leads to a double
signature. Sources: CometBFT `privval/file.go`, FilePVLastSignState; tendermint-rs `consensus/state.rs`; Horcrux
`signer/sign_state.go`.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any, Final, NoReturn, cast

from msgspec import Struct

from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.record_format import MAX_SIGN_BYTES, RecordTooLargeError
from cmkms.core.json_text import read_json
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, NEVER, Step, place_of
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes

MAX_STATE_FILE_BYTES: Final = 64 * 1024
"""A real one has less than 1 KiB; an ML-DSA signature would add 4.5 KiB."""

_MAX_SHOWN: Final = 60
_MAX_DIGITS: Final = 19
"""Of an int64. Python refuses to convert much longer numbers."""

_COPY_AGAIN: Final = "copy it again from the signer that wrote it"
_ROSTER_FIELD: Final = "generation"
_TMKMS_FIELD: Final = "block_id"
_TMKMS_MAX_STEP: Final = 8
"""Before 0.8, tmkms wrote step numbers of Tendermint's consensus, up to 8."""


class StateFileError(OperatorError):
    """An unusable state file: which one, why, and what to do."""


class SignState(Struct, frozen=True):
    """The highest signature of a key. `sign_bytes` and `signature` are both there, or both None.

    Without them, nothing is signed at `hrs`. `roster_number`: the roster whose guards accepted it; 0 if unknown.
    """

    hrs: HRS
    sign_bytes: bytes | None = None
    signature: bytes | None = None
    roster_number: int = 0

    @property
    def order(self) -> tuple[int, HRS]:
        """The later of two is greater: a new roster starts above all signatures, or where an operator lowered it to."""
        return self.roster_number, self.hrs

    @property
    def timestamp_seconds(self) -> int | None:
        """The vote's time in Unix seconds, or None without sign-bytes."""
        return None if self.sign_bytes is None else parse_sign_bytes(self.sign_bytes).timestamp.seconds


def parse_state(
    data: bytes, source: str, key_id: KeyId, verify: Callable[[bytes, bytes], bool], *, ours: bool = False
) -> SignState:
    """Read any signer's state file, and check its chain and key. Raises StateFileError.

    `source` names the file in errors. `verify(sign_bytes, signature)` checks a signature by the key. `ours`: a file of
    cmkms, which may contain a roster.

    With height 0, `hrs` is NEVER, although the key may have signed elsewhere. Without sign-bytes, tmkms' step is exact,
    and any other form counts as the end of its round.
    """
    fields = _load(data, source)
    roster_number = _number(fields.get(_ROSTER_FIELD, 0), _ROSTER_FIELD, source) if ours else 0
    hrs = _hrs(fields, source)
    sign_bytes = _optional(fields, "signbytes", source, _hex_or_base64)
    signature = _optional(fields, "signature", source, _base64)
    if sign_bytes is None and signature is None:
        if hrs.height == 0:
            return SignState(NEVER, roster_number=roster_number)
        exact = _TMKMS_FIELD in fields
        return SignState(hrs if exact else HRS(hrs.height, hrs.round, Step.PRECOMMIT), roster_number=roster_number)
    if sign_bytes is None or signature is None:
        _refuse(source, f"it has only one of `signature` and `signbytes`, so it is damaged; {_COPY_AGAIN}")
    _check_sign_bytes(sign_bytes, hrs, key_id, source)
    if not verify(sign_bytes, signature):
        _refuse(
            source,
            "its signature was not made by this chain's key; is it another validator's state, or that of a Horcrux "
            "cosigner's share, beside which the state of the validator lies?",
        )
    return SignState(hrs, sign_bytes, signature, roster_number)


def initial_watermark(state: SignState) -> InitialWatermark:
    """Return the lowest safe start for a guard. Raises RecordTooLargeError if the sign-bytes do not fit."""
    if state.hrs == NEVER:
        # A node with a remote signer writes such a file, and so does a replica that never led.
        return UNKNOWN
    if state.sign_bytes is not None and len(state.sign_bytes) > MAX_SIGN_BYTES:
        size = len(state.sign_bytes)
        raise RecordTooLargeError(f"sign-bytes of {size} bytes do not fit a guard (at most {MAX_SIGN_BYTES})")
    return InitialWatermark(WatermarkKind.STATE, state.hrs, state.sign_bytes, max(state.timestamp_seconds or 0, 0))


def render_state(state: SignState, *, ours: bool = False) -> bytes:
    """Encode a state as CometBFT does: height as text, signature in base64, sign-bytes in upper-case hex.

    `ours`: for cmkms, with the roster.
    """
    hrs = state.hrs
    fields: dict[str, str | int] = {"height": str(hrs.height), "round": hrs.round, "step": int(hrs.step)}
    if state.sign_bytes is not None and state.signature is not None:
        fields["signature"] = base64.b64encode(state.signature).decode()
        fields["signbytes"] = state.sign_bytes.hex().upper()
    if ours:
        fields[_ROSTER_FIELD] = state.roster_number
    return (json.dumps(fields, indent=2) + "\n").encode()


def _load(data: bytes, source: str) -> dict[str, Any]:
    if len(data) > MAX_STATE_FILE_BYTES:
        _refuse(source, f"it has {len(data)} bytes, more than any state file")
    try:
        # Bytes, so that byte order marks and UTF-16 are read, too.
        loaded: object = read_json(data, object_pairs_hook=_refuse_repeated_fields)
    except ValueError:
        _refuse(source, f"it is empty, torn or no state file, and does not say what was signed; {_COPY_AGAIN}")
    if not isinstance(loaded, dict):
        _refuse(source, "it is no state file: expected a JSON object")
    fields = cast("dict[str, Any]", loaded)
    missing = sorted({"height", "round", "step"} - fields.keys())
    if missing:
        _refuse(source, f"it is no state file, or not all of it: it lacks {', '.join(missing)}")
    return fields


def _hrs(fields: dict[str, Any], source: str) -> HRS:
    height, round_, step = (_number(fields[name], name, source) for name in ("height", "round", "step"))
    if _TMKMS_FIELD in fields and step <= _TMKMS_MAX_STEP:
        # tmkms counts proposal, prevote and precommit from 0.
        step = min(step + 1, Step.PRECOMMIT)
    try:
        return HRS(height, round_, Step(step))
    except ValueError:
        _refuse(source, f"it says {height}/{round_}/{step}, which no chain can reach; {_COPY_AGAIN}")


def _number(value: object, name: str, source: str) -> int:
    """Read a number, which some signers write as text."""
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= _MAX_DIGITS:
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        _refuse(source, f"{name} is {_shown(value)}, expected a number; {_COPY_AGAIN}")
    return value


def _check_sign_bytes(sign_bytes: bytes, hrs: HRS, key_id: KeyId, source: str) -> None:
    try:
        parse_sign_bytes(sign_bytes)
        signed_on, signed = place_of(sign_bytes)
    except SignBytesError as error:
        _refuse(source, f"its signbytes are not those of a vote or proposal ({error})")
    if not signs_for(key_id, signed_on):
        _refuse(source, f"it is of chain {_shown(signed_on)}, this is {key_id!r}")
    if signed != hrs:
        _refuse(source, f"it says {hrs}, but its signbytes are of {signed}; {_COPY_AGAIN}")


def _optional(fields: dict[str, Any], name: str, source: str, decode: Callable[[str], bytes]) -> bytes | None:
    text = fields.get(name)
    if text is None or text == "":
        return None
    try:
        return decode(text)
    except (ValueError, TypeError):
        _refuse(source, f"its {name} cannot be decoded; {_COPY_AGAIN}")


def _base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def _hex_or_base64(text: str) -> bytes:
    """Decode sign-bytes: hex, or base64 as from Horcrux with a whole key. Real ones are never valid in both."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        return _base64(text)


def _refuse_repeated_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("a repeated field")
    return fields


def _shown(value: object) -> str:
    """Shorten a value, which may be as long as the file."""
    return repr(value)[:_MAX_SHOWN]


def _refuse(source: str, why: str) -> NoReturn:
    raise StateFileError(f"{source}: {why}")
