"""Log sign requests and node connection events, and count them in the metrics.

This code runs on the event loop after each reply, so it must take no more than microseconds.
"""

import time
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from cmkms.common.reports import RejectedBecause, SignEvent, SignResult
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase, RawBytesEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.timeline import LATE_SECONDS

_ALARMS: Final = frozenset({RejectedBecause.CONFLICT, RejectedBecause.CEILING})
"""Refusals logged as errors: a prevented double-sign, and a height so high that it would exhaust the key."""

_HASH_PREFIX_BYTES: Final = 4
"""Bytes of a block hash to log. This gives 8 hex digits, as in block explorers."""

_MAX_DETAIL_CHARS: Final = 500
"""Maximum length of a detail, which may quote the node. Our own longest message is about 200 characters."""


class _Node:
    """One node's log rate limiters, by kind of event."""

    def __init__(self) -> None:
        self.requests = RepeatFilter()
        self.outages = RepeatFilter()
        self.errors = RepeatFilter()
        self.raw_bytes = RepeatFilter()
        self.was_connected = False
        self.is_unanswered = False
        """Whether the node hung up without a response.

        In an outage it does so every 5 s, which we treat as one event.
        """


class RequestLog:
    """Logs events and counts them in the metrics."""

    def __init__(self, log: Log, metrics: Metrics, *, clock: Callable[[], float] = time.monotonic) -> None:
        """Initialize the log. `clock` must be monotonic."""
        self._log = log
        self._metrics = metrics
        self._clock = clock
        # Keyed by chain and address. Both come from the configuration, so this cannot grow without bound.
        self._nodes: defaultdict[tuple[str, str], _Node] = defaultdict(_Node)

    def signed(self, event: SignEvent, *, was_held: bool = False) -> None:
        """Record a sign request, whatever its result. One that `was_held` on purpose does not count as slow."""
        self._metrics.sign_request(event, was_held=was_held)
        node = self._nodes[event.chain_id, event.who]
        if event.result == SignResult.ABANDONED:
            node.is_unanswered = True
        elif node.is_unanswered:
            node.is_unanswered = False
            self._log.info(
                "validator connected; responding to its requests again", chain=event.chain_id, addr=event.who
            )
        times = 1
        suppressed = 0
        if event.result != SignResult.SIGNED:
            # Rate-limit these, so that a faulty node cannot fill the disk.
            key = (event.result, event.reason, event.step, event.height, event.round, event.block_hash)
            times = node.requests.should_log(key, self._clock())
            if not times:
                return
            suppressed = node.requests.take_suppressed()
        self._log_request(event, times, suppressed, was_held=was_held)

    def _log_request(self, event: SignEvent, times: int, suppressed: int, *, was_held: bool) -> None:
        """Log a request that has occurred `times` times, after the rate limit has `suppressed` other lines."""
        is_signed = event.is_signed
        write = self._log.warning
        if event.is_routine_refusal or (is_signed and (was_held or event.seconds < LATE_SECONDS)):
            write = self._log.info
        elif event.reason in _ALARMS:
            write = self._log.error
        # These fields are omitted if they are empty or zero.
        reason = "" if is_signed else event.label
        optional = {"reason": reason, "times": times if times > 1 else 0, "held_back": suppressed}
        write(
            event.result,
            chain=event.chain_id,
            type=event.kind,
            hrs=f"{event.height}/{event.round}/{event.step}",
            height=event.height,
            round=event.round,
            step=event.step,
            block=event.block_hash[:_HASH_PREFIX_BYTES].hex().upper() or "nil",
            ms=float(f"{event.seconds * 1000:.3g}"),
            who=event.who,
            **{name: value for name, value in optional.items() if value},
            **_detail(event),
        )

    def raw_bytes(self, event: RawBytesEvent) -> None:
        """Record a request to sign raw bytes. There can be many per second, so repeats are logged every 30 s."""
        self._metrics.raw_bytes(event)
        repeats = self._nodes[event.chain_id, event.who].raw_bytes
        times = repeats.should_log((event.unique_id, event.result, event.detail), self._clock())
        if not times:
            return
        write = self._log.info if event.result == SignResult.SIGNED else self._log.warning
        write(
            f"raw bytes {event.result}",
            chain=event.chain_id,
            id=event.unique_id,
            bytes=event.size,
            ms=float(f"{event.seconds * 1000:.3g}"),
            who=event.who,
            **({"times": times} if times > 1 else {}),
            **_detail(event),
        )

    def connection(self, event: ConnectionEvent) -> None:
        """Record a change in a node connection. Repeated problems are logged every 30 s, with a count."""
        self._metrics.connection(event)
        node = self._nodes[event.chain_id, event.address]
        fields: dict[str, object] = {"chain": event.chain_id, "addr": event.address}
        if event.remote_id:
            fields["remote_id"] = event.remote_id
        if event.reason:  # There was a problem, which the connection may have survived.
            repeats = node.errors if event.state == ConnectionPhase.CONNECTED else node.outages
            # In an outage the node hangs up in several ways, which all count as one event.
            kind = "unanswered" if node.is_unanswered else event.reason
            if times := repeats.should_log(kind, self._clock()):
                details = fields | _detail(event)
                self._log.warning(f"validator connection: {event.reason}", reason=event.reason, times=times, **details)
        elif event.state != ConnectionPhase.CONNECTED:
            self._log.debug("validator connection", state=event.state, **fields)
        elif not node.is_unanswered:  # In an outage, the node reconnects every 5 s, which is not a recovery.
            logged_outages = node.outages.resolve()
            if logged_outages or not node.was_connected:
                node.was_connected = True
                self._log.info("validator connected", **fields)


def _detail(event: SignEvent | RawBytesEvent | ConnectionEvent) -> dict[str, object]:
    return {"detail": event.detail[:_MAX_DETAIL_CHARS]} if event.detail else {}
