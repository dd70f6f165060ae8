"""The network between hosts: passes each IP packet on, or drops it.

It drops by direction, and delays, loses, duplicates and reorders packets at random, by a seed. It never changes a
packet.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
from dataclasses import dataclass

_PACKET_BYTES = 65536
_PACKETS_AT_ONCE = 64
"""Packets that are read from one host before the next one."""
_IPV4 = 4
_HEADER_BYTES = 20
_SOURCE = slice(12, 16)
_TARGET = slice(16, 20)


@dataclass(frozen=True, slots=True)
class Weather:
    """The treatment of each packet: a delay in seconds with `jitter`, and parts of all packets.

    `reordered` packets are not delayed, and so overtake others. Without a delay nothing is reordered.
    """

    delay: float = 0.0
    jitter: float = 0.0
    lost: float = 0.0
    reordered: float = 0.0
    doubled: float = 0.0


FAIR = Weather()
FOUL = Weather(delay=0.05, jitter=0.02, lost=0.05, reordered=0.25, doubled=0.01)
"""Tens of milliseconds, one packet in twenty lost, one in four out of order: a bad connection between continents."""
SLOW = Weather(delay=0.25, jitter=0.02)
"""A full line: no loss, and half a second for an answer."""


class Network:
    """Passes packets between these hosts from `start` to `close`, in the running loop.

    `weather` applies to all hosts, `local` to packets from or to an address. `cut` and `mend` use address and
    direction.
    """

    def __init__(self, hosts, seed=0):
        self._hosts = tuple(hosts)
        self._wires = {_packed(address): host.wire for host in self._hosts for address in host.addresses}
        self._cut = set()
        self._random = random.Random(seed)
        self.weather = FAIR
        self.local = {}

    def start(self):
        """Start to pass packets."""
        for host in self._hosts:
            asyncio.get_running_loop().add_reader(host.wire, self._carry, host.wire)

    def close(self):
        """Stop."""
        for host in self._hosts:
            asyncio.get_running_loop().remove_reader(host.wire)

    def cut(self, sources, targets):
        """Drop packets from these addresses to those. The other direction stays as it is."""
        self._cut |= _pairs(sources, targets)

    def cut_both(self, some, others):
        """Drop packets between these addresses and those."""
        some, others = tuple(some), tuple(others)
        self.cut(some, others)
        self.cut(others, some)

    def mend(self):
        """Remove all cuts and delays. Delayed packets still arrive."""
        self._cut.clear()
        self.weather = FAIR
        self.local.clear()

    def _carry(self, wire):
        for _ in range(_PACKETS_AT_ONCE):
            try:
                packet = os.read(wire, _PACKET_BYTES)
            except BlockingIOError:
                return
            except OSError:  # its interface is down
                return
            self._send(packet)

    def _send(self, packet):
        if len(packet) < _HEADER_BYTES or packet[0] >> 4 != _IPV4:
            return  # IPv6 packets of the kernel itself
        source, target = packet[_SOURCE], packet[_TARGET]
        if (source, target) in self._cut:
            return
        weather = self._weather(source, target)
        if weather is FAIR:
            self._deliver(target, packet)
            return
        if self._random.random() < weather.lost:
            return
        copies = 2 if self._random.random() < weather.doubled else 1
        for _ in range(copies):
            self._delay(weather, target, packet)

    def _weather(self, source, target):
        for address, weather in self.local.items():
            if _packed(address) in {source, target}:
                return weather
        return self.weather

    def _delay(self, weather, target, packet):
        if self._random.random() < weather.reordered:
            self._deliver(target, packet)
            return
        seconds = weather.delay + self._random.uniform(-weather.jitter, weather.jitter)
        asyncio.get_running_loop().call_later(max(0.0, seconds), self._deliver, target, packet)

    def _deliver(self, target, packet):
        wire = self._wires.get(target)
        if wire is None:
            return
        with contextlib.suppress(OSError):  # its interface is down
            os.write(wire, packet)


def _packed(address):
    return bytes(int(part) for part in address.split("."))


def _pairs(sources, targets):
    targets = tuple(targets)
    return {(_packed(source), _packed(target)) for source in sources for target in targets if source != target}
