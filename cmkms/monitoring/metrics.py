"""A replica's Prometheus counters and histograms, which are listed in docs/reference/METRICS.md.

Label values come only from the configuration and from fixed lists, so a peer cannot create new series.
"""

from collections.abc import Iterable, Mapping
from itertools import batched, chain, product
from typing import Final, get_args

from prometheus_client import CollectorRegistry, Metric, ProcessCollector, disable_created_metrics, generate_latest

from cmkms.common.reports import RejectedBecause, SignEvent, SignKind, SignResult
from cmkms.common.steps import Steps
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase, ForwardResult, RawBytesEvent
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.series import Counters, Histograms, gauge_lines

DOUBLE_SIGN_REASONS: Final = (
    RejectedBecause.CONFLICT,
    RejectedBecause.REGRESSION,
    RejectedBecause.BLOCKED,
    RejectedBecause.TIMESTAMP_DIFFERS,
    SignKind.PROPOSAL,
    RejectedBecause.OTHER_NODE,
)
"""Reasons for refusing a conflicting or older vote. The last two are routine for a validator with several nodes."""


_SIGN_BUCKETS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0),
)
"""Buckets in seconds, from a fast `fdatasync` (0.1 ms) to CometBFT's 5 s timeout."""

_FSYNC_BUCKETS: Final = (0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
"""Buckets in seconds. NVMe takes 0.1 ms and a busy cloud disk up to 0.1 s; slower disks cause missed blocks."""

_LINES_PER_STEP: Final = 100
"""Formatting this many lines takes a fraction of a millisecond."""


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
        self._requests = Counters("cmkms_sign_requests", "Sign requests, by result.", ["chain_id", "type", "result"])
        self._sign_seconds = Histograms(
            "cmkms_sign_duration_seconds",
            "Latency from a sign request to its signature, unless the request was held on purpose.",
            ["type"],
            bounds=_SIGN_BUCKETS,
        )
        self._raw_bytes = Counters(
            "cmkms_raw_bytes_requests",
            "Requests to sign raw bytes, by unique ID and result.",
            ["chain_id", "unique_id", "result"],
        )
        self._prevented = Counters(
            "cmkms_double_sign_prevented",
            "Sign requests refused by double-sign protection, by reason.",
            ["chain_id", "reason"],
        )
        self._missed_blocks = Counters(
            "cmkms_missed_blocks", "Blocks without this validator's precommit, by cause.", ["chain_id", "cause"]
        )
        self._fsync_seconds = Histograms(
            "cmkms_guard_fsync_seconds", "Latency of a guard's durable write.", ["chain_id"], bounds=_FSYNC_BUCKETS
        )
        self._reconnects = Counters(
            "cmkms_privval_reconnects",
            "Validator connections that were lost or could not be established.",
            ["chain_id", "addr", "reason"],
        )
        self._forwarded = Counters(
            "cmkms_forwarded", "Sign requests forwarded to the leader, by result.", ["chain_id", "result"]
        )
        self._quorum_seconds = Histograms(
            "cmkms_quorum_seconds",
            "Time until a quorum of guards accepts a vote, measured on the leader.",
            ["chain_id"],
            bounds=_SIGN_BUCKETS,
        )
        self._leader_changes = Counters("cmkms_raft_leader_changes", "Leader changes seen by this replica.")
        self.begin_at_zero(*chains)

    def begin_at_zero(self, *chains: ChainId) -> None:
        """Initialize all known series to 0, because Prometheus's `increase` misses a series that starts at 1."""
        initial: Mapping[Counters | Histograms, Iterable[tuple[str, ...]]] = {
            self._requests: product(chains, SignKind, SignResult),
            self._prevented: product(chains, DOUBLE_SIGN_REASONS),
            self._missed_blocks: product(chains, MissCause),
            self._forwarded: product(chains, get_args(ForwardResult)),
            self._sign_seconds: product(SignKind),
            self._fsync_seconds: product(chains),
            self._quorum_seconds: product(chains),
            self._leader_changes: [()],
        }
        for metric, series in initial.items():
            for labels in series:
                metric.begin(*labels)

    def sign_request(self, event: SignEvent, *, was_held: bool = False) -> None:
        """Count a request. The latency of one that `was_held` on purpose says nothing about the signer's speed."""
        self._requests.increment(event.chain_id, event.kind, event.result)
        if event.is_signed and not was_held:
            self._sign_seconds.observe(event.seconds, event.kind)
        elif event.result == SignResult.REFUSED and event.label in DOUBLE_SIGN_REASONS:
            self._prevented.increment(event.chain_id, event.label)

    def missed_block(self, chain_id: ChainId, cause: MissCause) -> None:
        self._missed_blocks.increment(chain_id, cause)

    def raw_bytes(self, event: RawBytesEvent) -> None:
        """Count a request to sign raw bytes, and record its latency if it was signed."""
        self._raw_bytes.increment(event.chain_id, event.unique_id, event.result)
        if event.result == SignResult.SIGNED:
            self._sign_seconds.observe(event.seconds, "raw_bytes")

    def connection(self, event: ConnectionEvent) -> None:
        if event.reason and event.state != ConnectionPhase.CONNECTED:
            self._reconnects.increment(event.chain_id, event.address, event.reason)

    def guard_fsync(self, chain_id: ChainId, seconds: float) -> None:
        self._fsync_seconds.observe(seconds, chain_id)

    def quorum(self, chain_id: ChainId, seconds: float) -> None:
        """Record how long the leader waited for a quorum of guards to accept a vote."""
        self._quorum_seconds.observe(seconds, chain_id)

    def forwarded(self, chain_id: ChainId, result: ForwardResult) -> None:
        self._forwarded.increment(chain_id, result)

    def leader(self, replica_id: str) -> None:
        """Count a leader change. An empty ID, which means that no leader is known, is ignored."""
        if replica_id and replica_id != self._leader:
            self._leader = replica_id
            self._leader_changes.increment()

    def expose(self, gauges: Iterable[Metric]) -> Steps[bytes]:
        """Return these metrics and `gauges` in the Prometheus text exposition format, version 0.0.4."""
        recorded = (
            self._requests,
            self._sign_seconds,
            self._raw_bytes,
            self._prevented,
            self._missed_blocks,
            self._fsync_seconds,
            self._reconnects,
            self._forwarded,
            self._quorum_seconds,
            self._leader_changes,
        )
        lines = chain(*(metric.lines() for metric in recorded), *map(gauge_lines, gauges))
        pieces = [generate_latest(self._registry)]
        for batch in batched(lines, _LINES_PER_STEP, strict=False):
            pieces.append("".join(batch).encode())
            yield
        return b"".join(pieces)
