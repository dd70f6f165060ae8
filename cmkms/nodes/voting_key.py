"""Finds which of a validator's keys votes at a height, while the chain replaces one by another.

A node asks for the public key after each block, and votes with the key that it receives. A wrong answer costs the votes
of that height, and no more: each key has its own guards, so a wrong RPC reply cannot cause a double-sign.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from cmkms.core.errors import UnavailableError
from cmkms.nodes.rpc import NodeRpc

PATIENCE_SECONDS: Final = 1.0
"""For all nodes together. CometBFT waits 5 s for its signer, and begins the next height after `timeout_commit`."""
_PER_NODE_SECONDS: Final = 0.4
_RETRY_SECONDS: Final = 0.03
"""Another node may have the newest block a moment later."""


class VotingKey:
    """Asks the nodes of one chain for its validators."""

    def __init__(self, rpcs: Sequence[str]) -> None:
        self._nodes = [NodeRpc(rpc) for rpc in rpcs]
        """The one that answered last comes first."""

    async def find(self, addresses: Sequence[str], height: int) -> str:
        """Return which of these addresses votes at this height, the last if there are several; empty if unknown.

        `height`: 0 for the height that is voted on.
        """
        return await asyncio.to_thread(self._ask, addresses, height)

    def _ask(self, addresses: Sequence[str], height: int) -> str:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self._nodes and (left := deadline - time.monotonic()) > 0:
            for node in tuple(self._nodes):
                with suppress(UnavailableError, KeyError, TypeError, ValueError):
                    # The height may be miscounted, so near the end the node's own one will do.
                    powers = node.powers(min(_PER_NODE_SECONDS, left), height if left > PATIENCE_SECONDS / 2 else 0)
                    return next((address for address in reversed(addresses) if address in powers), "")
                self._nodes.append(self._nodes.pop(0))
            if not height:
                break  # A node that starts asks for the key before its RPC answers.
            time.sleep(_RETRY_SECONDS)
        return ""
