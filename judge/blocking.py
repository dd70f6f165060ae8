"""A minimal node for latency benchmarks, built on blocking sockets.

It listens, accepts one signer and sends requests. Its overhead is as low as Python allows and is the same for every
signer. Unlike a real node, it never retries.
"""

import socket
import time
from types import TracebackType
from typing import Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from judge import sockets
from judge.errors import AcceptTimeoutError, SignerClosedError
from judge.observation import Observation
from judge.protobuf import delimited, read_delimited
from judge.secret_connection import SecretConnection

__all__ = ["BlockingNode"]

_RECEIVE_BYTES: Final = 65536
_REPLY_SECONDS: Final = 5.0
"""CometBFT's read timeout."""


class BlockingNode:
    """A node that serves one signer at a time, listening from construction until `close()`."""

    def __init__(self, address: str) -> None:
        listen_address = sockets.ListenAddress.parse(address)
        self._listener = sockets.listen(listen_address)
        self.address = str(listen_address.resolved(self._listener))
        self._encrypted = not listen_address.path
        self._sock: socket.socket | None = None
        self._secret: SecretConnection | None = None
        self._plaintext = bytearray()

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
        self._plaintext = bytearray()
        if self._encrypted:
            self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._secret = SecretConnection(Ed25519PrivateKey.generate())
            self._sock.sendall(self._secret.hello())
            while not self._secret.established:
                data = _receive_data(self._sock)
                self._sock.sendall(self._secret.feed(data))
            self._plaintext = self._secret.plaintext

    def request(self, message: bytes) -> tuple[bytes, float, float]:
        """Send a message and return the reply with the start and end times, in `CLOCK_MONOTONIC` seconds.

        Neither message nor reply has a length prefix. The interval includes encrypting the request and decrypting the
        reply. `OSError` and `NodeSideError` propagate to the caller.
        """
        sent_at = self.send(message)
        reply, received_at = self.receive()
        return reply, sent_at, received_at

    def send(self, message: bytes) -> float:
        """Send a message without waiting for the reply, and return the start time."""
        sock = self._connected_socket()
        framed = delimited(message)
        sent_at = time.monotonic()
        sock.sendall(self._secret.seal(framed) if self._secret else framed)
        return sent_at

    def receive(self) -> tuple[bytes, float]:
        """Wait for the next reply, and return it with the end time."""
        sock = self._connected_socket()
        while True:
            data = _receive_data(sock)
            if self._secret:
                self._secret.feed(data)
            else:
                self._plaintext += data
            if complete := read_delimited(self._plaintext):
                break
        received_at = time.monotonic()
        reply, end = complete
        del self._plaintext[:end]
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
            raise SignerClosedError("no signer is connected")
        return self._sock

    def _replica(self) -> str:
        if self._secret:
            return f"key:{(self._secret.remote_key or b'').hex()}"
        return f"pid:{sockets.peer_pid(self._connected_socket())}"


def _receive_data(sock: socket.socket) -> bytes:
    data = sock.recv(_RECEIVE_BYTES)
    if not data:
        raise SignerClosedError("signer closed the connection (EOF)")
    return data
