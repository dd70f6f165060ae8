"""A sans-I/O implementation of CometBFT's SecretConnection (`p2p/conn/secret_connection.go`).

The protocol is symmetric, so the same class serves both the simulated node and the fake signers in tests.
"""

import struct
from typing import Final

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from judge.errors import BadReplyError, HandshakeError
from judge.merlin import Transcript
from judge.protobuf import bytes_field, delimited, fields, length_field, read_uvarint
from judge.wire import ED25519_TAG

__all__ = ["SEALED_FRAME_BYTES", "SecretConnection"]

CHUNK_BYTES: Final = 1024
"""Maximum payload of a frame."""

FRAME_BYTES: Final = 4 + CHUNK_BYTES
SEALED_FRAME_BYTES: Final = FRAME_BYTES + 16

_HELLO_PREFIX: Final = b"\x22\x0a\x20"
"""The prefix of a delimited 32-byte `BytesValue`: total length 34, field 1, field length 32."""
_HELLO_BYTES: Final = len(_HELLO_PREFIX) + 32

_AUTH_LIMIT: Final = 1024
"""An `AuthSigMessage` is 103 bytes, so a much longer message must belong to a different protocol."""

_TRANSCRIPT_LABEL: Final = b"TENDERMINT_SECRET_CONNECTION_TRANSCRIPT_HASH"
_KEYS_LABEL: Final = b"TENDERMINT_SECRET_CONNECTION_KEY_AND_CHALLENGE_GEN"

_NONCE: Final = struct.Struct("<4xQ")
_LENGTH: Final = struct.Struct("<I")


class SecretConnection:
    """One end of an encrypted connection.

    Send `hello()` first, then pass all received bytes to `feed()` and send whatever it returns. Once `established` is
    True, consume incoming data from the `plaintext` buffer and encrypt outgoing data with `seal()`.
    """

    def __init__(self, identity: Ed25519PrivateKey, ephemeral: X25519PrivateKey | None = None) -> None:
        self._identity = identity
        self._ephemeral = ephemeral or X25519PrivateKey.generate()
        self._incoming = bytearray()
        self._send_key: ChaCha20Poly1305 | None = None
        self._receive_key: ChaCha20Poly1305 | None = None
        self._frames_sent = 0
        self._frames_received = 0
        self._challenge = b""
        self.plaintext = bytearray()
        self.remote_key: bytes | None = None

    @property
    def established(self) -> bool:
        """Whether the remote side has authenticated."""
        return self.remote_key is not None

    def hello(self) -> bytes:
        """Return the 35-byte cleartext greeting, which both sides send without waiting for each other."""
        return _HELLO_PREFIX + self._ephemeral.public_key().public_bytes_raw()

    def feed(self, data: bytes) -> bytes:
        """Process received bytes and return any bytes to send. The only output is our authentication message.

        Raises:
            HandshakeError: On an invalid greeting, a low-order key, a frame that fails to decrypt or failed
                authentication.
        """
        self._incoming += data
        response = b""
        if self._receive_key is None:
            if len(self._incoming) < _HELLO_BYTES:
                return b""
            response = self._exchange_keys(self._incoming.take_bytes(_HELLO_BYTES))
        self._decrypt_frames()
        if self.remote_key is None:
            try:
                self._authenticate_remote()
            except BadReplyError as error:
                raise HandshakeError(f"invalid authentication message: {error}") from error
        return response

    def seal(self, data: bytes) -> bytes:
        """Encrypt `data` into frames with up to 1,024 bytes of payload each."""
        if self._send_key is None:
            raise HandshakeError("cannot encrypt before the key exchange")
        sealed = bytearray()
        for start in range(0, len(data), CHUNK_BYTES):
            chunk = data[start : start + CHUNK_BYTES]
            frame = (_LENGTH.pack(len(chunk)) + chunk).ljust(FRAME_BYTES, b"\0")
            sealed += self._send_key.encrypt(_NONCE.pack(self._frames_sent), frame, None)
            self._frames_sent += 1
        return bytes(sealed)

    def _exchange_keys(self, hello: bytes) -> bytes:
        """Derive the session keys from the remote greeting, and return our encrypted authentication message."""
        if not hello.startswith(_HELLO_PREFIX):
            raise HandshakeError(f"invalid greeting: {hello[:3].hex()}, expected {_HELLO_PREFIX.hex()}")
        remote = hello[len(_HELLO_PREFIX) :]
        local = self._ephemeral.public_key().public_bytes_raw()
        try:
            secret = self._ephemeral.exchange(X25519PublicKey.from_public_bytes(remote))
        except ValueError as error:
            raise HandshakeError("the remote ephemeral key has low order") from error
        low, high = sorted((local, remote))
        transcript = Transcript(_TRANSCRIPT_LABEL)
        transcript.append(b"EPHEMERAL_LOWER_PUBLIC_KEY", low)
        transcript.append(b"EPHEMERAL_UPPER_PUBLIC_KEY", high)
        transcript.append(b"DH_SECRET", secret)
        self._challenge = transcript.challenge(b"SECRET_CONNECTION_MAC", 32)
        keys = HKDF(algorithm=SHA256(), length=96, salt=None, info=_KEYS_LABEL).derive(secret)
        first = ChaCha20Poly1305(keys[:32])
        second = ChaCha20Poly1305(keys[32:64])
        if local == low:
            self._receive_key = first
            self._send_key = second
        else:
            self._receive_key = second
            self._send_key = first
        return self.seal(delimited(self._auth_message()))

    def _auth_message(self) -> bytes:
        """Encode `AuthSigMessage{pub_key = 1, sig = 2}` with our key and its signature of the challenge."""
        public_key = bytes_field(ED25519_TAG, self._identity.public_key().public_bytes_raw())
        return length_field(1, public_key) + bytes_field(2, self._identity.sign(self._challenge))

    def _decrypt_frames(self) -> None:
        if self._receive_key is None:
            return
        while len(self._incoming) >= SEALED_FRAME_BYTES:
            sealed = bytes(self._incoming[:SEALED_FRAME_BYTES])
            del self._incoming[:SEALED_FRAME_BYTES]
            try:
                frame = self._receive_key.decrypt(_NONCE.pack(self._frames_received), sealed, None)
            except InvalidTag as error:
                raise HandshakeError(f"frame {self._frames_received} failed to decrypt") from error
            self._frames_received += 1
            (length,) = _LENGTH.unpack_from(frame)
            if length > CHUNK_BYTES:
                raise HandshakeError(f"frame payload is too long ({length} > {CHUNK_BYTES} bytes)")
            self.plaintext += frame[4 : 4 + length]

    def _authenticate_remote(self) -> None:
        """Verify the remote authentication message and set `remote_key`, unless the message is still incomplete."""
        prefix = read_uvarint(self.plaintext)
        if prefix is None:
            return
        length, start = prefix
        if length > _AUTH_LIMIT:
            raise HandshakeError(f"authentication message is too long ({length} > {_AUTH_LIMIT} bytes)")
        if len(self.plaintext) < start + length:
            return
        message = bytes(self.plaintext[start : start + length])
        parts = {field.number: field.raw() for field in fields(message)}
        keys = {field.number: field.raw() for field in fields(parts.get(1, b""))}
        signature = parts.get(2, b"")
        if list(keys) != [ED25519_TAG]:
            raise HandshakeError("the remote identity key is not an Ed25519 key")
        try:
            Ed25519PublicKey.from_public_bytes(keys[ED25519_TAG]).verify(signature, self._challenge)
        except (InvalidSignature, ValueError) as error:
            raise HandshakeError("the remote signature of the challenge is invalid") from error
        del self.plaintext[: start + length]
        self.remote_key = keys[ED25519_TAG]
