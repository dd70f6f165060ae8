"""What a command reads from a node: its chain, its latest block, whether it is up to date, and the validator set.

A replica does not use this. Its guards need the exact time of each query (`nodes/rpc_observer.py`), and its status
polls and caches (`validator.py`).
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Final, Self

from cmkms.core.votes.names import KeyId
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import TIMEOUT_SECONDS, NodeRpc
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS, lag_of, require_chain


class ChainSnapshot:
    """One node's view of its chain at one moment. Creating it and reading `powers` raise `RpcError` on failure."""

    def __init__(self, url: str, seconds: float = TIMEOUT_SECONDS) -> None:
        self.node: Final = NodeRpc(url)
        self._seconds = seconds
        status = self.node.status(seconds)
        self._sync = status.sync_info
        self.network: Final = status.node_info.network
        self.version: Final = status.node_info.version
        self.validator_address: Final = status.validator_address
        self.latest_block: Final = self._sync.latest_block_height
        self.is_catching_up: Final = self._sync.catching_up

    def for_key(self, key_id: KeyId) -> Self:
        """Return this snapshot, or raise `RpcError` if the node is not on the key's chain."""
        require_chain(self.node, self.network, key_id)
        return self

    @property
    def height(self) -> int:
        """The height of the validator set. A node that is catching up does not serve the set for its next height."""
        return max(1, self.latest_block) if self.is_catching_up else self.latest_block + 1

    @cached_property
    def powers(self) -> Mapping[str, int]:
        """The voting power of every validator, by address."""
        return self.node.all_powers(self.height, self._seconds)

    def needs(self, address: str) -> bool:
        """Return True if the chain would halt without a validator, as a block needs over two thirds of the power."""
        return 3 * self.powers.get(address, 0) >= sum(self.powers.values())

    def require_current(self, last_vote: int) -> None:
        """Raise `RpcError` unless the node is up to date. `last_vote` is a height that the chain has reached."""
        if reason := lag_of(self._sync):
            raise RpcError(f"{self.node.name} is not up to date: {reason}")
        if self.latest_block < last_vote - MAX_LAG_BLOCKS:
            raise RpcError(f"{self.node.name} is {last_vote - self.latest_block} blocks behind")
