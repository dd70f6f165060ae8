"""Simulated TCP: two ordered streams per connection, stalled by partitions and truncated by crashes.

It guarantees only what a kernel does. Data arrives in order or not at all, any prefix of a killed process's last writes
may still arrive, and separate connections are independent of each other.
"""

import ssl
from collections import deque
from dataclasses import dataclass

from cmkms.common.tcp import _TCP_INFO


@dataclass(eq=False, slots=True)
class _Item:
    """Data in flight, or None for EOF. `leaves` is the time at which the sender hands it to its kernel."""

    data: bytes | None
    leaves: float
    lost: bool = False


class Stream:
    """One direction of a connection."""

    def __init__(self, network, way, deliver):
        self.route = way
        self._network = network
        self._deliver = deliver
        self._flying = deque()
        self._held = deque()
        self._last = 0.0
        self._over = self._refused = False

    def push(self, data, *, lag=0.0):
        """Queue data, or None for EOF, to be sent in `lag` seconds and delivered after all earlier data."""
        if self._over:
            return
        self._over = data is None
        now = self._network.events.now
        item = _Item(data, now + lag)
        self._flying.append(item)
        self._last = max(now + lag + self._network.latency(self.route), self._last)
        self._network.events.later(self._last - now, lambda: self._arrive(item))

    def release(self):
        """Deliver stalled data in order after a partition heals."""
        if self._held:
            self._network.events.later(self._network.retransmission(self.route), self._drain)

    def cut_short(self, *, gone=False):
        """Truncate the stream after the sender dies, dropping unsent data and possibly the last data sent.

        If `gone` is set, the host lost power, so data stalled by a partition is dropped too.
        """
        now = self._network.events.now
        left = [item for item in self._flying if item.leaves <= now]
        kept = 0 if gone else self._network.survivors(len(left))
        for item in self._flying:
            item.lost = item.leaves > now
        for item in left[kept:]:
            # Data that is already on the wire still arrives after its host loses power.
            item.lost = not gone or item in self._held
        self._over = gone

    def refuse(self):
        """Reset the connection once, as a rebooted host does when it receives data for an unknown connection."""
        if self._over and not self._refused:
            self._over = False
            self._refused = True
            self.push(None)

    def _arrive(self, item):
        if self._held or self._network.is_cut(self.route):
            self._held.append(item)
        else:
            self._hand_over(item)

    def _drain(self):
        while self._held and not self._network.is_cut(self.route):
            self._hand_over(self._held.popleft())

    def _hand_over(self, item):
        self._flying.remove(item)
        if not item.lost:
            self._deliver(item.data)


class End:
    """One side's socket, which acts as both the transport and the TLS object of a production `Session`."""

    def __init__(self, process, far, network):
        self.process = process
        self.far = far
        self.open = True
        self._network = network
        self.session = None
        self.out = Stream(network, (process.host.name, far.host.name), self._arrived)
        self.other = None

    def begin(self, *, dialed):
        """Start the session once the handshake has completed."""
        self.session = self.process.new_session(self.far.host.name, dialed=dialed)
        self.session.connection_made(self)

    # ---------------------------------------------------------------------------------------------------- transport API

    def write(self, data):
        if self.open:
            self.out.push(data, lag=self.process.host.lag)

    def close(self):
        if self.open:
            self.open = False
            self.out.push(None, lag=self.process.host.lag)
            session = self.session
            if session is not None:
                self.process.loop.call_soon(session.connection_lost, None)

    def abort(self):
        """Close immediately, possibly losing the last data sent."""
        if self.open:
            self.out.cut_short()
        self.close()

    def is_closing(self):
        return not self.open

    def set_write_buffer_limits(self, high): ...

    def get_extra_info(self, _name):
        return self

    def getsockopt(self, *_):
        """Return a `struct tcp_info` with the round-trip time."""
        microseconds = round(1e6 * self._network.round_trip(*self.out.route))
        return _TCP_INFO.pack(0, microseconds, microseconds)

    def getpeercert(self, _binary_form, /):
        return self.far.certificate

    # ------------------------------------------------------------------------------------------------------ kernel side

    def die(self, *, machine):
        """Handle the death of the process. Its kernel closes the socket unless the whole host went down."""
        if self.open:
            self.open = False
            self.out.cut_short(gone=machine)
            if not machine:
                self.out.push(None)

    def _arrived(self, data):
        """Hand data that has crossed the network to the other end."""
        if self.other is not None:
            self.other.take(data)

    def take(self, data):
        if not self.process.alive:
            if self.process.host.powered and data is not None:
                self.out.refuse()
            return
        self.process.run(lambda: self._read(data), self)

    def _read(self, data):
        if not self.open or self.session is None:
            return
        if data is None:
            self.open = False
            self.out.push(None)
            self.session.connection_lost(None)
        else:
            self.session.data_received(data)


class Connection:
    """Both ends of a connection. `near` is the end that dialed."""

    def __init__(self, near, far, network):
        self.near = End(near, far, network)
        self.far = End(far, near, network)
        self.near.other = self.far
        self.far.other = self.near
        self.pair = frozenset((near.host.name, far.host.name))

    @property
    def ends(self):
        return self.near, self.far

    @property
    def over(self):
        return not self.near.open and not self.far.open

    def mark_lost(self):
        """Break the connection. Both ends are notified, and data in flight may be lost."""
        for end in self.ends:
            end.out.cut_short()
            end.out.push(None)


def certificate_of(pem):
    """Extract the DER certificate from a PEM bundle that also contains a private key."""
    text = pem.decode("ascii")
    begin = "-----BEGIN CERTIFICATE-----"
    stop = "-----END CERTIFICATE-----"
    return ssl.PEM_cert_to_DER_cert(text[text.index(begin) : text.index(stop) + len(stop)])
