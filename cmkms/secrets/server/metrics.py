"""A key server's Prometheus metrics, which are documented in docs/secrets/README.md.

Application IDs are never used as labels, because the metrics are public.
"""

import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Metric, disable_created_metrics, generate_latest
from prometheus_client.registry import Collector

from cmkms.problems import Problem
from cmkms.secrets.answers import ShareState
from cmkms.secrets.server.master_key import MasterKey

_PATHS: Final = ("/secrets", "/app/sign")
_RESULTS: Final = ("answered", "refused", "busy", "failed")


def _result_of(status: int) -> str:
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        return "busy"
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return "failed"
    if status >= HTTPStatus.BAD_REQUEST:
        return "refused"
    return "answered"


class KeyServerMetrics(Collector):
    """All of one key server's metrics."""

    def __init__(self, master: MasterKey, trouble: Callable[[], Problem | None]) -> None:
        # Otherwise every counter gets a useless `_created` series.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self._master = master
        self._trouble = trouble
        self._registry = CollectorRegistry()
        self._requests = Counter(
            "cmkms_kms_requests",
            "Application requests, by path and result.",
            ["path", "result"],
            registry=self._registry,
        )
        for path in _PATHS:
            for result in _RESULTS:
                self._requests.labels(path, result)
        self._registry.register(self)

    def count(self, path: str, status: int) -> None:
        if path in _PATHS:
            self._requests.labels(path, _result_of(status)).inc()

    def counts(self) -> dict[str, int]:
        """Return the number of requests with each result, summed over all paths."""
        counts: dict[str, int] = dict.fromkeys(_RESULTS, 0)
        for metric in self._requests.collect():
            for sample in metric.samples:
                if sample.name.endswith("_total"):
                    counts[sample.labels["result"]] += int(sample.value)
        return counts

    def expose(self) -> bytes:
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        epoch = self._master.current
        status = self._master.status()
        gauges = {
            "cmkms_kms_has_share": ("1 if this key server has a share of the master key.", epoch is not None),
            "cmkms_kms_key_lost": (
                "1 if too few shares of the master key remain across all key servers.",
                bool(self._master.loss),
            ),
            "cmkms_kms_trouble": (
                "1 if the server is degraded, for example by an invalid configuration file or an unreachable issuer.",
                bool(self._trouble()),
            ),
            "cmkms_kms_shares_age_seconds": (
                "Age of the current shares; 0 if this key server has none.",
                0 if epoch is None else time.time() - epoch.since,
            ),
            "cmkms_kms_renew_seconds": ("Interval between share renewals.", status.renew_seconds),
            "cmkms_kms_shares_needed": (
                "Number of key servers with a share that an application must reach.",
                status.needed,
            ),
            "cmkms_kms_shares_connected": (
                "Number of key servers with a current share that this one can reach, including itself.",
                list(status.holders.values()).count(ShareState.PRESENT),
            ),
        }
        for name, (meaning, value) in gauges.items():
            metric = Metric(name, meaning, "gauge")
            metric.add_sample(name, {}, float(value))
            yield metric
