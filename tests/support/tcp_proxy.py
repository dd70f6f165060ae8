"""A TCP proxy on loopback that can delay either direction, or refuse all traffic."""

import queue
import socket
import threading
import time
from contextlib import suppress

from tests.support.ports import free_port

_CHUNK_BYTES = 65536


class TcpProxy:
    """Forwards connections to `target`, a `host:port`. The delays are in seconds, and can be changed at any time."""

    def __init__(self, target):
        host, _, port = target.rpartition(":")
        self._target = (host, int(port))
        self._port = free_port()
        self.address = f"127.0.0.1:{self._port}"
        self.to_target = self.from_target = 0.0
        self._sockets = []
        self.open()

    def open(self):
        listener = socket.create_server(("127.0.0.1", self._port))
        self._sockets.append(listener)
        _in_background(self._accept, listener)

    def close(self):
        """Stop listening and drop every connection, until the next `open`."""
        sockets = self._sockets
        self._sockets = []
        for sock in sockets:
            _shut_down(sock)
            sock.close()

    def _accept(self, listener):
        while True:
            client, _ = listener.accept()
            try:
                server = socket.create_connection(self._target)
            except OSError:
                client.close()
                continue
            self._sockets = [sock for sock in (*self._sockets, client, server) if sock.fileno() >= 0]
            _in_background(_carry, client, server, lambda: self.to_target)
            _in_background(_carry, server, client, lambda: self.from_target)


def _carry(source, sink, delay):
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    chunks = queue.SimpleQueue()
    _in_background(_deliver, chunks, sink)
    with source, suppress(OSError):
        while chunk := source.recv(_CHUNK_BYTES):
            chunks.put((time.monotonic() + delay(), chunk))
    chunks.put((0.0, b""))


def _deliver(chunks, sink):
    with suppress(OSError):
        for due, chunk in iter(chunks.get, (0.0, b"")):
            time.sleep(max(0.0, due - time.monotonic()))
            sink.sendall(chunk)
    _shut_down(sink)


def _shut_down(sock):
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


def _in_background(function, *arguments):
    def run():
        with suppress(OSError):
            function(*arguments)

    threading.Thread(target=run, daemon=True).start()
