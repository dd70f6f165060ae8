"""A recording proxy between a real node and its signers.

Signers connect to the proxy, which connects to the node and forwards every byte unchanged. It never replies on its own.
Because it terminates the SecretConnection on both sides and sees the plaintext, use it only for tests and never with a
real validator.
"""

import argparse
import asyncio
import contextlib
import signal
import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from judge import sockets
from judge.errors import BadReplyError, NodeSideError, SignerClosedError
from judge.node import Witness
from judge.observation import Observation
from judge.protobuf import read_delimited, read_uvarint
from judge.recorder import Recorder
from judge.secret_connection import SecretConnection
from judge.wire import PubKeyReply, SignProposalRequest, SignVoteRequest, decode_reply, decode_request

__all__ = ["Wiretap", "main"]

_IDLE_SECONDS: Final = 86_400.0
"""Idle timeout in seconds. It is long because a signer may wait in a node's backlog indefinitely."""

_LATE_REPLY_SECONDS: Final = 1.0
"""How long to keep reading from a signer after the node disconnects, so that late replies are recorded."""

_REDIAL_SECONDS: Final = 0.05
"""Retry interval for connecting to a node that is starting or restarting."""

_MESSAGE_LIMIT: Final = 1 << 20
"""A larger length prefix cannot be a privval message, and means that framing has been lost."""

_LINGER_RESET: Final = struct.pack("ii", 1, 0)
"""`SO_LINGER` with a zero timeout, which makes `close` send an RST, as if the process had died."""


class Wiretap:
    """Accepts signers on `listen` and opens one connection to `node` for each.

    `pub_key` is the validator's known public key, and defaults to the first key that a signer reports. As with a
    simulated node, `witness` is called with every sign request and its outcome.
    """

    def __init__(
        self, listen: str, node: str, witness: Witness, *, name: str = "wiretap", pub_key: bytes = b""
    ) -> None:
        self._address = sockets.ListenAddress.parse(listen)
        self._node = sockets.ListenAddress.parse(node)
        self._witness = witness
        self._listener: socket.socket | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._witness_error: Exception | None = None
        self.name = name
        self.pub_key = pub_key
        self.connections = 0

    @property
    def address(self) -> str:
        """The address that signers must dial, including the assigned port."""
        return str(self._address)

    async def start(self) -> None:
        """Start listening."""
        self._listener = sockets.listen(self._address)
        self._address = self._address.resolved(self._listener)
        self._spawn(self._accept(self._listener))

    async def stop(self) -> None:
        """Close all connections. If `witness` raised an exception, re-raise it, because the recording is incomplete."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._listener is not None:
            self._listener.close()
        if self._witness_error is not None:
            raise self._witness_error

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def record(self, observation: Observation) -> None:
        """Pass an observation to `witness`, saving any exception for `stop`."""
        try:
            self._witness(observation)
        except Exception as error:  # noqa: BLE001 - a recording error must not affect the traffic
            self._witness_error = self._witness_error or error

    def _spawn(self, coroutine: Coroutine[object, object, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            sock = await sockets.accept(listener, _IDLE_SECONDS)
            self.connections += 1
            self._spawn(self._serve(sock, self.connections))

    async def _serve(self, sock: socket.socket, number: int) -> None:
        """Proxy one signer. As in a node's backlog, it receives nothing until the node accepts the connection."""
        signer = _Side(sock, encrypted=not self._address.path)
        pid = sockets.peer_pid(sock) if self._address.path else 0
        with (
            contextlib.closing(signer),
            contextlib.closing(_Side(await self._dial(), encrypted=not self._node.path)) as node,
            contextlib.suppress(OSError, NodeSideError),
        ):
            await node.handshake()
            await signer.handshake()
            conversation = _Conversation(self, number, signer.replica or f"pid:{pid}")
            await conversation.forward(node, signer)

    async def _dial(self) -> socket.socket:
        loop = asyncio.get_running_loop()
        while True:
            sock = socket.socket(self._node.family)
            sock.setblocking(False)  # noqa: FBT003 - the method name explains the flag
            try:
                await loop.sock_connect(sock, self._node.path or (self._node.host, self._node.port))
            except OSError:
                sock.close()
                await asyncio.sleep(_REDIAL_SECONDS)
            else:
                if not self._node.path:
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return sock


class _Side:
    """One side of a proxied connection, read and written as plaintext."""

    def __init__(self, sock: socket.socket, *, encrypted: bool) -> None:
        self._sock = sock
        self._secret = SecretConnection(Ed25519PrivateKey.generate()) if encrypted else None

    @property
    def replica(self) -> str:
        if self._secret is None:
            return ""
        return f"key:{(self._secret.remote_key or b'').hex()}"

    async def handshake(self) -> None:
        if self._secret is None:
            return
        await sockets.send_all(self._sock, self._secret.hello(), _IDLE_SECONDS)
        while not self._secret.established:
            data = await sockets.receive(self._sock, _IDLE_SECONDS)
            if not data:
                raise SignerClosedError("closed during the handshake")
            await sockets.send_all(self._sock, self._secret.feed(data), _IDLE_SECONDS)

    async def read(self) -> bytes:
        """Return the next plaintext, or empty bytes at EOF."""
        while not (plaintext := self._take_plaintext()):
            data = await sockets.receive(self._sock, _IDLE_SECONDS)
            if not data or self._secret is None:
                return data
            self._secret.feed(data)
        return plaintext

    def drain(self) -> bytes:
        """Return any unread plaintext without waiting."""
        data = sockets.drain(self._sock)
        if self._secret is None:
            return data
        with contextlib.suppress(NodeSideError):
            self._secret.feed(data)
        return self._take_plaintext()

    async def write(self, plaintext: bytes) -> None:
        await sockets.send_all(self._sock, self._secret.seal(plaintext) if self._secret else plaintext, _IDLE_SECONDS)

    def send_eof(self) -> None:
        """Shut down the sending side of the socket."""
        with contextlib.suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close with an RST. In a clean shutdown, `send_eof` has already sent a FIN."""
        with contextlib.suppress(OSError):
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
        self._sock.close()

    def _take_plaintext(self) -> bytes:
        if self._secret is None or not self._secret.established:
            return b""
        plaintext = bytes(self._secret.plaintext)
        self._secret.plaintext.clear()
        return plaintext


class _Closure(Enum):
    """How one direction of a connection was closed."""

    CLEAN = "clean"
    BROKEN = "broken"


@dataclass(frozen=True, slots=True)
class _Request:
    """A request that was forwarded to the signer."""

    message: bytes
    asked_at: float
    is_sign_request: bool


class _Conversation:
    """Pairs the node's requests with one signer's replies, in order.

    An unsolicited reply is recorded as an additional reply to the previous request.
    """

    def __init__(self, wiretap: Wiretap, connection: int, replica: str) -> None:
        self._wiretap = wiretap
        self._connection = connection
        self._replica = replica
        self._request_buffer = bytearray()
        self._reply_buffer = bytearray()
        self._unanswered: deque[_Request] = deque()
        self._last_answered: _Request | None = None

    async def forward(self, node: _Side, signer: _Side) -> None:
        """Forward traffic until one side closes, then record any late replies from the signer."""
        from_node = asyncio.create_task(_pump(node, signer, self._on_node_data))
        from_signer = asyncio.create_task(_pump(signer, node, self._on_signer_data))
        try:
            await asyncio.wait({from_node, from_signer}, return_when=asyncio.FIRST_COMPLETED)
            if from_node.done():
                signer.send_eof()
                await asyncio.wait({from_signer}, timeout=_LATE_REPLY_SECONDS)
            elif from_signer.result() is _Closure.CLEAN:
                await from_node  # The node notices the EOF only when it next reads.
        finally:
            from_node.cancel()
            from_signer.cancel()
            await asyncio.gather(from_node, from_signer, return_exceptions=True)
            self._on_signer_data(signer.drain())
            while self._unanswered:
                self._complete(self._unanswered.popleft(), None)

    def _on_node_data(self, plaintext: bytes) -> None:
        self._request_buffer += plaintext
        now = time.monotonic()
        for message in _pop_messages(self._request_buffer):
            self._unanswered.append(_Request(message, now, _is_sign_request(message)))

    def _on_signer_data(self, plaintext: bytes) -> None:
        self._reply_buffer += plaintext
        for message in _pop_messages(self._reply_buffer):
            request = self._unanswered.popleft() if self._unanswered else self._last_answered
            if request is not None:
                self._last_answered = request
                self._complete(request, message)

    def _complete(self, request: _Request, reply: bytes | None) -> None:
        if not request.is_sign_request:
            self._learn_key(reply)
            return
        self._wiretap.record(
            Observation(
                node=self._wiretap.name,
                connection=self._connection,
                asked_at=request.asked_at,
                answered_at=time.monotonic(),
                pub_key=self._wiretap.pub_key,
                request=request.message,
                reply=reply,
                replica=self._replica,
            )
        )

    def _learn_key(self, reply: bytes | None) -> None:
        if reply is None or self._wiretap.pub_key:
            return
        with contextlib.suppress(BadReplyError):
            decoded = decode_reply(reply)
            if isinstance(decoded, PubKeyReply):
                self._wiretap.pub_key = decoded.pub_key


async def _pump(source: _Side, target: _Side, on_data: Callable[[bytes], None]) -> _Closure:
    """Record and forward data, and finally forward a clean EOF."""
    try:
        while plaintext := await source.read():
            on_data(plaintext)
            await target.write(plaintext)
    except OSError, NodeSideError:
        return _Closure.BROKEN
    target.send_eof()
    return _Closure.CLEAN


def _pop_messages(buffer: bytearray) -> list[bytes]:
    """Pop all complete messages from `buffer`. After an invalid length prefix, the rest counts as one message."""
    messages: list[bytes] = []
    while buffer:
        if _has_invalid_prefix(buffer):
            messages.append(buffer.take_bytes())
        elif complete := read_delimited(buffer):
            message, end = complete
            messages.append(message)
            del buffer[:end]
        else:
            break
    return messages


def _has_invalid_prefix(buffer: bytearray) -> bool:
    try:
        prefix = read_uvarint(buffer)
    except BadReplyError:
        return True
    if prefix is None:
        return False
    length, _ = prefix
    return length > _MESSAGE_LIMIT


def _is_sign_request(message: bytes) -> bool:
    try:
        return isinstance(decode_request(message), SignVoteRequest | SignProposalRequest)
    except BadReplyError:
        return False


def main(arguments: Sequence[str] | None = None) -> int:
    """Record until SIGINT or SIGTERM."""
    parser = argparse.ArgumentParser(prog="python -m judge.wiretap", description=__doc__)
    parser.add_argument("listen", help="address to listen on for signers: tcp://host:port or unix:///path")
    parser.add_argument("node", help="the node's signer address (its priv_validator_laddr)")
    parser.add_argument("recording", type=Path, help="file to append the recording to")
    parser.add_argument("--pub-key", type=bytes.fromhex, default=b"", metavar="HEX", help="the validator's public key")
    asyncio.run(_run_until_signal(parser.parse_args(arguments)))
    return 0


async def _run_until_signal(options: argparse.Namespace) -> None:
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopping.set)
    with Recorder(options.recording) as recorder:
        async with Wiretap(options.listen, options.node, recorder, pub_key=options.pub_key) as wiretap:
            sys.stdout.write(f"signers dial {wiretap.address}\n")
            sys.stdout.flush()
            await stopping.wait()


if __name__ == "__main__":
    sys.exit(main())
