"""A replica's Prometheus counters and histograms, which are listed in docs/reference/METRICS.md.

Label values come only from the configuration and from fixed lists, so a peer cannot create new series.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache, partial
from itertools import product
from typing import Final, get_args

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Histogram,
    Metric,
    ProcessCollector,
    disable_created_metrics,
    generate_latest,
)
from prometheus_client.registry import Collector

from cmkms.common.reports import OTHER_NODE, SignEvent, SignKind, SignResult
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.events import ConnectionEvent, ForwardResult, RawBytesEvent
from cmkms.monitoring.miss_causes import MissCause

DOUBLE_SIGN_REASONS: Final = ("conflict", "regression", "sealed", "held", "proposal", OTHER_NODE)
"""Reasons for refusing a conflicting or older vote. The last two are routine for a validator with several nodes."""


_SIGN_BUCKETS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0),
)
"""Buckets in seconds, from a fast `fdatasync` (0.1 ms) to CometBFT's 5 s timeout."""

_FSYNC_BUCKETS: Final = (0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
"""Buckets in seconds. NVMe takes 0.1 ms and a busy cloud disk up to 0.1 s; slower disks cause missed blocks."""


def new_registry() -> CollectorRegistry:
    """Return a registry with the standard process metrics, such as memory usage."""
    # Otherwise every counter gets a useless `_created` series.
    disable_created_metrics()  # type: ignore[no-untyped-call]
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    return registry


class Metrics:
    """The metrics that a replica records as events happen."""

    def __init__(self, chains: Iterable[ChainId]) -> None:
        """Create the metrics, with series for the configured `chains`."""
        self._leader = ""
        self._registry = new_registry()
        counter = partial(Counter, registry=self._registry)
        histogram = partial(Histogram, registry=self._registry)
        self._requests = counter("cmkms_sign_requests", "Sign requests, by result.", ["chain_id", "type", "result"])
        self._sign_seconds = histogram(
            "cmkms_sign_duration_seconds",
            "Latency from a sign request to its signature, unless the request was held on purpose.",
            ["type"],
            buckets=_SIGN_BUCKETS,
        )
        self._raw_bytes = counter(
            "cmkms_raw_bytes_requests",
            "Requests to sign raw bytes, by unique ID and result.",
            ["chain_id", "unique_id", "result"],
        )
        self._prevented = counter(
            "cmkms_double_sign_prevented",
            "Sign requests refused by double-sign protection, by reason.",
            ["chain_id", "reason"],
        )
        self._missed_blocks = counter(
            "cmkms_missed_blocks", "Blocks without this validator's precommit, by cause.", ["chain_id", "cause"]
        )
        self._fsync_seconds = histogram(
            "cmkms_guard_fsync_seconds", "Latency of a guard's durable write.", ["chain_id"], buckets=_FSYNC_BUCKETS
        )
        self._reconnects = counter(
            "cmkms_privval_reconnects",
            "Validator connections that were lost or could not be established.",
            ["chain_id", "addr", "reason"],
        )
        self._forwarded = counter(
            "cmkms_forwarded", "Sign requests forwarded to the leader, by result.", ["chain_id", "result"]
        )
        self._quorum_seconds = histogram(
            "cmkms_quorum_seconds",
            "Time until a quorum of guards accepts a vote, measured on the leader.",
            ["chain_id"],
            buckets=_SIGN_BUCKETS,
        )
        self._leader_changes = counter("cmkms_raft_leader_changes", "Leader changes seen by this replica.")
        self.begin_at_zero(*chains)

    def begin_at_zero(self, *chains: ChainId) -> None:
        """Initialize all known series to 0, because Prometheus's `increase` misses a series that starts at 1."""
        kinds = get_args(SignKind)
        initial: Mapping[Counter | Histogram, Iterable[tuple[str, ...]]] = {
            self._requests: product(chains, kinds, get_args(SignResult)),
            self._prevented: product(chains, DOUBLE_SIGN_REASONS),
            self._missed_blocks: product(chains, MissCause),
            self._forwarded: product(chains, get_args(ForwardResult)),
            self._sign_seconds: product(kinds),
            self._fsync_seconds: product(chains),
            self._quorum_seconds: product(chains),
        }
        for metric, series in initial.items():
            for labels in series:
                metric.labels(*labels)

    def sign_request(self, event: SignEvent, *, was_held: bool = False) -> None:
        """Count a request. The latency of one that `was_held` on purpose says nothing about the signer's speed."""
        _series(self._requests, event.chain_id, event.kind, event.result).inc()
        if event.is_signed and not was_held:
            _series(self._sign_seconds, event.kind).observe(event.seconds)
        elif event.result == "refused" and event.label in DOUBLE_SIGN_REASONS:
            _series(self._prevented, event.chain_id, event.label).inc()

    def missed_block(self, chain_id: ChainId, cause: MissCause) -> None:
        _series(self._missed_blocks, chain_id, cause).inc()

    def raw_bytes(self, event: RawBytesEvent) -> None:
        """Count a request to sign raw bytes, and record its latency if it was signed."""
        _series(self._raw_bytes, event.chain_id, event.unique_id, event.result).inc()
        if event.result == "signed":
            _series(self._sign_seconds, "raw_bytes").observe(event.seconds)

    def connection(self, event: ConnectionEvent) -> None:
        if event.reason and event.state != "connected":
            _series(self._reconnects, event.chain_id, event.address, event.reason).inc()

    def guard_fsync(self, chain_id: ChainId, seconds: float) -> None:
        _series(self._fsync_seconds, chain_id).observe(seconds)

    def quorum(self, chain_id: ChainId, seconds: float) -> None:
        """Record how long the leader waited for a quorum of guards to accept a vote."""
        _series(self._quorum_seconds, chain_id).observe(seconds)

    def forwarded(self, chain_id: ChainId, result: ForwardResult) -> None:
        _series(self._forwarded, chain_id, result).inc()

    def leader(self, replica_id: str) -> None:
        """Count a leader change. An empty ID, which means that no leader is known, is ignored."""
        if replica_id and replica_id != self._leader:
            self._leader = replica_id
            self._leader_changes.inc()

    def expose(self, gauges: Iterable[Metric]) -> bytes:
        """Return these metrics and `gauges` in the Prometheus text exposition format, version 0.0.4."""
        return generate_latest(_Scrape(self._registry, gauges))


@lru_cache(maxsize=1024)
def _series[Family: (Counter, Histogram)](metric: Family, *labels: str) -> Family:
    """Return the series with these labels. Cached, because `prometheus_client` takes a lock to look it up."""
    return metric.labels(*labels)


class _Scrape(Collector):
    """Collects the registered metrics, plus gauges derived from the current status."""

    def __init__(self, registry: CollectorRegistry, gauges: Iterable[Metric]) -> None:
        self._registry = registry
        self._gauges = gauges

    def collect(self) -> Iterator[Metric]:
        yield from self._registry.collect()
        yield from self._gauges
