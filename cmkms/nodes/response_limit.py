"""Determine the largest response that a node reads, which decides whether a vote's extension can be echoed.

A node that receives a larger one misses the vote, and mistakes the rest of it for further messages. The protocol does
not reveal the node's version, so a higher limit applies only on evidence about this very node.
"""

import re
from collections.abc import Collection
from typing import Final

from cmkms.config.model import Scheme
from cmkms.privval.messages import COMMON_RESPONSE_BYTES, MAX_RESPONSE_BYTES
from cmkms.privval.noise import MAX_PLAINTEXT_BYTES

_NOISE_RESPONSE_BYTES: Final = MAX_PLAINTEXT_BYTES - 3
"""What fits in one Noise frame beside its length prefix.

After a response of several frames, go-libp2p's next read returns no bytes (`secureSession.Read`). CometBFT 0.40 takes
that for an empty response, and from then on pairs each request with the response to the previous one.
"""
_READS_LARGE_RESPONSES: Final = re.compile(r"v?0\.[4-9]\d\.")
"""Matches CometBFT 0.40 and its successors. The discontinued 1.x and 2.x are older, and have the common limit."""


def response_limit(scheme: Scheme, versions: Collection[str]) -> int:
    """Return the limit in bytes. `versions` holds what the node has reported over RPC, and is empty if unknown."""
    if scheme is Scheme.NOISE:  # Only 0.40 and later have this transport.
        return _NOISE_RESPONSE_BYTES
    is_recent = bool(versions) and all(map(_READS_LARGE_RESPONSES.match, versions))
    return MAX_RESPONSE_BYTES if is_recent else COMMON_RESPONSE_BYTES
