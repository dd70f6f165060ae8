"""SecretConnection, which encrypts `tcp://` connections between a node and its signer. Performs no I/O.

It authenticates each side's static key. The caller decides whether that key is the expected one, because a node
generates a new key at every start. Keys never appear in a `repr` or an error.

The handshake is symmetric:

1. Each side sends its ephemeral X25519 key without waiting for the other.
2. Both derive one key per direction from the shared secret, and a challenge from a transcript of the exchange.
3. Each side sends, encrypted, its static Ed25519 key and that key's signature over the challenge.

This follows CometBFT's `p2p/conn/secret_connection.go`; the protocol is the same in every version.
"""

import struct
from hashlib import sha256

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from google.protobuf.message import DecodeError
from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.privval.errors import CipherError, HandshakeError
from cmkms.privval.merlin import Transcript
from cmkms.privval.message_reader import MessageReader, delimit
from cmkms.privval.pb import conn_pb2, types_pb2

DATA_BYTES = 1024
"""The maximum payload of a frame (`dataMaxSize` in Go)."""

_LENGTH = struct.Struct("<I")
_NONCE = struct.Struct("<4xQ")
"""Four zero bytes, and then the frame's number."""
_FRAME_BYTES = _LENGTH.size + DATA_BYTES
_TAG_BYTES = 16

SEALED_FRAME_BYTES = _FRAME_BYTES + _TAG_BYTES
"""The fixed size of an encrypted frame."""

MAX_FRAMES = (1 << 64) - 1
"""Maximum number of frames per direction, so that the 64-bit nonce never repeats (`incrNonce` in Go)."""

MAX_AUTH_BYTES = 1024 * 1024
"""Go's size limit for the message in step 3, which is actually 103 bytes."""

_KEY_BYTES = 32
_NODE_ID_BYTES = 20
_ALL_ZERO = bytes(_KEY_BYTES)
EPHEMERAL_PREFIX = bytes([2 + _KEY_BYTES, 0x0A, _KEY_BYTES])
"""The first bytes that each side sends: the header of a length-delimited, 32-byte `google.protobuf.BytesValue`."""

_EPHEMERAL_MESSAGE_BYTES = len(EPHEMERAL_PREFIX) + _KEY_BYTES
_KEY_DERIVATION_INFO = b"TENDERMINT_SECRET_CONNECTION_KEY_AND_CHALLENGE_GEN"
_TRANSCRIPT_LABEL = b"TENDERMINT_SECRET_CONNECTION_TRANSCRIPT_HASH"


def derive_session_keys(shared_secret: bytes, *, local_is_least: bool) -> tuple[bytes, bytes]:
    """Return the receive and send keys, as `deriveSecrets` does. Set `local_is_least` if our ephemeral key is lower."""
    # Derive 96 bytes as Go does, although the last 32 are unused.
    derived = HKDF(SHA256(), length=3 * _KEY_BYTES, salt=None, info=_KEY_DERIVATION_INFO).derive(shared_secret)
    first = derived[:_KEY_BYTES]
    second = derived[_KEY_BYTES : 2 * _KEY_BYTES]
    return (first, second) if local_is_least else (second, first)


def x25519_key(seed: bytes | None) -> X25519PrivateKey:
    return X25519PrivateKey.generate() if seed is None else X25519PrivateKey.from_private_bytes(seed)


class SessionKeys(Struct, frozen=True):
    """What another process needs to continue an encrypted connection: each direction's key and frame count."""

    remote_public_key: bytes
    sending: tuple[bytes, int]
    receiving: tuple[bytes, int]

    def __repr__(self) -> str:
        return "SessionKeys(...)"


class CountingCipher:
    """ChaCha20-Poly1305 for one direction, using the frame counter as the nonce."""

    __slots__ = ("_cipher", "_frames", "_key")

    def __init__(self, key: bytes, frames_so_far: int = 0) -> None:
        self._key = key
        self._cipher = ChaCha20Poly1305(key)
        self._frames = frames_so_far

    def export(self) -> tuple[bytes, int]:
        """Return the arguments for a cipher that continues from here. Using both would repeat a nonce."""
        return self._key, self._frames

    def encrypt(self, plaintext: bytes, associated_data: bytes | None = None) -> bytes:
        """Encrypt the next frame. Raises `CipherError` if the nonces are exhausted."""
        return self._cipher.encrypt(self._next_nonce(), plaintext, associated_data)

    def decrypt(self, frame: bytes, associated_data: bytes | None = None) -> bytes:
        """Decrypt the next frame. Raises `CipherError` on failure."""
        try:
            return self._cipher.decrypt(self._next_nonce(), frame, associated_data)
        except InvalidTag:
            raise CipherError("cannot decrypt a frame: it was modified or is out of order") from None

    def _next_nonce(self) -> bytes:
        """Count a frame and return its nonce."""
        if self._frames >= MAX_FRAMES:
            raise CipherError("this direction of the connection has exhausted its nonces")
        nonce = _NONCE.pack(self._frames)
        self._frames += 1
        return nonce


class FrameSealer(CountingCipher):
    """Encrypts outgoing frames."""

    __slots__ = ()

    def seal(self, plaintext: bytes) -> bytes:
        """Return the encrypted frames for `plaintext`. Raises `CipherError` if the nonces are exhausted."""
        if len(plaintext) <= DATA_BYTES:
            return self._seal_frame(plaintext) if plaintext else b""
        return b"".join(
            self._seal_frame(plaintext[start : start + DATA_BYTES]) for start in range(0, len(plaintext), DATA_BYTES)
        )

    def _seal_frame(self, data: bytes) -> bytes:
        return self.encrypt((_LENGTH.pack(len(data)) + data).ljust(_FRAME_BYTES, b"\0"))


class FrameOpener(CountingCipher):
    """Decrypts incoming frames."""

    __slots__ = ()

    def open(self, frame: bytes) -> bytes:
        """Return the payload of one 1,044-byte frame.

        The padding is ignored, because Go leaves stale data in it. Raises `CipherError` if the frame is modified, out
        of order or invalid.
        """
        plaintext = self.decrypt(frame)
        length: int = _LENGTH.unpack_from(plaintext)[0]
        if length > DATA_BYTES:
            raise CipherError(f"an encrypted frame claims to hold {length} bytes, but the limit is {DATA_BYTES}")
        return plaintext[_LENGTH.size : _LENGTH.size + length]


class SecretConnection:
    """One side of a SecretConnection. Both sides behave identically.

    Send the result of `start`, pass received bytes to `receive`, and after each call send the result of
    `take_outgoing`. Once `remote_public_key` is set, the peer is authenticated and `seal` may be used.
    """

    def __init__(self, identity_seed: bytes, *, ephemeral_seed: bytes | None = None) -> None:
        """Prepare a connection with a 32-byte `identity_seed`. `ephemeral_seed` is an X25519 scalar, for tests only."""
        self._identity = Ed25519PrivateKey.from_private_bytes(identity_seed)
        self._ephemeral: X25519PrivateKey | None = x25519_key(ephemeral_seed)
        self._ephemeral_public = self._ephemeral.public_key().public_bytes_raw()
        self._started = False
        self._incoming = bytearray()
        self._outgoing = b""
        self._challenge = b""
        self._opener: FrameOpener | None = None
        self._sealer: FrameSealer | None = None
        self._auth_reader = MessageReader(MAX_AUTH_BYTES)
        self.remote_public_key: bytes | None = None

    @property
    def remote_id(self) -> str:
        """The peer's node ID: the first 20 bytes of its key's SHA-256, in hex (see `p2p/key.go`)."""
        if self.remote_public_key is None:
            raise BrokenInvariantError("the peer's ID was requested before the handshake completed")
        return sha256(self.remote_public_key).digest()[:_NODE_ID_BYTES].hex()

    def start(self) -> bytes:
        if self._started:
            raise BrokenInvariantError("a SecretConnection was started twice")
        self._started = True
        return EPHEMERAL_PREFIX + self._ephemeral_public

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return any plaintext that follows the handshake.

        Raises:
            HandshakeError: If the peer speaks another protocol or its proof is invalid.
            FramingError: If its proof is longer than `MAX_AUTH_BYTES`.
            CipherError: If a frame fails to decrypt.
        """
        opener = self._opener
        if opener is None:
            # The peer's first message is its ephemeral key, and everything after that is encrypted.
            self._incoming += data
            opener = self._read_ephemeral_key()
            if opener is None:
                return b""
            self._opener = opener
            data = b""  # Whatever followed the key is already in the buffer.
        plaintext = self._open_frames(opener, data)
        if self.remote_public_key is not None:
            return plaintext
        # The first encrypted message is the peer's proof of identity.
        self._auth_reader.feed(plaintext)
        message = self._auth_reader.next_message()
        if message is None:
            return b""
        self.remote_public_key = self._verify_identity_proof(message)
        return self._auth_reader.take_rest()

    def take_outgoing(self) -> bytes:
        outgoing = self._outgoing
        self._outgoing = b""
        return outgoing

    def seal(self, plaintext: bytes) -> bytes:
        if self._sealer is None or self.remote_public_key is None:
            raise BrokenInvariantError("attempt to send before the handshake completed")
        return self._sealer.seal(plaintext)

    def export(self) -> SessionKeys | None:
        """Return the keys for `resume`, or None during the handshake or partway through a frame."""
        if self._sealer is None or self._opener is None:
            return None
        if self.remote_public_key is None or self._incoming:
            return None
        return SessionKeys(self.remote_public_key, self._sealer.export(), self._opener.export())

    def resume(self, keys: SessionKeys) -> None:
        """Continue an exported connection instead of calling `start`."""
        self.remote_public_key = keys.remote_public_key
        self._sealer = FrameSealer(*keys.sending)
        self._opener = FrameOpener(*keys.receiving)

    def _open_frames(self, opener: FrameOpener, data: bytes) -> bytes:
        """Decrypt all complete frames, and keep any incomplete one in the buffer."""
        if len(data) == SEALED_FRAME_BYTES and not self._incoming:  # fast path: most messages are a single frame
            return opener.open(data)
        incoming = self._incoming
        incoming += data
        complete_bytes = len(incoming) - len(incoming) % SEALED_FRAME_BYTES
        plaintext = b"".join(
            opener.open(bytes(incoming[start : start + SEALED_FRAME_BYTES]))
            for start in range(0, complete_bytes, SEALED_FRAME_BYTES)
        )
        del incoming[:complete_bytes]
        return plaintext

    def _read_ephemeral_key(self) -> FrameOpener | None:
        """Derive the keys once the peer's ephemeral key is complete. Raises `HandshakeError` on a wrong prefix."""
        prefix = bytes(self._incoming[: len(EPHEMERAL_PREFIX)])
        if not EPHEMERAL_PREFIX.startswith(prefix):
            if b"HTTP".startswith(prefix):
                service = "a web server, such as the node's RPC port,"
            else:
                service = f"an unknown service, whose response starts with {prefix.hex()},"
            raise HandshakeError(
                f"{service} is listening at that address; validator_addr must match the node's priv_validator_laddr"
            )
        if len(self._incoming) < _EPHEMERAL_MESSAGE_BYTES:
            return None
        remote = self._incoming.take_bytes(_EPHEMERAL_MESSAGE_BYTES).removeprefix(EPHEMERAL_PREFIX)
        return self._derive_keys(remote)

    def _derive_keys(self, remote: bytes) -> FrameOpener:
        """Derive the session keys and the challenge, and queue our proof of identity. Return the receiving cipher.

        `remote` is the peer's ephemeral public key.
        """
        if self._ephemeral is None:
            raise BrokenInvariantError("an ephemeral key was used twice")
        local = self._ephemeral_public
        if remote == local:
            raise HandshakeError(
                "the peer echoed our own ephemeral key; the connection may be looping back to this process"
            )
        try:
            shared = self._ephemeral.exchange(X25519PublicKey.from_public_bytes(remote))
        except ValueError:
            shared = _ALL_ZERO  # The library may itself reject an all-zero result.
        if shared == _ALL_ZERO:
            raise HandshakeError("the peer's ephemeral key is a low-order point")
        self._ephemeral = None
        least = min(local, remote)
        greatest = max(local, remote)
        transcript = Transcript(_TRANSCRIPT_LABEL)
        transcript.append_message(b"EPHEMERAL_LOWER_PUBLIC_KEY", least)
        transcript.append_message(b"EPHEMERAL_UPPER_PUBLIC_KEY", greatest)
        transcript.append_message(b"DH_SECRET", shared)
        self._challenge = transcript.challenge_bytes(b"SECRET_CONNECTION_MAC", _KEY_BYTES)
        receive_key, send_key = derive_session_keys(shared, local_is_least=local == least)
        self._sealer = FrameSealer(send_key)
        self._outgoing = self._sealer.seal(delimit(self._identity_proof()))
        return FrameOpener(receive_key)

    def _identity_proof(self) -> bytes:
        public_key = types_pb2.PublicKey(ed25519=self._identity.public_key().public_bytes_raw())
        return conn_pb2.AuthSigMessage(pub_key=public_key, sig=self._identity.sign(self._challenge)).SerializeToString()

    def _verify_identity_proof(self, message: bytes) -> bytes:
        """Verify the peer's signature over the challenge, and return its static key."""
        try:
            proof = conn_pb2.AuthSigMessage.FromString(message)
        except DecodeError as error:
            raise HandshakeError("the peer's proof of identity is not valid protobuf") from error
        kind = proof.pub_key.WhichOneof("sum")
        if kind != "ed25519":
            raise HandshakeError(f"the peer's identity key has type {kind or 'unknown'}, expected ed25519")
        public_key = proof.pub_key.ed25519
        try:
            Ed25519PublicKey.from_public_bytes(public_key).verify(proof.sig, self._challenge)
        except InvalidSignature, ValueError:  # also covers a key or signature of the wrong length
            raise HandshakeError(
                "the peer failed to prove its identity: its signature over the challenge is invalid"
            ) from None
        return public_key
