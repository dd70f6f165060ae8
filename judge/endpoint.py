"""A node's privval listener: accepts signers, performs the handshake, sends requests and pings.

This reimplements `privval/signer_listener_endpoint.go` and `privval/signer_endpoint.go` from CometBFT v0.38.25,
including their timers and blind spots. It must not be more lenient than a real node.
"""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from judge import sockets
from judge.errors import (
    AcceptTimeoutError,
    BadReplyError,
    ConnectionLostError,
    HandshakeError,
    NodeSideError,
    ReplyTimeoutError,
    SignerClosedError,
)
from judge.protobuf import MAX_VARINT_BYTES, delimited, read_delimited, read_uvarint
from judge.secret_connection import SecretConnection
from judge.wire import PingRequest, encode_request

__all__ = ["REPLY_LIMIT_BYTES", "Attempt", "Exchange", "NodeTimings", "Observer", "SignerEndpoint"]

REPLY_LIMIT_BYTES: Final = 10 * 1024
"""Maximum reply size up to CometBFT v0.39 (`signer_endpoint.go`). From v0.40, the limit is at least 1 MiB."""


@dataclass(frozen=True, slots=True)
class NodeTimings:
    """A node's timeouts and retry settings, in seconds. The defaults are the values hard-coded in CometBFT."""

    accept: float = 3.0
    read_write: float = 5.0
    ping: float = 10 / 3
    retries: int = 50
    retry_pause: float = 0.1


@dataclass(frozen=True, slots=True)
class Exchange:
    """A completed request: the reply without its length prefix, `CLOCK_MONOTONIC` times and the connection number."""

    reply: bytes
    asked_at: float
    answered_at: float
    connection: int


@dataclass(frozen=True, slots=True)
class Attempt:
    """A request that was sent, as reported to an observer whatever its outcome.

    `reply` is None if nothing arrived before `ended_at`, and empty if the reply was not a readable message. A reply
    that arrived too late for the node to use is still included. See `Observation` for `replica`.
    """

    reply: bytes | None
    asked_at: float
    ended_at: float
    connection: int
    replica: str


Observer = Callable[[Attempt], object]


class _Connection:
    """A connection from one signer, with message framing over a plaintext or encrypted stream."""

    def __init__(self, sock: socket.socket, secret: SecretConnection | None, number: int, timeout: float) -> None:
        self._sock = sock
        self._secret = secret
        self._buffer = secret.plaintext if secret else bytearray()
        self._timeout = timeout
        self.number = number
        self._pid = 0 if secret else sockets.peer_pid(sock)

    @property
    def remote_key(self) -> bytes:
        if self._secret is None:
            return b""
        return self._secret.remote_key or b""

    @property
    def replica(self) -> str:
        return f"key:{self.remote_key.hex()}" if self._secret else f"pid:{self._pid}"

    async def handshake(self) -> None:
        if self._secret is None:
            return
        await self._send(self._secret.hello())
        while not self._secret.established:
            response = self._secret.feed(await self._receive())
            await self._send(response)

    async def write(self, data: bytes) -> None:
        await self._send(self._secret.seal(data) if self._secret else data)

    async def read_message(self) -> bytes:
        """Read the next length-prefixed message.

        The body of a rejected message stays in the buffer and is parsed as the next message.
        """
        buffer = self._buffer
        while True:
            try:
                prefix = read_uvarint(buffer)
            except BadReplyError:
                del buffer[:MAX_VARINT_BYTES]
                raise
            if prefix is not None:
                break
            self._feed(await self._receive())
        length, start = prefix
        del buffer[:start]
        if length > REPLY_LIMIT_BYTES:
            raise BadReplyError(f"reply exceeds max size ({length} > {REPLY_LIMIT_BYTES} bytes)")
        while len(buffer) < length:
            self._feed(await self._receive())
        return buffer.take_bytes(length)

    def late_message(self) -> bytes | None:
        """Return a complete message that arrived after the node stopped waiting, if any. Call just before `close`."""
        with contextlib.suppress(NodeSideError):
            self._feed(sockets.drain(self._sock))
            if complete := read_delimited(self._buffer):
                message, _ = complete
                return message
        return None

    def close(self) -> None:
        self._sock.close()

    def _feed(self, data: bytes) -> None:
        if self._secret:
            self._secret.feed(data)
        else:
            self._buffer += data

    async def _receive(self) -> bytes:
        try:
            data = await sockets.receive(self._sock, self._timeout)
        except TimeoutError as error:
            raise ReplyTimeoutError(f"no data from the signer for {self._timeout:g} s") from error
        except OSError as error:
            raise ConnectionLostError(f"reading from the signer: {error}") from error
        if not data:
            raise SignerClosedError("signer closed the connection (EOF)")
        return data

    async def _send(self, data: bytes) -> None:
        try:
            await sockets.send_all(self._sock, data, self._timeout)
        except TimeoutError as error:
            raise ReplyTimeoutError(f"the signer accepted no data for {self._timeout:g} s") from error
        except OSError as error:
            raise ConnectionLostError(f"writing to the signer: {error}") from error


class SignerEndpoint:
    """A listener that serves one signer and leaves any others waiting in the kernel's accept backlog.

    `accepted`, `refused_handshakes`, `pings` and `failed_pings` count events over the lifetime of the object.
    """

    def __init__(self, address: str, timings: NodeTimings | None = None) -> None:
        self._address = sockets.ListenAddress.parse(address)
        self._timings = timings or NodeTimings()
        self._identity = Ed25519PrivateKey.generate()
        self._listener: socket.socket | None = None
        self._serving: _Connection | None = None
        self._parked: _Connection | None = None
        self._connect_wanted = asyncio.Event()
        self._parked_ready = asyncio.Event()
        self._parked_taken = asyncio.Event()
        self._mutex = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []
        self._ping_due = 0.0
        self.accepted = 0
        self.refused_handshakes = 0
        self.pings = 0
        self.failed_pings = 0

    @property
    def address(self) -> str:
        """The listen address, with the port that the kernel assigned if port 0 was requested."""
        return str(self._address)

    @property
    def connected(self) -> bool:
        """Whether a signer is connected, as far as the node can tell."""
        return self._serving is not None

    async def start(self) -> None:
        """Start listening, accepting and pinging. Like a real node, use a new connection key on every start."""
        self._identity = Ed25519PrivateKey.generate()
        self._listener = sockets.listen(self._address)
        self._address = self._address.resolved(self._listener)
        self._connect_wanted.set()
        self._ping_due = time.monotonic() + self._timings.ping
        self._tasks = [asyncio.create_task(self._serve()), asyncio.create_task(self._ping())]

    async def stop(self) -> None:
        """Stop as a killed node would: close the sockets, but leave a Unix socket's file behind."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks = []
        self.drop()
        if self._parked is not None:
            self._parked.close()
            self._parked = None
        self._parked_ready.clear()
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def drop(self) -> None:
        """Close the current connection, if any. The next request accepts a new connection from the backlog."""
        if self._serving is not None:
            self._serving.close()
            self._serving = None

    async def hang_up(self) -> None:
        """Wait for any request in flight to complete, then `drop` the connection."""
        async with self._mutex:
            self.drop()

    async def exchange(self, message: bytes, observer: Observer | None = None) -> Exchange:
        """Frame and send one message, and read one reply without decoding it.

        If there was a connection to send on, `observer` is called whatever the outcome.

        Raises:
            NodeSideError: See its subclasses. Only timeouts and resets drop the connection.
        """
        return await self.exchange_bytes(delimited(message), observer)

    async def exchange_bytes(self, data: bytes, observer: Observer | None = None) -> Exchange:
        """Like `exchange`, but send `data` verbatim, without adding a length prefix."""
        async with self._mutex:
            connection = await self._ensure_connection(self._timings.accept)
            observed: bytes | None = None
            asked_at = time.monotonic()
            try:
                await connection.write(data)
                reply = await connection.read_message()
                observed = reply
            except ReplyTimeoutError, ConnectionLostError, asyncio.CancelledError:
                observed = connection.late_message() if observer else None
                self.drop()
                raise
            except BadReplyError:
                observed = b""
                raise
            finally:
                ended_at = time.monotonic()
                if observer:
                    observer(Attempt(observed, asked_at, ended_at, connection.number, connection.replica))
            self._ping_due = ended_at + self._timings.ping
            return Exchange(reply, asked_at, ended_at, connection.number)

    async def wait_served(self, seconds: float) -> None:
        """Wait until a signer is connected, or raise `AcceptTimeoutError` after `seconds`."""
        async with self._mutex:
            await self._ensure_connection(seconds)

    async def _ensure_connection(self, seconds: float) -> _Connection:
        if self._serving is None and self._parked is None:
            self._connect_wanted.set()
            try:
                async with asyncio.timeout(seconds):
                    await self._parked_ready.wait()
            except TimeoutError as error:
                message = f"no signer connected to {self.address} within {seconds:g} s"
                raise AcceptTimeoutError(message) from error
        if self._serving is None:
            self._serving = self._parked
            self._parked = None
            self._parked_ready.clear()
            self._parked_taken.set()
        if self._serving is None:
            raise AcceptTimeoutError(f"no signer connected to {self.address}")
        return self._serving

    async def _serve(self) -> None:
        """Run the service loop: accept a connection on demand and park it until a request takes it."""
        while True:
            await self._connect_wanted.wait()
            self._connect_wanted.clear()
            if self._serving is not None:
                continue
            try:
                self._parked = await self._accept()
            except NodeSideError, OSError:
                self._connect_wanted.set()
                continue
            self._parked_taken.clear()
            self._parked_ready.set()
            await self._parked_taken.wait()

    async def _accept(self) -> _Connection:
        if self._listener is None:
            raise ConnectionLostError("the endpoint is closed")
        sock = await sockets.accept(self._listener, self._timings.accept)
        self.accepted += 1
        secret = None if self._address.path else SecretConnection(self._identity)
        connection = _Connection(sock, secret, self.accepted, self._timings.read_write)
        try:
            await connection.handshake()
        except BaseException as error:
            if isinstance(error, HandshakeError | SignerClosedError):
                self.refused_handshakes += 1
            connection.close()
            raise
        return connection

    async def _ping(self) -> None:
        message = encode_request(PingRequest())
        while True:
            await asyncio.sleep(max(0.0, self._ping_due - time.monotonic()))
            if time.monotonic() < self._ping_due:  # A request has postponed the ping.
                continue
            self._ping_due = time.monotonic() + self._timings.ping
            try:
                await self.exchange(message)
                self.pings += 1
            except NodeSideError:
                self.failed_pings += 1
                async with self._mutex:
                    self.drop()
                    self._connect_wanted.set()
