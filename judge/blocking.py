"""A minimal node for latency benchmarks, built on blocking sockets.

It listens, accepts one signer and sends requests. Its overhead is as low as Python allows and is the same for every
signer. Unlike a real node, it never retries.
"""

from __future__ import annotations

import socket
import time
from types import TracebackType
from typing import Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from judge import sockets
from judge.errors import AcceptTimeoutError, SignerClosedError
from judge.observation import Observation
from judge.protobuf import delimited, read_uvarint
from judge.secret_connection import SecretConnection

__all__ = ["BlockingNode"]

_RECEIVE_BYTES: Final = 65536
_REPLY_SECONDS: Final = 5.0
"""CometBFT's read timeout."""


class BlockingNode:
    """A node that serves one signer at a time, listening from construction until `close()`."""

    def __init__(self, address: str) -> None:
        wanted = sockets.ListenAddress.parse(address)
        self._listener = sockets.listen(wanted)
        if not wanted.path:
            host, port = self._listener.getsockname()[:2]
            wanted = sockets.ListenAddress(host=host, port=port)
        self.address = str(wanted)
        self._encrypted = not wanted.path
        self._sock: socket.socket | None = None
        self._secret: SecretConnection | None = None
        self._plain = bytearray()

    def accept(self, seconds: float) -> None:
        """Drop the current signer and accept the next signer from the backlog.

        Raises:
            AcceptTimeoutError: If no signer connects within `seconds`.
            HandshakeError: If the signer violates the handshake protocol.
            SignerClosedError: If the signer closes the connection during the handshake.
        """
        self.hang_up()
        self._listener.settimeout(seconds)
        try:
            self._sock, _ = self._listener.accept()
        except TimeoutError as error:
            raise AcceptTimeoutError(f"no signer connected to {self.address} within {seconds:g} s") from error
        self._sock.settimeout(_REPLY_SECONDS)
        self._plain = bytearray()
        if self._encrypted:
            self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._secret = SecretConnection(Ed25519PrivateKey.generate())
            self._sock.sendall(self._secret.hello())
            while not self._secret.established:
                self._sock.sendall(self._secret.feed(self._receive(self._sock)))
            self._plain = self._secret.plaintext

    def ask(self, message: bytes) -> tuple[bytes, float, float]:
        """Send a message and return the reply with the start and end times, in `CLOCK_MONOTONIC` seconds.

        Neither message nor reply has a length prefix. The interval includes encrypting the request and decrypting the
        reply. `OSError` and `NodeSideError` propagate to the caller.
        """
        sent_at = self.send(message)
        reply, received_at = self.receive()
        return reply, sent_at, received_at

    def send(self, message: bytes) -> float:
        """Do the first half of `ask`, and return the start time. Several nodes can thus wait for a reply at once."""
        sock = self._connected_socket()
        framed = delimited(message)
        sent_at = time.monotonic()
        sock.sendall(self._secret.seal(framed) if self._secret else framed)
        return sent_at

    def receive(self) -> tuple[bytes, float]:
        """Do the second half of `ask`, and return the reply and the end time."""
        sock = self._connected_socket()
        buffer = self._plain
        while True:
            if self._secret:
                self._secret.feed(self._receive(sock))
            else:
                buffer += self._receive(sock)
            head = read_uvarint(buffer)
            if head is not None and len(buffer) >= sum(head):
                break
        received_at = time.monotonic()
        reply = bytes(buffer[head[1] : sum(head)])
        del buffer[: sum(head)]
        return reply, received_at

    def observe(self, message: bytes, pub_key: bytes) -> Observation:
        """Send a sign request and return the exchange as an `Observation` for the oracle."""
        return self.observe_reply(message, self.send(message), pub_key)

    def observe_reply(self, message: bytes, sent_at: float, pub_key: bytes) -> Observation:
        """Like `observe`, for a request that was already passed to `send`."""
        reply, received_at = self.receive()
        return Observation("stopwatch", 1, sent_at, received_at, pub_key, message, reply, self._replica())

    def hang_up(self) -> None:
        """Close the connection to the current signer, if any."""
        if self._sock is not None:
            self._sock.close()
        self._sock = self._secret = None

    def close(self) -> None:
        """Close the connection and the listener."""
        self.hang_up()
        self._listener.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _connected_socket(self) -> socket.socket:
        if self._sock is None:
            raise SignerClosedError("no signer was accepted")
        return self._sock

    def _replica(self) -> str:
        if self._sock is not None and self._secret is None:
            return f"pid:{sockets.peer_pid(self._sock)}"
        return f"key:{(self._secret.remote_key or b'').hex()}" if self._secret else ""

    @staticmethod
    def _receive(sock: socket.socket) -> bytes:
        data = sock.recv(_RECEIVE_BYTES)
        if not data:
            raise SignerClosedError("signer closed the connection (EOF)")
        return data
