"""Identity-based encryption (IBE), which lets anyone with the master public key encrypt for an application.

We use the Boneh-Franklin scheme as a key encapsulation mechanism, and derive the AES key from the pairing with
HKDF-SHA256. A ciphertext consists of `IBE`, the version byte 1, a G2 point (96 bytes), a nonce (12 bytes) and the
AES-256-GCM output. The application ID, version and point are authenticated. Resharing does not change an application's
key.
"""

import os
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cmkms.core.errors import OperatorError
from cmkms.secrets.curve import MASTER_KEY_BYTES, agree, agreed

RSA_PADDING: Final = OAEP(MGF1(SHA256()), SHA256(), None)
"""The padding with which a key server encrypts its partial key to the client's RSA key."""

_MAGIC: Final = b"IBE\x01"
_POINT_END: Final = len(_MAGIC) + MASTER_KEY_BYTES
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_KEY_BYTES: Final = 32
_SALT: Final = b"cmkms application secrets"


def encrypt(app_id: str, master_key: bytes, data: bytes) -> bytes:
    """Encrypt `data` for an application. Raises `ValueError` if the master public key is invalid."""
    point, secret = agree(app_id, master_key)
    nonce = os.urandom(_NONCE_BYTES)
    sealed = AESGCM(_derive_aes_key(secret, app_id)).encrypt(nonce, data, app_id.encode() + _MAGIC + point)
    return _MAGIC + point + nonce + sealed


def is_ciphertext(data: bytes) -> bool:
    """Return True if `data` has the form of a ciphertext. Only the application can tell whether it decrypts."""
    return data.startswith(_MAGIC) and len(data) >= _POINT_END + _NONCE_BYTES + _TAG_BYTES


def decrypt(app_id: str, app_key: bytes, ciphertext: bytes) -> bytes:
    """Decrypt an application's data. Raises `OperatorError` if the key or the ciphertext is wrong."""
    if not ciphertext.startswith(_MAGIC):
        raise OperatorError("this is not a ciphertext produced by `cmkms kms-client encrypt`")
    point = ciphertext[len(_MAGIC) : _POINT_END]
    nonce = ciphertext[_POINT_END : _POINT_END + _NONCE_BYTES]
    sealed = ciphertext[_POINT_END + _NONCE_BYTES :]
    try:
        key = _derive_aes_key(agreed(app_key, point), app_id)
        return AESGCM(key).decrypt(nonce, sealed, app_id.encode() + _MAGIC + point)
    except ValueError, InvalidTag:
        raise OperatorError(
            f"cannot decrypt with the key for {app_id}: the data was encrypted for another application or master key, "
            "or has been modified"
        ) from None


def _derive_aes_key(secret: bytes, app_id: str) -> bytes:
    return HKDF(SHA256(), _KEY_BYTES, _SALT, b"IBE-encryption|v1|" + app_id.encode()).derive(secret)
