"""Encode and decode control messages as JSON lines.

We use the standard `json` module because paths and arguments may contain lone surrogates, which msgspec rejects.
"""

import json
from collections.abc import Mapping
from typing import Final, cast

from msgspec import Struct, convert, to_builtins

from cmkms.core.errors import OperatorError, TryAgainError
from cmkms.core.json_text import read_json
from cmkms.replica.control.replies import BUSY, TRY_AGAIN, UNKNOWN_REQUEST, Refusal
from cmkms.replica.control.requests import REQUEST_TYPES, AnyRequest

_MAX_QUOTED: Final = 80
"""Maximum number of characters of a request to quote in an error message."""


class UnknownRequestError(OperatorError):
    """The request is of a type that this replica does not have."""


class BusyError(TryAgainError):
    """The replica has too many requests waiting, and has not read this one."""


def encode_line(document: Mapping[str, object]) -> bytes:
    return json.dumps(document).encode() + b"\n"


def parse_line(line: bytes) -> Mapping[str, object] | None:
    """Parse a line as a JSON object, or return None if it is not one."""
    try:
        document: object = read_json(line)
    except ValueError:
        return None
    return cast("Mapping[str, object]", document) if isinstance(document, dict) else None


def quote_value(value: object) -> str:
    """Return part of a request as JSON, truncated for use in an error message."""
    return json.dumps(value)[:_MAX_QUOTED]


def encode_request(request: AnyRequest) -> bytes:
    return encode_line(to_builtins(request))


def decode_request(line: bytes) -> AnyRequest:
    """Parse a request, or raise `OperatorError` if it is malformed or unknown."""
    document = parse_line(line)
    if document is None:
        raise OperatorError("expected a JSON object on a single line")
    tag = document.get("do")
    if not isinstance(tag, str) or not isinstance(document.get("chain"), str | None):
        raise OperatorError(f"the request type and the chain ID must be strings: {quote_value(document)}")
    if tag not in REQUEST_TYPES:
        raise UnknownRequestError(f"unknown request {quote_value(tag)}")
    try:
        return convert(document, REQUEST_TYPES[tag])
    except ValueError as error:
        raise OperatorError(f"malformed {quote_value(tag)} request: {error}") from None


def reply_document(reply: Struct) -> Mapping[str, object]:
    """Return the wire representation of a reply or refusal, as a JSON object."""
    return {"ok": not isinstance(reply, Refusal), **to_builtins(reply)}


def encode_reply(reply: Struct) -> bytes:
    return encode_line(reply_document(reply))


def decode_reply[Reply: Struct](line: bytes, reply_type: type[Reply]) -> Reply:
    """Parse a reply.

    Raises:
        OperatorError: If the replica refused the request.
        TryAgainError: If it refused the request only for now.
        ValueError: If the line is not a valid `reply_type`.
    """
    document = parse_line(line)
    if document is None:
        raise ValueError("expected a JSON object")
    if document.get("ok") is True:
        return convert(document, reply_type)
    refusal = convert(document, Refusal)
    if refusal.code == UNKNOWN_REQUEST:
        raise OperatorError(
            "the running replica is from a different release and does not support this command. Use the release that "
            "started it, or restart it with this one"
        )
    if refusal.code == BUSY:
        raise BusyError(refusal.reason)
    if refusal.code == TRY_AGAIN:
        raise TryAgainError(refusal.reason)
    raise OperatorError(refusal.reason)
