"""Which requests make room for new ones."""

from collections import Counter

from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.timeline import CompletedRequest
from tests.support.reports import sign_event
from tests.support.votes import CHAIN


class Requests:
    def __init__(self):
        self.now = 0.0
        self.height = 0
        self.recent = RecentRequests(lambda: self.now)

    def add(self, replica, count):
        for _ in range(count):
            self.height += 1
            event = sign_event(CHAIN, "prevote", height=self.height)
            self.recent.add(CompletedRequest(self.now, replica, event, waited=0.0), waiting_since=self.now)

    @property
    def kept(self):
        return Counter(request.at for request in self.recent.of(CHAIN))


def test_oldest_requests_of_a_single_replica_are_evicted():
    requests = Requests()
    requests.add("a", 200)
    assert [request.event.height for request in requests.recent.of(CHAIN)] == [*range(81, 201)]


def test_replica_cannot_crowd_out_another_beyond_an_equal_share():
    requests = Requests()
    requests.add("a", 10)
    requests.add("b", 500)
    assert requests.kept == {"a": 10, "b": 110}
    requests.add("a", 500)
    assert requests.kept == {"a": 60, "b": 60}


def test_expired_requests_are_evicted_first():
    requests = Requests()
    requests.add("a", 10)
    requests.now += 301
    requests.add("b", 500)
    assert requests.kept == {"b": 120}
    requests.add("a", 500)
    assert requests.kept == {"a": 60, "b": 60}
