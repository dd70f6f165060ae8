"""Poll the endpoints in the `rpc` setting from background threads, and pass the results to the event loop.

Each endpoint gets two threads, so that a query for a vote never queues behind a status poll. A third reads the voting
power, and starts only once that is requested. Nothing ever blocks on these threads or joins them.
"""

import asyncio
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from cmkms.core.guard.observation import VoteObservation
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.on_chain import Block, OnChain
from cmkms.monitoring.times import duration
from cmkms.nodes.backends import Backends
from cmkms.nodes.rpc.endpoint import MAX_PAUSE_SECONDS, RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.schedule import IDLE_SECONDS, INACTIVE_SECONDS, Poll
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.nodes.rpc_observer import PowerReport, RpcObserver, Standstill
from cmkms.problems import Problem, Verbatim
from cmkms.problems.network import ClockAheadOfChain
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.ports import LATEST_BLOCKS, RpcListener

_PAUSE_SECONDS: Final = 0.1
"""Minimum delay between two rounds of requests."""
_MAX_BACKOFF_SECONDS: Final = 0.8
"""Cap on the exponential backoff. It is low because a vote waits only 3 s for a sentry."""
_PROMPT_QUERIES: Final = 50
"""How often one height is queried before the queries back off. On a halted chain, a vote may be held for hours."""
_WATCH_SECONDS: Final = 0.8
"""Minimum delay between two queries for the tip. An idle chain asks once a second."""
_THROTTLED_POLL_SECONDS: Final = 10.0
"""Delay between polls of a rate-limited endpoint, which saves its quota for vote queries."""


class _Worker:
    """A daemon thread that runs `job` repeatedly until stopped. The job is responsible for waiting on `wanted`."""

    def __init__(self, job: Callable[[], None], node: NodeRpc) -> None:
        self.wanted: Final = threading.Event()
        self._job: Callable[[], None] | None = job
        self._node = node
        self._thread: threading.Thread | None = None

    @property
    def is_stopped(self) -> bool:
        return self._job is None

    def start(self) -> None:
        """Start the thread, or restart it if an unexpected error killed it."""
        is_running = self._thread is not None and self._thread.is_alive()
        if not self.is_stopped and not is_running:
            self._thread = threading.Thread(target=self._run, name="rpc", daemon=True)
            self._thread.start()

    def wake(self) -> None:
        self.wanted.set()
        self.start()

    def stop(self) -> None:
        # The job refers to this worker's owner. That cycle would keep the owner's blocks and the thread's stack in
        # memory until the next full garbage collection, which may be hours away.
        self._job = None
        self.wanted.set()

    def _run(self) -> None:
        with suppress(RuntimeError):  # The replica has stopped and closed its event loop.
            while job := self._job:
                job()
        self._node.endpoint.disconnect()


def endpoints_by_name(urls: Sequence[str]) -> dict[str, str]:
    """Return each URL under the name by which the guards and the status know it."""
    # The number distinguishes two endpoints on the same host, since the URL path is never shown.
    return {f"rpc {number} ({NodeRpc(url).name})": url for number, url in enumerate(urls, 1)}


class PolledNodes:
    """The daemon's `RpcNodes` implementation. `addresses` holds the addresses of all the validator's keys."""

    def __init__(self, loaded: LoadedKey, addresses: Collection[str], clock: Callable[[], float]) -> None:
        self._clock = clock
        self._key_id = loaded.config.id
        self._address = loaded.key.address
        self._addresses = addresses
        self._urls = endpoints_by_name(loaded.config.rpc)
        self._polled: list[_PolledNode] = []

    @property
    def names(self) -> Sequence[str]:
        return tuple(self._urls)

    def start(self, listener: RpcListener) -> None:
        self._listener = listener
        self.use(tuple(self._urls.values()))

    def use(self, urls: Sequence[str], /) -> Sequence[str]:
        new_urls = endpoints_by_name(urls)
        # An endpoint keeps running only if both its name and its URL are unchanged. The name omits the URL's path.
        unchanged = {node.name: node for node in self._polled if new_urls.get(node.name) == self._urls[node.name]}
        removed = [node for node in self._polled if node.name not in unchanged]
        self._polled = [unchanged.get(name) or self._start_node(name, url) for name, url in new_urls.items()]
        self._urls = new_urls
        for node in removed:
            node.end()
        return [node.name for node in removed]

    def _start_node(self, name: str, url: str) -> _PolledNode:
        return _PolledNode(name, url, self._key_id, self._address, self._addresses, self._listener, self._clock)

    def ask(self, height: int, /) -> None:
        for node in self._polled:
            node.ask(height)

    def poll(self, poll: Poll, voted: int, /) -> None:
        for node in self._polled:
            node.poll(poll, voted)

    def skip(self, height: int, /) -> None:
        for node in self._polled:
            node.reader.blocks.read_by_peers.append(height)

    def watch(self, *, is_for_proof: bool = True) -> None:
        for node in self._polled:
            node.watch(is_for_proof=is_for_proof)

    def query_power(self, height: int, /) -> None:
        for node in self._polled:
            node.query_power(height)

    @property
    def powers(self) -> Sequence[PowerReport]:
        return [node.power for node in self._polled if node.power is not None]

    def problems(self, *, is_awaited: bool) -> Sequence[Problem]:
        return [problem for node in self._polled if (problem := node.problem(is_awaited=is_awaited))]

    @property
    def are_all_own(self) -> bool:
        return bool(self._polled) and all(node.is_own for node in self._polled)

    @property
    def own_node_versions(self) -> Collection[str]:
        return {*node.backends.own_versions for node in self._polled}

    @property
    def identifying(self) -> Sequence[str]:
        return [node.name for node in self._polled if node.is_identifying]

    @property
    def reports(self) -> Mapping[str, OnChain]:
        return {node.name: node.report for node in self._polled if node.report is not None}

    @property
    def blocks(self) -> Mapping[str, Mapping[int, Block]]:
        return {node.name: node.blocks for node in self._polled}

    @property
    def standstills(self) -> Mapping[str, Standstill]:
        return {node.name: standstill for node in self._polled if (standstill := node.standstill)}

    def close(self) -> None:
        for node in self._polled:
            node.end()


class _PolledNode:
    """Polls one RPC endpoint for one key."""

    def __init__(
        self,
        name: str,
        url: str,
        key_id: KeyId,
        address: str,
        addresses: Collection[str],
        listener: RpcListener,
        clock: Callable[[], float],
    ) -> None:
        self._clock = clock
        self.name: Final = name
        self._node = node = NodeRpc(url, 2 * MAX_PAUSE_SECONDS)
        self._keep_alive_node = NodeRpc(url, 2 * MAX_PAUSE_SECONDS, keep_alive=True)
        self._url = url
        self._addresses = addresses
        self._listener = listener
        self.reader: Final = ValidatorReader(self._keep_alive_node, key_id, address)
        self._observer = RpcObserver(node, key_id, address, addresses)
        self.backends: Final = self._observer.backends
        self._loop = asyncio.get_running_loop()
        self._queried_height = 0
        """The height whose votes are wanted, or 0 if only the tip is."""
        self._last_vote_height = 0
        """The height of our last vote, or 0 if it is unknown."""
        self._query_requested_at = -math.inf
        self._watched_at = -math.inf
        self._recent_heights = deque[int](maxlen=_PROMPT_QUERIES)
        self.report: OnChain | None = None
        self.blocks: Mapping[int, Block] = {}
        """The blocks from the last poll, or none if it failed."""
        self.standstill: Standstill | None = None
        self.is_own = False
        """Whether the endpoint was last seen to lead only to the validator's own node. This is only for monitoring."""
        self._classify_at = 0.0
        self._recheck_at = 0.0
        self._requested_polls: set[Poll] = set()
        self._backoff = _PAUSE_SECONDS
        self._survey_at = 0.0
        self._is_surveyed = False
        self._poll_worker = _Worker(self._poll, self._keep_alive_node)
        self._vote_worker = _Worker(self._observe, node)
        self.power: PowerReport | None = None
        self._power_height = 0
        self._power_worker = _Worker(self._read_power, node)
        self.poll(Poll.THOROUGH)
        self._vote_worker.start()

    @property
    def is_identifying(self) -> bool:
        return self._observer.is_identifying

    def problem(self, *, is_awaited: bool) -> Problem | None:
        """Return the reason, if any, why the endpoint is currently unusable."""
        if throttled := self._node.endpoint.throttled:
            return throttled
        report = self.report or OnChain()
        if report.clock_ahead:
            return ClockAheadOfChain(self._node.name, duration(report.clock_ahead))
        if report.trouble:
            return self.reader.failure or Verbatim(report.trouble)
        query_problem = self._observer.problem
        if is_awaited and query_problem:  # A failed query for the votes matters only while a vote depends on it.
            return query_problem
        return self._observer.unreadable

    def ask(self, height: int) -> None:
        """Query the endpoint for the votes at `height`, or for `LATEST_BLOCKS`."""
        if height == LATEST_BLOCKS:
            self.poll(Poll.THOROUGH)
            return
        self._queried_height = height
        self._query_requested_at = self._clock()
        self._vote_worker.wake()

    def poll(self, poll: Poll, voted: int = 0) -> None:
        self._last_vote_height = voted
        self._requested_polls.add(poll)
        self._poll_worker.wake()

    def watch(self, *, is_for_proof: bool) -> None:
        """Query the endpoint for its tip, unless a vote is doing so or the endpoint needs a rest."""
        interval = _THROTTLED_POLL_SECONDS if self._node.endpoint.was_throttled else _WATCH_SECONDS
        now = self._clock()
        # A query for the status must not delay one for proof, which could then miss the block that it needs.
        last_query_at = self._query_requested_at if is_for_proof else max(self._query_requested_at, self._watched_at)
        if now < last_query_at + interval:
            return
        self._queried_height = 0  # Without a height, only the tip is queried.
        self._watched_at = now
        if is_for_proof:
            self._query_requested_at = now
        self._vote_worker.wake()

    def query_power(self, height: int) -> None:
        self._power_height = height
        self._power_worker.wake()

    def end(self) -> None:
        """Stop polling, because the key is being closed or the endpoint has been removed."""
        self._poll_worker.stop()
        self._vote_worker.stop()
        self._power_worker.stop()

    def _read_power(self) -> None:
        """Wait until the voting power is requested, and query it. This runs on the power thread."""
        self._power_worker.wanted.wait()
        self._power_worker.wanted.clear()
        if not self._power_worker.is_stopped:
            self.power = self._observer.query_power(self._power_height)
            time.sleep(_PAUSE_SECONDS)

    def _poll(self) -> None:
        """Wait until a poll is requested, run it and deliver the results. This runs on the poll thread."""
        self._poll_worker.wanted.wait()
        self._poll_worker.wanted.clear()
        poll = self._take_requested_polls()
        if self._poll_worker.is_stopped or not poll:
            return

        report, precommits = self.reader.read(poll, self._last_vote_height)
        self.blocks, included = self.reader.read_blocks(report)
        self.report = report
        # The explanation for a halt no longer applies once the endpoint has another block, or has stopped responding.
        has_moved_on = self.standstill is not None and self.standstill.tip != report.height
        if has_moved_on or not report.has_responded:
            self.standstill = None
        self._deliver(self._listener.report, self.name, report, precommits)
        self._deliver(self._listener.included, self.name, included)

        # The results are delivered, so the follow-up queries cannot delay them.
        if Poll.STANDSTILL in poll and report.has_responded:
            self.standstill = self._observer.explain_standstill(report.height)
        if report.has_responded:
            self._classify()
            self._recheck_format()
        time.sleep(_THROTTLED_POLL_SECONDS if self._node.endpoint.was_throttled else _PAUSE_SECONDS)

    def _take_requested_polls(self) -> Poll:
        """Merge the flags of all polls that have been requested since the last one. The result may have none."""
        merged = Poll(0)
        while self._requested_polls:
            merged |= self._requested_polls.pop()
        return merged

    def _recheck_format(self) -> None:
        """If the endpoint's votes were unreadable, try them again now and then, so that a repair ends the warning."""
        now = self._clock()
        if self._observer.unreadable and now >= self._recheck_at:
            self._recheck_at = now + IDLE_SECONDS
            self._observer.check_format()

    def _classify(self) -> None:
        """Update `is_own`, which tells whether the endpoint leads only to the validator's own node."""
        if self.reader.node_address not in self._addresses:  # The node that responded has another validator's key.
            self.is_own = False
            self._classify_at = 0.0
        elif self._observer.backends.is_own_node:
            self.is_own = True
        elif (now := time.monotonic()) >= self._classify_at:
            self._classify_at = now + IDLE_SECONDS
            # The observer remembers any sentry that was ever behind this endpoint. A replica that is restored would
            # not, so classify the endpoint from scratch, as that replica would.
            backends = Backends(NodeRpc(self._url, patience=0), self._addresses)
            with suppress(RpcError):
                backends.classify()
                self.is_own = backends.is_own_node

    def _observe(self) -> None:
        """Wait for a query and run it, or survey the endpoint if that is due first. This runs on the vote thread."""
        seconds_until_survey = max(0.0, self._survey_at - time.monotonic())
        has_query = self._vote_worker.wanted.wait(seconds_until_survey)
        if not has_query:
            self._survey()
            return
        if self._vote_worker.is_stopped:
            return
        self._vote_worker.wanted.clear()
        height = self._queried_height
        self._query(height)
        if height:
            self._pause_after_query(height)

    def _pause_after_query(self, height: int) -> None:
        """Sleep between two queries for the votes, and back off if the endpoint fails or the chain is halted."""
        self._recent_heights.append(height)
        is_halted = self._recent_heights.count(height) == _PROMPT_QUERIES  # All recent queries were for this height.
        if self._observer.problem or is_halted:
            self._backoff = min(2 * self._backoff, _MAX_BACKOFF_SECONDS)
        else:
            self._backoff = _PAUSE_SECONDS
        time.sleep(self._backoff)

    def _query(self, height: int) -> None:
        """Query the votes at `height`, or only the tip if it is 0, and deliver each observation as it arrives."""
        started_at = resumed_at = self._clock()
        observations = self._observer.show(height) if height else self._observer.show_tip()
        for observation in observations:
            # The guard needs to know when each observation was requested. The generator sends a new request for each
            # view of the votes, after it has been resumed. The blocks all come from its first response.
            queried_at = resumed_at if isinstance(observation, VoteObservation) else started_at
            self._deliver(self._listener.observe, self.name, observation, queried_at)
            resumed_at = self._clock()

    def _survey(self) -> None:
        """Discover the backends behind the endpoint before a vote depends on them. A vote interrupts the survey."""
        interval = IDLE_SECONDS if self._listener.is_active() else INACTIVE_SECONDS
        self._survey_at = time.monotonic() + interval
        if self._is_surveyed and self._observer.backends.has_sentry:
            return
        for _ in self._observer.survey():
            # Pause between the survey's requests, and give way as soon as a vote needs this thread.
            if self._vote_worker.wanted.wait(_PAUSE_SECONDS):
                self._is_surveyed = False
                return
        self._is_surveyed = True

    def _deliver(self, receive: Callable[..., object], *answer: object) -> None:
        """Call `receive` on the event loop, unless polling has stopped by then."""

        def deliver() -> None:
            if not self._poll_worker.is_stopped:  # The workers stop together, on the event loop.
                receive(*answer)

        self._loop.call_soon_threadsafe(deliver)
