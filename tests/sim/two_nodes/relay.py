"""A node's relay: the production `Dispatcher`, and the listener that mirrors the node's state to the replicas."""

import hashlib
from types import SimpleNamespace

from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.nodes.connection import SILENCE_SECONDS
from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.dispatcher import Dispatcher
from cmkms.nodes.relay.relay import PING_SECONDS
from tests.support.votes import KEY

_PORT = 26659


class Relay:
    """Listens only while its node does, and leaves the replicas waiting while the node sends nothing."""

    def __init__(self, cluster, name):
        self._events = events = cluster.events
        self.name = name
        self.address = ValidatorAddress(Scheme.TCP, name, _PORT)
        self.node_id = hashlib.sha256(name.encode()).hexdigest()[:40]
        self.is_listening = False
        self._is_serving = False
        self._backlog = []
        observer = SimpleNamespace(answered=_ignore, refused=_ignore, refusal_sent=_ignore)
        replicas = [replica.encode() for replica in cluster.hosts]
        key = ValidatorKey.of(KEY.pub_key)
        self.dispatcher = Dispatcher(key, replicas, lambda: events.now, events.later, observer, _ignore)
        self._keep_pinging()

    def accept(self, connection):
        if self._is_serving:
            self.dispatcher.connected(connection)
        else:
            self._backlog.append(connection)

    def node_started(self):
        self.is_listening = True
        self._is_serving = True

    def node_exited(self):
        self.is_listening = False
        self._lose_node()

    def node_hung(self):
        """Give up on the node once it has been silent for long enough. Its kernel still accepts the next connection."""
        self._events.later(SILENCE_SECONDS, self._lose_node)

    def _lose_node(self):
        reason = "the node has disconnected"
        self._is_serving = False
        self.dispatcher.withdraw()
        self.dispatcher.hang_up(reason)
        while self._backlog:
            self._backlog.pop().hang_up(reason)

    def _keep_pinging(self):
        if self._is_serving:
            self.dispatcher.ping()
        self._events.later(PING_SECONDS, self._keep_pinging)


def _ignore(*_):
    pass
