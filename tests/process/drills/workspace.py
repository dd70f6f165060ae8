"""A drill's directory, transcript and loopback addresses."""

import random
import socket
import time
from itertools import count

_RESERVATION_PORT = 19429


class Workspace:
    def __init__(self, directory):
        self.directory = directory
        self._began = time.monotonic()
        self._serial = count(1)
        self._hosts = count(2)
        self._reservation = _reserve_subnet()

    def note(self, text):
        """Append to the drill's transcript."""
        with (self.directory / "transcript.txt").open("a") as transcript:
            indented = text.strip().replace("\n", "\n        ")
            transcript.write(f"{time.monotonic() - self._began:7.2f} {indented}\n")

    def new_host(self):
        subnet = self._reservation.getsockname()[0].rpartition(".")[0]
        return f"{subnet}.{next(self._hosts)}"

    def new_path(self, name):
        return self.directory / f"{next(self._serial)}-{name}"


def _reserve_subnet():
    """Claim a /24 of the loopback network by binding a port in it, so that concurrent drills never share an address."""
    failure = None
    for _ in range(100):
        reservation = socket.socket()
        try:
            reservation.bind((f"127.{random.randrange(64, 128)}.{random.randrange(256)}.1", _RESERVATION_PORT))
        except OSError as error:
            reservation.close()
            failure = error
        else:
            return reservation
    raise failure
