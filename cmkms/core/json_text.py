"""JSON and MessagePack decoding that reports every error, including excessive nesting, as a `ValueError`."""

import json
from collections.abc import Callable
from typing import Any

from msgspec.json import decode
from msgspec.msgpack import Decoder


def read_json(
    text: bytes | str, object_pairs_hook: Callable[[list[tuple[str, Any]]], dict[str, Any]] | None = None
) -> Any:
    """Parse JSON into built-in types."""
    try:
        return json.loads(text, object_pairs_hook=object_pairs_hook)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def read_json_as[Decoded](text: bytes | str, form: type[Decoded]) -> Decoded:
    """Parse JSON and validate it as the type `form`."""
    try:
        return decode(text, type=form)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def unpack[Decoded](decoder: Decoder[Decoded], data: bytes) -> Decoded:
    """Decode MessagePack and validate it as the decoder's type."""
    try:
        return decoder.decode(data)
    except RecursionError:
        raise ValueError("nested too deeply") from None
