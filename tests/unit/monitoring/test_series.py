"""Counters and histograms are exposed exactly as `prometheus_client`'s own."""

import pytest
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, disable_created_metrics, generate_latest

from cmkms.monitoring.series import Counters, Histograms, gauge_lines

BOUNDS = (0.00005, 0.001, 1.0)


@pytest.mark.parametrize("count", [0, 2])
def test_text_matches_the_library(count):
    disable_created_metrics()
    registry = CollectorRegistry()
    their_counter = Counter("votes", "Votes.", ["chain_id"], registry=registry)
    their_histogram = Histogram("seconds", "Latency.", ["chain_id"], buckets=BOUNDS, registry=registry)
    their_gauge = Gauge("height", "Height.", ["peer", "chain_id"], registry=registry)
    counters = Counters("votes", "Votes.", ["chain_id"])
    histograms = Histograms("seconds", "Latency.", ["chain_id"], BOUNDS)
    for chain in (f'chain "{number}"\\\n' for number in range(count)):
        for seconds in (0.0, 0.001, 0.002, 1.0, 7.5):
            their_counter.labels(chain).inc()
            their_histogram.labels(chain).observe(seconds)
            counters.increment(chain)
            histograms.observe(seconds, chain)
        their_gauge.labels(chain, "b").set(0.25)
    (gauge,) = their_gauge.collect()
    lines = [*counters.lines(), *histograms.lines(), *gauge_lines(gauge)]
    assert "".join(lines) == generate_latest(registry).decode()


def test_new_series_may_appear_during_a_scrape():
    counters = Counters("votes", "Votes.", ["chain_id"])
    counters.begin("a")
    counters.begin("b")
    lines = counters.lines()
    assert next(lines).startswith("# HELP")
    assert '"a"' in next(lines)
    counters.increment("new")
    assert [*lines] == ['votes_total{chain_id="b"} 0.0\n']
