"""Detect which nodes are behind an RPC endpoint, which may be a load balancer.

A guard waits for every sentry in `rpc`, but not for the validator's own node, which cannot show votes while it is
blocked on a signature. Mistaking a sentry for the validator's node can therefore cause a double-sign, whereas the
opposite mistake only delays a vote. An endpoint thus counts as the validator's node only after many consecutive replies
from that node, and as a sentry as soon as any of its backends is one.
"""

import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import TIMEOUT_SECONDS, NodeRpc
from cmkms.nodes.rpc.replies import Status

SAMPLES: Final = 16
"""The number of consecutive replies required to classify an endpoint as the validator's node.

Round-robin balancing reaches every backend if there are at most this many. Random balancing between two backends misses
a given backend with a probability of about 1 in 65,000.
"""
_MAX_BACKENDS: Final = 64
"""Bounds the memory that an endpoint can consume by inventing node IDs."""


class _Backend(NamedTuple):
    validator_address: str | None
    version: str


class Backends:
    """The nodes seen so far at one RPC endpoint.

    `addresses` holds the addresses of the validator's keys. It may grow, as it does during a key rotation.
    """

    def __init__(self, rpc: NodeRpc, addresses: Collection[str]) -> None:
        self._rpc = rpc
        self._addresses = addresses
        self._by_id: dict[str, _Backend] = {}
        self._reply_count = 0
        self._latency = 0.0
        """How long the last reply took, in seconds."""
        self._own_replies = 0
        """The number of consecutive replies from the validator's own node."""
        self.chain_id: str | None = None
        """The chain in the last sample, or None if that sample failed or there has been none."""

    def sample(self, seconds: float = TIMEOUT_SECONDS) -> Status:
        """Request `/status` over a new connection, record which node replied and return the reply.

        Raises `RpcError`.
        """
        # A failed request may have gone to a sentry that is down, so it must break the run of replies from our own
        # node. Reset the count first, and restore it only on success. A retry would hide such a failure.
        own_replies_before = self._own_replies
        if not self.is_own_node:
            self._own_replies = 0
        sent_at = time.monotonic()
        try:
            status = self._rpc.status(seconds, retry=False)
        except RpcError:
            self.chain_id = None
            raise
        self.chain_id = status.node_info.network
        self._latency = time.monotonic() - sent_at
        self._reply_count += 1
        node_id = status.node_info.id
        backend = _Backend(status.validator_address, status.node_info.version)
        if node_id in self._by_id or len(self._by_id) < _MAX_BACKENDS:
            self._by_id[node_id] = backend
        self._own_replies = own_replies_before + 1 if self._is_own(backend) else 0
        return status

    def classify(self) -> None:
        """Sample until a sentry replies or the endpoint is classified as the validator's node. Raises `RpcError`."""
        for _ in range(SAMPLES):
            if self.is_own_node or self.has_sentry:
                return
            self.sample()

    def search(self, seconds: float) -> Iterator[Status]:
        """Yield up to `SAMPLES` samples, until `seconds` have passed or a request fails."""
        deadline = time.monotonic() + seconds
        with suppress(RpcError):
            for _ in range(SAMPLES):
                remaining = deadline - time.monotonic()
                if remaining <= self._latency or self._rpc.endpoint.throttled:
                    return  # A reply would probably miss the deadline, so asking would only delay the caller.
                yield self.sample(remaining)

    @property
    def is_surveyed(self) -> bool:
        """Whether there have been enough replies for every backend to be known."""
        return self._reply_count >= SAMPLES

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(self._by_id)

    @property
    def versions(self) -> set[str]:
        return {backend.version for backend in tuple(self._by_id.values())}  # Another thread may be sampling.

    @property
    def own_versions(self) -> set[str]:
        return {backend.version for backend in tuple(self._by_id.values()) if self._is_own(backend)}

    @property
    def has_sentry(self) -> bool:
        """Whether any backend uses none of the validator's keys. A backend still counts while it is down."""
        return not all(map(self._is_own, self._by_id.values()))

    @property
    def has_own_node(self) -> bool:
        return any(map(self._is_own, self._by_id.values()))

    @property
    def is_own_node(self) -> bool:
        """Whether the endpoint leads to the validator's own node and, as far as sampling can tell, to no sentry."""
        return self._own_replies >= SAMPLES and not self.has_sentry

    def _is_own(self, backend: _Backend) -> bool:
        return backend.validator_address in self._addresses
