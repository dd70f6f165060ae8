"""The Noise protocol, which encrypts `noise://` connections between a node and its signer. Performs no I/O.

Each side expects a known identity: the signer knows the node's ID, and the node knows the signer's. The signer dials
and, if it reaches the wrong node, disconnects before revealing its own identity.

The handshake is Noise_XX_25519_ChaChaPoly_SHA256, as in libp2p:

1. The signer sends an ephemeral X25519 key.
2. The node responds with its own ephemeral key and, encrypted, its static key, its identity key and the identity key's
   signature over the static key.
3. The signer sends its static key, identity key and signature. Both sides derive one key per direction.

This follows CometBFT's `privval/noise_listener.go` (v0.40), the Noise specification and libp2p's specifications for
Noise and peer IDs.
"""

import struct
from hashlib import sha256

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from google.protobuf.message import DecodeError

from cmkms.core.errors import BrokenInvariantError
from cmkms.privval.errors import CipherError, HandshakeError, WrongNodeError
from cmkms.privval.pb.conn_pb2 import NoiseHandshakePayload
from cmkms.privval.secret_connection import EPHEMERAL_PREFIX, CountingCipher, SessionKeys, x25519_key

_NAME = b"Noise_XX_25519_ChaChaPoly_SHA256"
"""The protocol name. It is exactly as long as a hash, so it serves as the initial hash (Noise, section 5.2)."""
_KEY_BYTES = 32
_TAG_BYTES = 16
_LENGTH = struct.Struct(">H")
MAX_PLAINTEXT_BYTES = 0xFFFF - _TAG_BYTES

_STATIC_KEY_PREFIX = b"noise-libp2p-static-key:"
"""The prefix that precedes the static key in the signed data."""
_ED25519_PREFIX = bytes.fromhex("08011220")
"""The prefix of an Ed25519 key in libp2p's `PublicKey` message."""
_IDENTITY_MULTIHASH = bytes([0, len(_ED25519_PREFIX) + _KEY_BYTES])
"""The multihash prefix of a peer ID. A key this short is embedded directly rather than hashed."""
_NODE_ID_DIGITS = 40
_BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"


def peer_id(public_key: bytes) -> str:
    """Return an Ed25519 key's peer ID (`12D3KooW...`), as printed by `cometbft show-node-id --libp2p`."""
    number = int.from_bytes(_IDENTITY_MULTIHASH + _ED25519_PREFIX + public_key)
    text = ""
    while number:
        number, digit = divmod(number, len(_BASE58))
        text = _BASE58[digit] + text
    # The leading zero byte encodes as the first digit of the alphabet.
    return _BASE58[0] + text


def parse_peer_id(text: str) -> str:
    """Validate and return a libp2p peer ID or a hex node ID. Raises `ValueError` if it is neither."""
    is_hex = set(text.lower()) <= set("0123456789abcdef")
    if len(text) == _NODE_ID_DIGITS and is_hex:
        return text.lower()
    # Decode the base58 text, whose last 32 bytes are the public key. No character needs checking here, because the text
    # is valid only if that key encodes to exactly the same ID.
    number = 0
    for letter in text[:64]:
        number = number * len(_BASE58) + _BASE58.find(letter)
    public_key = (number % 256**_KEY_BYTES).to_bytes(_KEY_BYTES)
    if peer_id(public_key) != text:
        raise ValueError(
            "expected the node's ID as printed by its `show-node-id` command: 40 hex digits, or 12D3KooW..."
        )
    return text


class _Handshake:
    """The symmetric handshake state: a hash of all messages and a key derived from all secrets (Noise, section 5.2)."""

    __slots__ = ("_chaining_key", "_cipher", "_hash")

    def __init__(self) -> None:
        self._chaining_key = _NAME
        self._hash = sha256(_NAME).digest()  # with an empty prologue
        self._cipher: CountingCipher | None = None

    def mix_hash(self, data: bytes) -> None:
        self._hash = sha256(self._hash + data).digest()

    def mix_secret(self, private: X25519PrivateKey, public: bytes) -> None:
        """Perform a Diffie-Hellman exchange, and derive a new chaining key and cipher from its result."""
        try:
            shared = private.exchange(X25519PublicKey.from_public_bytes(public))
        except ValueError:
            raise HandshakeError("one of the node's keys is a low-order point") from None
        self._chaining_key, key = self._derive(shared)
        self._cipher = CountingCipher(key)

    def split(self) -> tuple[bytes, bytes]:
        return self._derive(b"")

    def seal(self, plaintext: bytes) -> bytes:
        sealed = self._require_cipher().encrypt(plaintext, self._hash)
        self.mix_hash(sealed)
        return sealed

    def open(self, sealed: bytes) -> bytes:
        plaintext = self._require_cipher().decrypt(sealed, self._hash)
        self.mix_hash(sealed)
        return plaintext

    def _require_cipher(self) -> CountingCipher:
        if self._cipher is None:
            raise BrokenInvariantError("attempt to encrypt before a key was established")
        return self._cipher

    def _derive(self, secret: bytes) -> tuple[bytes, bytes]:
        derived = HKDF(SHA256(), 2 * _KEY_BYTES, salt=self._chaining_key, info=b"").derive(secret)
        return derived[:_KEY_BYTES], derived[_KEY_BYTES:]


class NoiseConnection:
    """The signer's side of a Noise connection, with the same interface as `SecretConnection`."""

    def __init__(
        self,
        identity_seed: bytes,
        node_id: str,
        *,
        static_seed: bytes | None = None,
        ephemeral_seed: bytes | None = None,
    ) -> None:
        """Prepare a connection.

        `identity_seed` is the 32-byte Ed25519 seed of the identity that the node expects. `node_id` is the node's
        expected peer ID, or the hex node ID that Cosmos SDK 0.55 chains print. `static_seed` and `ephemeral_seed` are
        X25519 scalars, for tests only.
        """
        self._identity = Ed25519PrivateKey.from_private_bytes(identity_seed)
        self.remote_id = node_id
        self._static = x25519_key(static_seed)
        self._ephemeral = x25519_key(ephemeral_seed)
        self._handshake = _Handshake()
        self._incoming = bytearray()
        self._outgoing = b""
        self._opener: CountingCipher | None = None
        self._sealer: CountingCipher | None = None
        self.remote_public_key: bytes | None = None

    def start(self) -> bytes:
        ephemeral = self._ephemeral.public_key().public_bytes_raw()
        self._handshake.mix_hash(ephemeral)
        self._handshake.mix_hash(b"")  # The first message's payload is empty.
        return _framed(ephemeral)

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return any plaintext that follows the handshake.

        Raises:
            HandshakeError: If the peer speaks another protocol or its proof is invalid.
            WrongNodeError: If it has an unexpected identity.
            CipherError: If a frame fails to decrypt.
        """
        self._incoming += data
        plaintext = b""
        while (frame := self._next_frame()) is not None:
            if self._opener is None:
                self._opener = self._complete_handshake(frame)
            else:
                plaintext += self._opener.decrypt(frame)
        return plaintext

    def take_outgoing(self) -> bytes:
        outgoing = self._outgoing
        self._outgoing = b""
        return outgoing

    def seal(self, plaintext: bytes) -> bytes:
        sealer = self._sealer
        if sealer is None:
            raise BrokenInvariantError("attempt to send before the handshake completed")
        return b"".join(
            _framed(sealer.encrypt(plaintext[start : start + MAX_PLAINTEXT_BYTES]))
            for start in range(0, len(plaintext), MAX_PLAINTEXT_BYTES)
        )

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
        self._sealer = CountingCipher(*keys.sending)
        self._opener = CountingCipher(*keys.receiving)

    def _next_frame(self) -> bytes | None:
        """Remove and return the next length-prefixed frame, or None if it is incomplete."""
        incoming = self._incoming
        # This is how a SecretConnection starts. As a Noise frame, it would claim 8,714 bytes, which no handshake has.
        if self._opener is None and incoming.startswith(EPHEMERAL_PREFIX):
            raise HandshakeError(
                "the node is using tcp:// at that address; use tcp:// in validator_addr, or noise:// in "
                "priv_validator_laddr"
            )
        if len(incoming) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(incoming)
        end = _LENGTH.size + length
        if len(incoming) < end:
            return None
        return incoming.take_bytes(end)[_LENGTH.size :]

    def _complete_handshake(self, message: bytes) -> CountingCipher:
        """Process the node's handshake message, and respond if it is the expected node.

        Returns the cipher for the node's later frames.
        """
        handshake = self._handshake
        # The message holds the node's ephemeral key, its encrypted static key, and its encrypted proof of identity.
        node_ephemeral = message[:_KEY_BYTES]
        payload_start = 2 * _KEY_BYTES + _TAG_BYTES
        if len(message) < payload_start + _TAG_BYTES:
            raise HandshakeError(
                "the service at that address is not a node; validator_addr must match the node's priv_validator_laddr"
            )
        try:
            handshake.mix_hash(node_ephemeral)
            handshake.mix_secret(self._ephemeral, node_ephemeral)
            node_static = handshake.open(message[_KEY_BYTES:payload_start])
            handshake.mix_secret(self._ephemeral, node_static)
            payload = handshake.open(message[payload_start:])
        except CipherError:
            raise HandshakeError(
                "cannot decrypt the node's first message; check that this is its priv_validator_laddr"
            ) from None
        public_key = _proven_key(payload, node_static)
        hex_id = sha256(public_key).hexdigest()[:_NODE_ID_DIGITS]  # p2p/key.go
        if self.remote_id not in {peer_id(public_key), hex_id}:
            raise WrongNodeError(peer_id(public_key))
        # It is the right node, so reveal our own static key and identity.
        sealed_static = handshake.seal(self._static.public_key().public_bytes_raw())
        handshake.mix_secret(self._static, node_ephemeral)
        self._outgoing = _framed(sealed_static + handshake.seal(self._identity_proof()))
        to_node, from_node = handshake.split()
        self._sealer = CountingCipher(to_node)
        self.remote_public_key = public_key
        return CountingCipher(from_node)

    def _identity_proof(self) -> bytes:
        signature = self._identity.sign(_STATIC_KEY_PREFIX + self._static.public_key().public_bytes_raw())
        public_key = _ED25519_PREFIX + self._identity.public_key().public_bytes_raw()
        # The last field, for extensions, is empty, but Go sends it too.
        return NoiseHandshakePayload(
            identity_key=public_key, identity_sig=signature, extensions=b""
        ).SerializeToString()


def _proven_key(payload: bytes, static: bytes) -> bytes:
    """Verify the node's signature over its static key, and return its identity key."""
    try:
        proof = NoiseHandshakePayload.FromString(payload)
    except DecodeError as error:
        raise HandshakeError("the node's proof of identity is not valid protobuf") from error
    if not proof.identity_key.startswith(_ED25519_PREFIX):
        raise HandshakeError("the node's identity (its node_key.json) is not an Ed25519 key")
    public_key = proof.identity_key.removeprefix(_ED25519_PREFIX)
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(proof.identity_sig, _STATIC_KEY_PREFIX + static)
    except InvalidSignature, ValueError:
        raise HandshakeError("the node failed to prove its identity: its signature is invalid") from None
    return public_key


def _framed(message: bytes) -> bytes:
    return _LENGTH.pack(len(message)) + message
