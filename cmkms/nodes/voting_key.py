"""Choose which of a validator's keys to give a node during a key rotation.

A node asks for the public key after every block and votes only if that key is in the validator set. A wrong choice
costs only that height's votes. It cannot cause a double-sign, because each key has its own guards.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from cmkms.nodes.node_progress import NodeProgress
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError

PATIENCE_SECONDS: Final = 0.5
"""The timeout for each of the two lookups.

CometBFT waits 5 s for its signer, and starts the next height after `timeout_commit`.
"""
_PER_NODE_SECONDS: Final = 0.4
_RETRY_SECONDS: Final = 0.03
"""The delay between lookups, since a node may have the latest block a moment later."""
_UNUSED_HEIGHTS: Final = 3
"""After this many heights without a vote, the RPC result is assumed wrong. A slow node misses only one height."""


class KeyStanding(NamedTuple):
    """The replica's information about one key.

    Attributes:
        height: The height of its last vote, or 0.
        is_replaced: Whether its successor has appeared in a block, after which no node is given this key again.
        is_foreign: Whether someone else signs with it, so that finding it in the validator set proves nothing.
    """

    address: str
    height: int = 0
    is_replaced: bool = False
    is_foreign: bool = False


class _ValidatorSet(NamedTuple):
    height: int
    addresses: Collection[str]


class ValidatorSets:
    """Looks up the validator set from one chain's RPC endpoints."""

    def __init__(self, rpcs: Sequence[str]) -> None:
        self._nodes = [NodeRpc(rpc, patience=0) for rpc in rpcs]
        """The endpoints to query. An endpoint that fails is moved to the end."""

    async def find(self, height: int, not_before: int) -> Collection[str]:
        """Return the validators' addresses at a height, or an empty collection if they are unknown.

        If `height` is 0, or no node has it because we miscounted, the node with the latest block is used, provided that
        it has reached `not_before`.
        """
        if not self._nodes:
            return ()
        if height and (addresses := await asyncio.to_thread(self._at, height)):
            return addresses
        asked = [asyncio.ensure_future(asyncio.to_thread(_current_set, node)) for node in self._nodes]
        answered, _ = await asyncio.wait(asked, timeout=PATIENCE_SECONDS)
        current = [found for task in answered if (found := task.result()) and found.height >= not_before]
        return max(current, key=lambda found: found.height).addresses if current else ()

    def _at(self, height: int) -> Collection[str]:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            for node in tuple(self._nodes):
                with suppress(RpcError):
                    return node.powers(_PER_NODE_SECONDS, height)
                self._nodes = sorted(self._nodes, key=lambda other: other is node)
                if time.monotonic() >= deadline:
                    break
            time.sleep(_RETRY_SECONDS)
        return ()


def _current_set(node: NodeRpc) -> _ValidatorSet | None:
    with suppress(RpcError):
        newest = node.status(_PER_NODE_SECONDS).sync_info.latest_block_height
        return _ValidatorSet(newest + 1, node.powers(_PER_NODE_SECONDS))
    return None


class KeyChoice:
    """The key selection for one node connection. The RPC may be down or wrong, so the node's own votes count too."""

    def __init__(self) -> None:
        self.address = ""
        """The address of the key that the node was last given, if the validator has several."""
        self._rpc_is_wrong = False

    def choose(self, keys: Sequence[KeyStanding], validators: Collection[str], progress: NodeProgress) -> None:
        """Set `address` to one of `keys`, which are sorted oldest first. `validators` is empty if it is unknown."""
        offered = [key for key in keys if not key.is_replaced] or keys
        addresses = [key.address for key in offered]
        current = self.address if self.address in addresses else max(offered, key=lambda key: key.height).address
        # A validator has one key in the set at a time, so if two are listed, the newer one belongs to someone else.
        listed = next((key.address for key in offered if key.address in validators and not key.is_foreign), "")
        if listed == current and not progress.skipped:
            self._rpc_is_wrong = False
        elif listed == current and progress.skipped >= _UNUSED_HEIGHTS:
            self._rpc_is_wrong = True
        if listed and not self._rpc_is_wrong:
            self.address = listed
        elif progress.skipped:
            self.address = addresses[(addresses.index(current) + 1) % len(addresses)]
        else:
            self.address = current
