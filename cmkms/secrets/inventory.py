"""`POST /publications`, with which a key server or a developer reads what a key server has stored.

Releases are not public, so the request is signed and the response is encrypted to the key that signed it.
"""

import os
from typing import Annotated, Final, Self

import msgspec
from msgspec import Meta, Struct
from nacl.exceptions import CryptoError
from nacl.public import SealedBox
from nacl.signing import SigningKey, VerifyKey

from cmkms.core.errors import PeerError
from cmkms.core.json_text import read_json_as
from cmkms.keys.ed25519 import verify
from cmkms.secrets.claims import GOOGLE_OWNER_CLAIMS
from cmkms.secrets.encoding import RequestNonce, signed_fields
from cmkms.secrets.publications import MAX_PUBLICATION_BYTES, PublicationLog
from cmkms.secrets.releases import MAX_NAME, Release

MAX_INVENTORY_BYTES: Final = 4 * MAX_PUBLICATION_BYTES
"""Upper bound on a response, which has room for the largest publication and its history in base64."""


class InventoryRequest(Struct, frozen=True):
    """The request. Only a key server may leave `app_id` empty, which asks for the digests of all applications."""

    app_id: Annotated[str, Meta(max_length=MAX_NAME)]
    nonce: RequestNonce
    public_key: bytes
    signature: bytes

    @classmethod
    def create(cls, app_id: str, key: SigningKey) -> Self:
        nonce = os.urandom(16).hex()
        signature = key.sign(signed_fields("cmkms publications", app_id, nonce)).signature
        return cls(app_id, nonce, bytes(key.verify_key), signature)

    def is_authentic(self) -> bool:
        return verify(self.public_key, signed_fields("cmkms publications", self.app_id, self.nonce), self.signature)


class ReleaseOutline(Struct, frozen=True):
    """What a running application depends on in a release."""

    image_digest: str
    has_secrets: bool
    public_names: frozenset[str]
    keys: frozenset[bytes]
    claims: dict[str, str | tuple[str, ...]]

    @classmethod
    def of(cls, release: Release) -> Self:
        return cls(
            image_digest=release.image_digest,
            has_secrets=bool(release.encrypted_env),
            public_names=frozenset(release.public_env),
            keys=frozenset(release.keys),
            claims=release.claims,
        )


class Inventory(Struct, frozen=True):
    """The decrypted response."""

    digests: dict[str, str] = {}
    """The digest of each application's log, if the request names no application."""
    log: PublicationLog | None = None
    """The application's publications, if the newest is in effect."""
    served: tuple[ReleaseOutline, ...] = ()
    """The releases that the application gets."""
    methods: frozenset[str] = frozenset()
    """The attestation methods that the server accepts."""
    revoked: PublicationLog | None = None
    """The application's publications, if the newest is revoked."""
    pinned: dict[str, bytes] | None = None
    """Each application's pinned developer key, if the request names no application."""
    revoked_numbers: dict[str, tuple[int, ...]] = {}
    """The numbers of each application's revoked publications, if the request names no application."""
    owner_claims: frozenset[str] = GOOGLE_OWNER_CLAIMS
    """The claims of which a release must require one in order to admit tokens."""
    backup: str = ""
    """A value of `Backup`, or empty if the server runs the previous release."""

    @property
    def stored(self) -> PublicationLog | None:
        """The application's publications, whether or not the newest is revoked."""
        return self.log or self.revoked

    @property
    def number(self) -> int:
        """The number of the application's newest publication, or 0 if it has none."""
        return self.stored.newest.number if self.stored else 0

    def seal(self, public_key: bytes) -> bytes:
        return SealedBox(VerifyKey(public_key).to_curve25519_public_key()).encrypt(msgspec.json.encode(self))


class SealedInventory(Struct, frozen=True):
    """The response."""

    operator: str
    sealed: bytes

    def open(self, key: SigningKey) -> Inventory:
        """Decrypt the response, or raise `PeerError`."""
        try:
            return read_json_as(SealedBox(key.to_curve25519_private_key()).decrypt(self.sealed), Inventory)
        except CryptoError, ValueError:
            raise PeerError(f"key server {self.operator} sent an invalid list of publications") from None


class InventoryAnswer(Struct, frozen=True):
    """One key server's inventory, as a client compares it with the others'."""

    operator: str
    inventory: Inventory

    @property
    def common(self) -> object:
        version = self.inventory.log.version if self.inventory.log else None
        return self.inventory.served, self.inventory.number, version
