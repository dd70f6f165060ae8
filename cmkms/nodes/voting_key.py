"""Choose which of a validator's keys a node receives, while the chain replaces one key with another.

A node asks for the public key after each block, and votes only if that key is in the validator set. A wrong answer
costs the votes of that height and nothing more: each key has its own guards, so it cannot cause a double-sign.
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
"""For each of the two lookups. CometBFT waits 5 s for its signer, and starts the next height after `timeout_commit`."""
_PER_NODE_SECONDS: Final = 0.4
_RETRY_SECONDS: Final = 0.03
"""Another node may have the newest block a moment later."""
_UNUSED_HEIGHTS: Final = 3
"""After this many heights without a vote, an RPC that lists the node's key is wrong. A slow node misses one."""


class KeyStanding(NamedTuple):
    """What the replica knows about one key.

    Attributes:
        height: The height of its last vote, or 0.
        is_replaced: Its successor is in a block, so a node never receives it again.
        is_foreign: Someone else signs with it, so finding it in the validator set proves nothing.
    """

    address: str
    height: int = 0
    is_replaced: bool = False
    is_foreign: bool = False


class _ValidatorSet(NamedTuple):
    height: int
    addresses: Collection[str]


class ValidatorSets:
    """Look up the validator set at the RPC nodes of one chain."""

    def __init__(self, rpcs: Sequence[str]) -> None:
        self._nodes = [NodeRpc(rpc, patience=0) for rpc in rpcs]
        """The node that answered last comes first."""

    async def find(self, height: int, not_before: int) -> Collection[str]:
        """Return the validators' addresses at a height, or nothing if they are unknown.

        If `height` is 0, or no node has it because it was miscounted, the node with the newest block decides, provided
        that it has reached `not_before`.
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
    """The key of one node's connection. The RPC may be silent or wrong, so the node's own votes count as well."""

    def __init__(self) -> None:
        self.address = ""
        """The key that the node received last, if the validator has several."""
        self._rpc_is_wrong = False

    def choose(self, keys: Sequence[KeyStanding], validators: Collection[str], progress: NodeProgress) -> None:
        """Set `address` to one of `keys`, which are ordered from the oldest. `validators` is empty if unknown."""
        offered = [key for key in keys if not key.is_replaced] or keys
        addresses = [key.address for key in offered]
        current = self.address if self.address in addresses else max(offered, key=lambda key: key.height).address
        # A validator has one key in the set at a time. If there are two, the later one belongs to someone else.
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
