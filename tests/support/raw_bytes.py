"""Build requests to sign raw bytes."""

from judge.protobuf import delimited
from tests.support.votes import CHAIN


def message(chain=CHAIN, content=b"a compact block", unique_id="compactBlock"):
    """Encode a request as a node does, using an independent encoder."""
    fields = [(1, chain.encode()), (2, content), (3, unique_id.encode())]
    body = b"".join(bytes([number << 3 | 2]) + delimited(value) for number, value in fields if value)
    return delimited(b"\x4a" + delimited(body))
