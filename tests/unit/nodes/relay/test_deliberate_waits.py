"""The relay's log and metrics count a replica's own delay, but not the time for which a request was held."""

from types import SimpleNamespace

import pytest

from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.dispatcher import MAX_RESPONSE_SECONDS, Dispatcher, NodeState
from cmkms.nodes.relay.membership_reports import GATHER_SECONDS
from cmkms.nodes.relay.monitor import RelayMonitor
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.messages import encode_ping_response, with_held_seconds
from tests.support.votes import CHAIN, KEY, prevote
from tests.unit.nodes.relay.responses import respond_to
from tests.unit.replica.isolated_replica import Log

LATE = "a replica responded late"
VOTE = prevote()


class Scene:
    """A relay on a manual clock, with one of three replicas connected. It stands in for that replica's connection."""

    name = "kms-0"
    identity = b"0"

    def __init__(self, memberships=()):
        self.now = 0.0
        self.log = Log()
        self.closed_because = ""
        self._timers = []
        replicas = {b"0": "kms-0", b"1": "kms-1", b"2": "kms-2"}
        self._monitor = RelayMonitor(self.log, "node", replicas, list)
        key = ValidatorKey.of(KEY.pub_key)
        self.dispatcher = Dispatcher(key, replicas, lambda: self.now, self._start_timer, self._monitor, lambda: None)
        self.dispatcher.resume(NodeState(pub_key=KEY.pub_key))
        self.dispatcher.hang_up("the node has connected")
        self.dispatcher.connected(self)
        self.dispatcher.handle_answer(self, encode_ping_response(memberships))
        self.dispatcher.ask(VOTE, lambda _response: None)

    def send(self, _message):
        pass

    def hang_up(self, reason):
        self.closed_because = reason

    def _start_timer(self, seconds, callback):
        self._timers.append((self.now + seconds, callback))
        return SimpleNamespace(cancel=lambda: None)

    def advance(self, seconds):
        self.now += seconds
        due = [callback for when, callback in self._timers if when <= self.now]
        self._timers = [(when, callback) for when, callback in self._timers if when > self.now]
        for callback in due:
            callback()

    def sign(self, held_seconds=0.0):
        self.dispatcher.handle_answer(self, with_held_seconds(respond_to(VOTE, KEY), held_seconds))

    def duration(self, part):
        prefix = f"cmkms_relay_duration_seconds_{part} "
        lines = self._monitor.expose().decode().splitlines()
        return next(float(line.removeprefix(prefix)) for line in lines if line.startswith(prefix))


@pytest.mark.parametrize(
    ("waited", "held", "counted"),
    [
        pytest.param(1.5, 0.0, 1.5, id="no hold"),
        pytest.param(1.5, 1.25, 0.25, id="mostly held"),
        pytest.param(3.0, 1.5, 1.5, id="slow after a hold"),
        pytest.param(1.5, 9.0, 0.0, id="hold longer than the wait"),
    ],
)
def test_only_the_wait_beyond_a_hold_counts_against_a_replica(waited, held, counted):
    scene = Scene()
    scene.advance(waited)
    scene.sign(held)
    assert (scene.duration("count"), scene.duration("sum"), LATE in scene.log) == (1, counted, counted >= 1)


def test_wait_for_the_memberships_of_other_replicas_does_not_count():
    standalone = [KeyMembership(CHAIN, bytes.fromhex(KEY.address), number=1, needed=1)]
    scene = Scene(standalone)
    scene.advance(GATHER_SECONDS)
    while scene.dispatcher.pending_responses["kms-0"] > 1:  # The pings come first.
        scene.dispatcher.handle_answer(scene, encode_ping_response(standalone))
    scene.sign()
    assert (scene.duration("count"), scene.duration("sum"), LATE in scene.log) == (1, 0, False)


def test_replica_is_not_blamed_for_a_request_that_none_has_signed():
    scene = Scene()
    scene.advance(MAX_RESPONSE_SECONDS)
    scene.dispatcher.ping()
    assert "may be held on purpose" in scene.closed_because


def test_replica_that_ignores_a_ping_is_reported():
    scene = Scene()
    scene.sign()
    scene.dispatcher.ping()
    scene.advance(MAX_RESPONSE_SECONDS)
    scene.dispatcher.ping()
    assert scene.closed_because == "it did not respond in time"
