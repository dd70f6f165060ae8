"""A scriptable node end of a privval connection, which can stay silent, send arbitrary bytes, close or reset."""

import socket

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cmkms.config.model import Scheme, ValidatorAddress
from judge import sockets
from judge.protobuf import delimited, read_uvarint
from judge.secret_connection import SecretConnection
from judge.wire import decode_reply, encode_request
from tests.support.tcp_reset import reset_on_close
from tests.support.timeouts import within

PATIENCE = within(5.0)
"""A generous timeout for expected events, in seconds."""


class PeerGoneError(Exception):
    """The signer closed the connection. `reset` is True for an RST."""

    def __init__(self, *, reset):
        super().__init__("reset" if reset else "closed in order")
        self.reset = reset


class Peer:
    """An accepted connection from a signer."""

    def __init__(self, sock, *, plain):
        self.sock = sock
        self._secret = None if plain else SecretConnection(Ed25519PrivateKey.generate())
        self._plain = bytearray()

    def identify(self, identity):
        """Use `identity` as the node's key in the next handshake."""
        self._secret = SecretConnection(identity)

    @property
    def remote_key(self):
        """The signer's authenticated key."""
        return None if self._secret is None else self._secret.remote_key

    async def handshake_and_ask(self, *requests):
        """Send the authentication message and the requests in a single write, which a real node never does."""
        await self.send(self._secret.hello())
        proof = b""
        while not proof:
            proof = self._secret.feed(await self.receive())
        message = b"".join(delimited(encode_request(request)) for request in requests)
        await self.send(proof + self._secret.seal(message))

    async def handshake(self):
        if self._secret is not None:
            await self.send(self._secret.hello())
            while not self._secret.established:
                await self.send(self._secret.feed(await self.receive()))
        return self

    async def send(self, data):
        """Send raw bytes, raising `PeerGoneError` if the connection is closed."""
        try:
            await sockets.send_all(self.sock, data, PATIENCE)
        except OSError as error:
            raise PeerGoneError(reset=True) from error

    async def receive(self):
        """Receive raw bytes, raising `PeerGoneError` if the connection is closed."""
        try:
            data = await sockets.receive(self.sock, PATIENCE)
        except ConnectionResetError as error:
            raise PeerGoneError(reset=True) from error
        if not data:
            raise PeerGoneError(reset=False)
        return data

    async def write(self, data):
        """Send bytes, encrypting them if the connection is encrypted."""
        await self.send(data if self._secret is None else self._secret.seal(data))

    async def ask(self, *requests):
        """Send requests in a single write, without waiting for responses."""
        await self.write(b"".join(delimited(encode_request(request)) for request in requests))

    async def answer(self):
        return decode_reply(await self.answer_bytes())

    async def answer_bytes(self):
        buffer = self._plain if self._secret is None else self._secret.plaintext
        while True:
            head = read_uvarint(buffer)
            if head is not None and len(buffer) >= head[0] + head[1]:
                length, start = head
                message = bytes(buffer[start : start + length])
                del buffer[: start + length]
                return message
            data = await self.receive()
            if self._secret is None:
                buffer += data
            else:
                self._secret.feed(data)

    async def has_answer(self, seconds):
        """Return True if any data arrives within `seconds`, and discard it. Raises `PeerGoneError` on a reset."""
        try:
            return bool(await sockets.receive(self.sock, seconds))
        except TimeoutError:
            return False
        except ConnectionResetError as error:
            raise PeerGoneError(reset=True) from error

    async def gone(self):
        """Wait for the signer to close the connection, and return True if it sent a reset."""
        while True:
            try:
                await self.receive()
            except PeerGoneError as gone:
                return gone.reset

    def close(self):
        self.sock.close()

    def reset(self):
        reset_on_close(self.sock)
        self.sock.close()


class Listener:
    """A listening socket for a signer to dial, which accepts connections only when asked to."""

    def __init__(self, where=None):
        self.where = where or sockets.ListenAddress("127.0.0.1", 0)
        self._listener = sockets.listen(self.where)
        self._peers = []
        if not self.where.path:
            self.where = sockets.ListenAddress(self.where.host, self._listener.getsockname()[1])

    @classmethod
    def unix(cls, path):
        return cls(sockets.ListenAddress(path=str(path)))

    @property
    def address(self):
        return address_of(str(self.where))

    def take_little(self):
        """Minimize the kernel receive buffer of subsequent connections."""
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)

    async def accept(self, seconds=PATIENCE):
        peer = Peer(await sockets.accept(self._listener, seconds), plain=bool(self.where.path))
        self._peers.append(peer)
        return peer

    async def meet(self):
        """Accept a connection and complete the handshake."""
        return await (await self.accept()).handshake()

    def close(self):
        """Close all sockets immediately, as a killed node would."""
        self._listener.close()
        for peer in self._peers:
            peer.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def address_of(text):
    """Convert the address of a simulated node or listener to a `ValidatorAddress`."""
    where = sockets.ListenAddress.parse(text)
    if where.path:
        return ValidatorAddress(Scheme.UNIX, path=where.path)
    return ValidatorAddress(Scheme.TCP, where.host, where.port)
