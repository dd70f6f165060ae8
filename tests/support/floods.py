"""Flood a listener that the caller has started with a bounded number of idle, malformed or impatient clients."""

import socket
import ssl
import time
from collections import deque
from contextlib import suppress
from typing import NamedTuple

from tests.support.tcp_reset import reset_on_close
from tests.support.timeouts import within

_OPEN_CLIENTS = 200
"""How many lingering clients are open at a time. It is more than a replica or a relay admits on any port."""
_PAUSE_SECONDS = 0.0005
"""The interval between clients. Without it, the listen backlog overflows, and each retry then takes a second."""


class Client(NamedTuple):
    """What a client sends, and whether it then lingers or resets the connection at once."""

    message: bytes
    lingers: bool


def _client_hello():
    outgoing = ssl.MemoryBIO()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    return outgoing.read()


_NOISE = bytes(range(11, 256)) * 250
"""About 60 kB without a line break, which is just below the control socket's limit."""

ANY_PORT = {
    "idle": Client(b"", lingers=True),
    "reset": Client(b"", lingers=False),
    "noise": Client(_NOISE, lingers=True),
    "noise, reset": Client(_NOISE, lingers=False),
}
TLS_PORT = ANY_PORT | {
    "half a handshake": Client(_client_hello(), lingers=True),
    "half a handshake, reset": Client(_client_hello(), lingers=False),
}
HTTP_PORT = ANY_PORT | {
    "half a request": Client(b"GET /status HTTP/1.1\r\nCookie: " + b"x" * 15_000, lingers=True),
    "unread page": Client(b"GET /metrics HTTP/1.0\r\n\r\n", lingers=True),
    "abandoned page": Client(b"GET /metrics HTTP/1.0\r\n\r\n", lingers=False),
    "unknown page": Client(b"GET /nothing HTTP/1.0\r\n\r\n", lingers=True),
    "half a body": Client(b"POST /secrets HTTP/1.0\r\nContent-Length: 99999\r\n\r\n" + _NOISE, lingers=True),
    "page with a body": Client(b"GET /metrics HTTP/1.0\r\nContent-Length: 99999\r\n\r\n" + _NOISE, lingers=True),
}
CONTROL_SOCKET = ANY_PORT | {"malformed request": Client(_NOISE + b"\n", lingers=True)}


def flood(address, client, count):
    """Connect `count` such clients in turn to a loopback `host:port` or a Unix socket's path, and close them all."""
    lingering = deque()
    try:
        for _ in range(count):
            lingering.append(sock := _connect(address))
            with suppress(ConnectionError):  # The listener has already dropped this client.
                sock.sendall(client.message)
            if len(lingering) > (_OPEN_CLIENTS if client.lingers else 0):
                lingering.popleft().close()
            time.sleep(_PAUSE_SECONDS)
    finally:
        for sock in lingering:
            sock.close()


def _connect(address):
    host, _, port = address.rpartition(":")
    sock = socket.socket(socket.AF_INET if host else socket.AF_UNIX)
    reset_on_close(sock)
    if host:
        sock.settimeout(within(10))
    sock.connect((host, int(port)) if host else address)
    return sock
