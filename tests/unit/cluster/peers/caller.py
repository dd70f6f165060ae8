"""A scripted client for the peer protocol, and TLS contexts with missing or forged certificates."""

import asyncio
import ssl
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cmkms.cluster.peers.frames import FrameReader, with_length
from cmkms.cluster.peers.messages import MAX_FRAME_BYTES, Hello, decode, encode
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.keys.certificate import make_leaf
from tests.support.peer_replica import PATIENCE


class ConnectionClosedError(Exception):
    """The other side has closed the connection."""


class Caller:
    """A connection to a replica's peer port."""

    def __init__(self, reader, writer):
        self._reader = reader
        self._writer = writer
        self._frames = FrameReader(MAX_FRAME_BYTES)

    @classmethod
    async def connect(cls, replica, context=None):
        """Connect with the given TLS context, or in plaintext if there is none."""
        tls = {} if context is None else {"ssl": context, "server_hostname": ""}
        return cls(*await asyncio.open_connection(replica.address.host, replica.address.port, **tls))

    @classmethod
    async def with_identity(cls, identity, replica):
        """Connect over mTLS with `identity`, as a replica would."""
        return await cls.connect(replica, TlsCredentials(identity).dialing(replica.identity.public_key))

    @classmethod
    async def greeted(cls, other, replica):
        """Connect as the stopped replica `other` and exchange hellos."""
        caller = await cls.with_identity(other.identity, replica)
        await caller.send_message(other.hello())
        assert isinstance(await caller.next_message(), Hello)
        return caller

    async def send_message(self, message):
        await self.send(with_length(encode(message)))

    async def send(self, data):
        """Send raw bytes, or raise `ConnectionClosedError` if the connection is closed."""
        try:
            self._writer.write(data)
            await self._writer.drain()
        except OSError as error:
            raise ConnectionClosedError from error

    async def next_message(self):
        """Return the next message, or raise `ConnectionClosedError` if the connection is closed."""
        while (frame := self._frames.next_frame()) is None:
            self._frames.feed(await self.receive())
        return decode(frame)

    async def receive(self):
        """Return the next bytes, or raise `ConnectionClosedError` if the connection is closed."""
        try:
            async with asyncio.timeout(PATIENCE):
                data = await self._reader.read(1 << 16)
        except (ConnectionError, ssl.SSLError) as error:
            raise ConnectionClosedError from error
        if not data:
            raise ConnectionClosedError
        return data

    async def wait_closed(self):
        """Wait until the other side has closed the connection."""
        with suppress(ConnectionClosedError):
            while True:
                await self.receive()
        self.close()

    def close(self):
        self._writer.transport.abort()


def without_certificate():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def issued_by_a_leaf(identity, folder):
    """Return a client context whose certificate was issued by a member's per-process leaf key."""
    leaf = make_leaf(identity).pem
    key = serialization.load_pem_private_key(leaf, None)
    certificate = x509.load_pem_x509_certificate(leaf)
    assert isinstance(key, Ed25519PrivateKey)
    own = Ed25519PrivateKey.generate()
    forged = (
        x509.CertificateBuilder()
        .issuer_name(certificate.subject)
        .subject_name(x509.Name([]))
        .public_key(own.public_key())
        .serial_number(1)
        .not_valid_before(certificate.not_valid_before_utc)
        .not_valid_after(certificate.not_valid_after_utc)
        .sign(key, None)
    )
    pem = serialization.Encoding.PEM
    private = serialization.PrivateFormat.PKCS8
    path = folder / "chain.pem"
    path.write_bytes(
        own.private_bytes(pem, private, serialization.NoEncryption())
        + forged.public_bytes(pem)
        + certificate.public_bytes(pem)
    )
    context = without_certificate()
    context.load_cert_chain(path)
    return context
