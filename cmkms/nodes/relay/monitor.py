"""The relay's logging, Prometheus metrics and `/status` endpoint."""

import json
import time
from collections.abc import Callable, Mapping
from typing import Final

from prometheus_client import Gauge, generate_latest

from cmkms import __version__
from cmkms.common.binary import inert
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase
from cmkms.monitoring.logs import Log
from cmkms.monitoring.metrics import new_registry
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.series import Counters, Histograms
from cmkms.monitoring.timeline import LATE_SECONDS
from cmkms.nodes.relay.answers import ReplicaRefusal
from cmkms.privval.memberships import KeyMembership

_BUCKETS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""Latency histogram buckets in seconds, from a signature within one site up to the node's timeout."""
_MAX_SHOWN: Final = 300
"""Maximum number of characters logged from a replica's message."""


class RelayMonitor:
    """Reports the relay's state. `order` returns the connected replicas, starting with the one that is responding."""

    def __init__(self, log: Log, node: str, replicas: Mapping[bytes, str], order: Callable[[], list[str]]) -> None:
        self._log = log
        self._node = node
        self._connected_replicas = order
        self.node_state = ConnectionPhase.DIALING
        self._node_detail = ""
        self._last_responder = ""
        self.trouble = ""
        """The reason replicas cannot connect to this host, or empty if there is none."""
        self.config_error: str | None = None
        """Why `config.toml` could not be reloaded, if it could not."""
        self._repeats = {name: RepeatFilter() for name in ("node", "callers", "refusals")}
        registry = new_registry()
        self._registry = registry
        self._requests = Counters("cmkms_relay_requests", "Requests from the node, by result.", ["result"])
        self._answers = Counters("cmkms_relay_answers", "Responses forwarded to the node, by replica.", ["replica"])
        self._refusals = Counters("cmkms_relay_refusals", "Refused requests, by replica.", ["replica"])
        self._duration = Histograms(
            "cmkms_relay_duration_seconds",
            "Time from a node's request to its signature, not counting deliberate waits.",
            labels=[],
            bounds=_BUCKETS,
        )
        self._duration.begin()
        self._replica_connected = Gauge(
            "cmkms_relay_replica_connected", "1 if this replica is connected.", ["replica"], registry=registry
        )
        self._node_connected = Gauge("cmkms_relay_node_connected", "1 if the node is connected.", registry=registry)
        for result in ("signed", "refused"):
            self._requests.begin(result)
        self.use_replicas(replicas)

    def use_replicas(self, replicas: Mapping[bytes, str]) -> None:
        self._names = replicas
        self._replica_connected.clear()  # A removed replica must not be reported as disconnected.
        for replica in self._names.values():
            self._repeats.setdefault(replica, RepeatFilter())
            # Create the series now, so that they are exported as 0 before their first event.
            self._answers.begin(replica)
            self._refusals.begin(replica)

    # ----------------------------------------------------------------------------------------------------------- events

    def answered(self, replica: str, seconds: float) -> None:
        self._requests.increment("signed")
        self._answers.increment(replica)
        self._duration.observe(seconds)
        if self._last_responder and replica != self._last_responder:
            self._log.info("switched to another replica", replica=replica, before=self._last_responder)
        self._last_responder = replica
        if seconds >= LATE_SECONDS:
            self._log.warning("a replica responded late", replica=replica, seconds=round(seconds, 3))

    def refused(self, replica: str, refusal: ReplicaRefusal) -> None:
        self._refusals.increment(replica)
        if refusal.is_routine:
            return
        reason = refusal.description
        if times := self._repeats["refusals"].should_log((replica, reason), time.monotonic()):
            self._log.warning(
                "replica refused a request", replica=replica, reason=inert(reason[:_MAX_SHOWN]), times=times
            )

    def refusal_sent(self, refusal: ReplicaRefusal) -> None:
        self._requests.increment("refused")
        write = self._log.info if refusal.is_routine else self._log.warning
        write("no replica signed the node's request", reason=inert(refusal.description[:_MAX_SHOWN]))

    def turned_away(self, replica: bytes, own: KeyMembership, newer: int) -> None:
        name = self._names[replica]
        if times := self._repeats[name].should_log("turned away", time.monotonic()):
            self._log.warning(
                "not using a replica that has an old membership; run `cmkms status` on it",
                replica=name,
                chain=inert(own.chain_id),
                membership=own.number,
                current=newer,
                times=times,
            )

    def connection(self, event: ConnectionEvent) -> None:
        """Record the state of the node connection, and log a failure or a new connection."""
        self.node_state = event.state
        self._node_detail = event.detail
        repeats = self._repeats["node"]
        if event.reason:
            if times := repeats.should_log(event.reason, time.monotonic()):
                self._log.warning(f"node: {event.reason}", addr=self._node, detail=event.detail, times=times)
        elif event.state == ConnectionPhase.CONNECTED:
            repeats.resolve()
            self._log.info("node connected", addr=self._node)

    def replica_connected(self, replica: str) -> None:
        if self._repeats[replica].should_log("connected", time.monotonic()):
            self._log.info("replica connected", replica=replica)

    def hung_up(self, caller: str, reason: str) -> None:
        """Log the reason for a disconnection. `caller` is a replica's name or an unknown caller's address."""
        repeats = self._repeats.get(caller, self._repeats["callers"])
        if times := repeats.should_log(reason, time.monotonic()):
            self._log.warning("connection closed", to=caller, reason=reason, times=times)

    # ---------------------------------------------------------------------------------------------------------- reports

    def problems(self) -> list[str]:
        problems: list[str] = []
        if self.node_state != ConnectionPhase.CONNECTED:
            problems.append(f"the node at {self._node}: {self._node_detail or 'no request yet'}")
        if not self._connected_replicas():
            reason = self.trouble or "check the replicas' validator_addr and the firewall"
            problems.append(f"no replica is connected: {reason}")
        return problems

    def status(self) -> str:
        """Return the body of `GET /status`."""
        connected = self._connected_replicas()
        responder = connected[0] if connected else None
        replicas = [
            {"id": name, "connected": name in connected, "answers": name == responder}
            for name in sorted(self._names.values())
        ]
        node = {"address": self._node, "state": self.node_state, "detail": self._node_detail}
        body = {"version": __version__, "can_answer": not self.problems(), "node": node, "replicas": replicas}
        if self.config_error is not None:
            body["config_error"] = self.config_error
        return json.dumps(body)

    def expose(self) -> bytes:
        """Return the body of `GET /metrics`."""
        connected = self._connected_replicas()
        self._node_connected.set(self.node_state == ConnectionPhase.CONNECTED)
        for replica in self._names.values():
            self._replica_connected.labels(replica).set(replica in connected)
        recorded = (self._requests, self._answers, self._refusals, self._duration)
        return generate_latest(self._registry) + "".join(*metric.lines() for metric in recorded).encode()
