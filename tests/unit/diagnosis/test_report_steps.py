"""A report's longest uninterrupted step does not grow with the number of chains in the way that the report does."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from cmkms.diagnosis.views.gauges import status_gauges
from cmkms.diagnosis.views.page import Page
from cmkms.monitoring.history import History
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import encode_status
from tests.support.call_counts import count_calls
from tests.support.statuses import CHAIN, STATUS

NAMES = [f"chain-{number}" for number in range(250)]
MANY = replace(STATUS, chains=tuple(replace(CHAIN, chain_id=name) for name in NAMES))
MAX_CALLS = 12_000
"""A few milliseconds of work. A whole scrape of these chains takes over ten times as many calls."""


def scrape():
    metrics = Metrics(NAMES)

    def steps():
        gauges = yield from status_gauges(MANY)
        yield from metrics.expose(gauges)

    return steps()


def page():
    history = History(Path("/nowhere"))
    return Page(RecentActivity("a", NAMES, history.request), history).render(MANY)


@pytest.mark.parametrize("report", [scrape, page, lambda: encode_status(MANY)], ids=["metrics", "page", "json"])
def test_no_step_is_long(report):
    steps = report()
    ended = []
    longest = 0
    while not ended:
        longest = max(longest, count_calls(lambda: next(steps, "end") and ended.append(True)))
    assert longest < MAX_CALLS
