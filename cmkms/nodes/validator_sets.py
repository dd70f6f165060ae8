"""Look up the validator set while a node waits for its public key.

The lookup is optional: without it, a key rotation costs a block or two. A node requests its key at every height, so
waiting for a broken endpoint would cost every block. The node therefore waits only for endpoints that have been
responding promptly. After one failure, an endpoint is probed in the background until it has recovered.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from cmkms.monitoring.unhandled import begin_job
from cmkms.nodes.rpc.background import run_detached
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc

PATIENCE_SECONDS: Final = 0.5
"""How long a node waits for a lookup. CometBFT starts the next height after `timeout_commit`, which defaults to 1 s."""
_REQUEST_SECONDS: Final = 1.0
"""The timeout for one request. A result that is too late for this height still helps at the next one."""
_RETRY_SECONDS: Final = 0.03
"""The delay between requests to a node that is about to receive the latest block."""
_PROBE_SECONDS: Final = 0.5
"""The delay between probes of an endpoint that has failed."""
_MAX_PROBATION: Final = 128
"""Upper bound on the consecutive successes that a flapping endpoint needs, which is about a minute of probes."""
_MAX_THREADS: Final = 4
"""Upper bound on unfinished lookups per endpoint. A syncing node requests its key many times a second."""


class KeyQuery(NamedTuple):
    """A query for which of a validator's keys is in the validator set."""

    addresses: Collection[str]
    """The addresses of the validator's keys."""
    chain_ids: Collection[str]
    """The chain IDs that an endpoint may report."""
    height: int
    """The node's height, or 0 if it is unknown."""
    not_before: int
    """The height of the validator's last vote. The set at an earlier height is out of date."""


class _ValidatorSet(NamedTuple):
    height: int
    addresses: Collection[str]


class ValidatorSets:
    """Looks up the validator set from one chain's RPC endpoints."""

    def __init__(self, rpcs: Sequence[str]) -> None:
        self._sources = [_Source(NodeRpc(rpc, patience=0)) for rpc in rpcs]

    async def find(self, query: KeyQuery, fatal: Callable[[BaseException], None]) -> Collection[str] | None:
        """Return those of the query's addresses that are in the set at its height, or None if that is unknown.

        If no endpoint reports that height in time, the most recent set is used. `fatal` receives unexpected errors.
        """
        # Query every endpoint, but wait only for those that have been responding promptly.
        unfinished: set[asyncio.Task[None]] = set()
        for source in self._sources:
            lookup = source.start(query, fatal)
            if lookup is not None and source.is_reliable:
                unfinished.add(lookup)
        while True:
            results = [source.latest for source in self._sources if source.latest is not None]
            for result in results:
                if result.height == query.height:
                    return result.addresses
            if not unfinished:
                return _newest_addresses(results, query.not_before)
            _, unfinished = await asyncio.wait(unfinished, return_when=asyncio.FIRST_COMPLETED)

    def close(self) -> None:
        """Stop probing."""
        for source in self._sources:
            source.close()


def _newest_addresses(results: list[_ValidatorSet], not_before: int) -> Collection[str] | None:
    """Return the addresses in the most recent set, or None if there is none from height `not_before` or later."""
    recent = [result for result in results if result.height >= not_before]
    return max(recent, key=lambda result: result.height).addresses if recent else None


class _Source:
    """One endpoint and its track record."""

    def __init__(self, node: NodeRpc) -> None:
        self._node = node
        self.latest: _ValidatorSet | None = None
        """The result of the last lookup, or None if it failed."""
        self._consecutive_successes = 0
        """The number of consecutive lookups that succeeded in time."""
        self._successes_required = 0
        """The successes needed before a node waits for this endpoint. It doubles with each relapse."""
        self._running_threads: set[asyncio.Future[_ValidatorSet | None]] = set()
        self._lookups: set[asyncio.Task[None]] = set()
        self._probing: asyncio.Task[None] | None = None
        self._is_closed = False

    @property
    def is_reliable(self) -> bool:
        return self._consecutive_successes >= self._successes_required

    def start(self, query: KeyQuery, fatal: Callable[[BaseException], None]) -> asyncio.Task[None] | None:
        """Start a lookup and return a task that ends within `PATIENCE_SECONDS`, or None if the endpoint is busy."""
        if len(self._running_threads) >= _MAX_THREADS:
            return None
        # If the last lookup succeeded, assume that the node is still on our chain, which saves a request.
        is_on_our_chain = self.latest is not None
        thread_result = run_detached(partial(_read_set, self._node, query, is_on_our_chain=is_on_our_chain))
        self._running_threads.add(thread_result)
        thread_result.add_done_callback(partial(self._store_result, fatal))
        lookup = begin_job(self._score_lookup(thread_result, query, fatal), fatal)
        self._lookups.add(lookup)
        lookup.add_done_callback(self._lookups.discard)
        return lookup

    def close(self) -> None:
        self._is_closed = True

    def _store_result(self, fatal: Callable[[BaseException], None], done: asyncio.Future[_ValidatorSet | None]) -> None:
        self._running_threads.discard(done)
        if (error := done.exception()) is None:
            self.latest = done.result()
        else:
            self.latest = None
            fatal(error)

    async def _score_lookup(
        self,
        thread_result: asyncio.Future[_ValidatorSet | None],
        query: KeyQuery,
        fatal: Callable[[BaseException], None],
    ) -> None:
        """Wait for a lookup for as long as a node would, and update the endpoint's record. A failure starts probing."""
        await asyncio.wait([thread_result], timeout=PATIENCE_SECONDS)
        if thread_result.done() and self.latest is not None:
            self._consecutive_successes += 1
            if self._consecutive_successes >= 2 * _MAX_PROBATION:  # After this long, earlier relapses no longer count.
                self._successes_required = 0
            return
        if self.is_reliable:  # Each relapse doubles the number of successes that it takes to be waited for again.
            self._successes_required = min(max(1, 2 * self._successes_required), _MAX_PROBATION)
        self._consecutive_successes = 0
        if self._probing is None or self._probing.done():
            self._probing = begin_job(self._probe(query._replace(height=0), fatal), fatal)

    async def _probe(self, query: KeyQuery, fatal: Callable[[BaseException], None]) -> None:
        """Repeat a lookup in the background, one at a time, until the endpoint counts as reliable again."""
        while not (self.is_reliable or self._is_closed):
            if not self._running_threads:
                lookup = self.start(query, fatal)
                if lookup is not None:
                    await lookup
            await asyncio.sleep(_PROBE_SECONDS)


def _read_set(node: NodeRpc, query: KeyQuery, *, is_on_our_chain: bool) -> _ValidatorSet | None:
    """Return the set at the query's height if the node has it or is about to, and otherwise its latest set.

    Set `is_on_our_chain` if that is known already. Return None if the node is on another chain, or fails.
    """
    deadline = time.monotonic() + PATIENCE_SECONDS
    height = query.height
    with suppress(RpcError):
        while True:
            if height and is_on_our_chain:
                with suppress(RpcError):
                    return _ValidatorSet(height, node.find_members(query.addresses, _REQUEST_SECONDS, height))
                time.sleep(_RETRY_SECONDS)  # The node may be about to receive the block that it needs for that.
            status = node.status(_REQUEST_SECONDS)
            if status.node_info.network not in query.chain_ids:
                return None
            node_height = status.sync_info.latest_block_height + 1
            is_on_our_chain = True
            is_within_reach = 0 < height <= node_height + 1  # The height is known, and at most one block ahead.
            if not is_within_reach or time.monotonic() >= deadline:
                return _ValidatorSet(node_height, node.find_members(query.addresses, _REQUEST_SECONDS))
    return None
