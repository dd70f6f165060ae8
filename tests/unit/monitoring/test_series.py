"""Counters and histograms are exposed exactly as `prometheus_client`'s own, but in small steps."""

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics, generate_latest

from cmkms.common.steps import finish
from cmkms.monitoring.series import Counters, Histograms, exposition

BOUNDS = (0.00005, 0.001, 1.0)


@pytest.mark.parametrize("count", [0, 1, 120])
def test_text_matches_the_library(count):
    disable_created_metrics()
    registry = CollectorRegistry()
    their_counter = Counter("votes", "Votes.", ["chain_id"], registry=registry)
    their_histogram = Histogram("seconds", "Latency.", ["chain_id"], buckets=BOUNDS, registry=registry)
    counters = Counters("votes", "Votes.", ["chain_id"])
    histograms = Histograms("seconds", "Latency.", ["chain_id"], BOUNDS)
    for chain in (f'chain "{number}"\n' for number in range(count)):
        for seconds in (0.0, 0.001, 0.002, 1.0, 7.5):
            their_counter.labels(chain).inc()
            their_histogram.labels(chain).observe(seconds)
            counters.increment(chain)
            histograms.observe(seconds, chain)
    assert finish(exposition([*counters.parts(), *histograms.parts()])) == generate_latest(registry)


def test_new_series_may_appear_during_a_scrape():
    counters = Counters("votes", "Votes.", ["chain_id"])
    for number in range(120):
        counters.begin(str(number))
    steps = exposition(counters.parts())
    next(steps)
    counters.increment("new")
    assert b'votes_total{chain_id="119"} 0.0' in finish(steps)
