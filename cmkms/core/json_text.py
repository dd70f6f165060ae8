"""JSON and MessagePack decoding that reports every error, including excessive nesting, as a `ValueError`."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec.json import decode
from msgspec.msgpack import Decoder

_Decoded = TypeVar("_Decoded")


def read_json(
    text: bytes | str, object_pairs_hook: Callable[[list[tuple[str, Any]]], dict[str, Any]] | None = None
) -> Any:
    """Parse JSON into built-in types."""
    try:
        return json.loads(text, object_pairs_hook=object_pairs_hook)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def read_json_as(text: bytes | str, form: type[_Decoded]) -> _Decoded:
    """Parse JSON and validate it as the type `form`."""
    try:
        return decode(text, type=form)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def unpack(decoder: Decoder[_Decoded], data: bytes) -> _Decoded:
    """Decode MessagePack and validate it as the decoder's type."""
    try:
        return decoder.decode(data)
    except RecursionError:
        raise ValueError("nested too deeply") from None
