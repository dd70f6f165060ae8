"""Keys in Vault Transit (HashiCorp Vault or OpenBao), which signs remotely so that the key never leaves the server.

Names are `KEY`, or `MOUNT/KEY` if the engine is not mounted at `transit`. The API is documented at
https://developer.hashicorp.com/vault/api-docs/secret/transit.
"""

import os
import time
from base64 import b64decode, b64encode
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from cmkms.common.binary import inert
from cmkms.core.errors import AlreadyThereError, OperatorError, RefusedError, UnavailableError
from cmkms.keys.stores.deferred_key import DeferredKey, Sign
from cmkms.keys.stores.store import (
    REQUEST_SECONDS,
    InputRejectedError,
    KeyLog,
    SigningStore,
    StoreTable,
    pkcs8_of,
)
from cmkms.keys.stores.vault import vault_client
from cmkms.keys.types import WholeKey

_RSA_KEYGEN_SECONDS: Final = 60.0
"""The timeout for generating the wrapping key, which rarely takes more than a few seconds on an idle host."""
_BAD_INPUT: Final = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE})


class Transit(SigningStore):
    """Signs with keys in Vault Transit, configured by the `[vault]` table."""

    def __init__(self, table: StoreTable) -> None:
        self._client = vault_client(table)

    def load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        """Open a key. If it has been rotated in Vault, use the version that has this public key."""
        version_pub_key, version = self._find_version(name, pub_key)
        sign = self._signer(name, version_pub_key, version)
        return DeferredKey(bytes.fromhex(version_pub_key), sign, log, credentials=self._client.credentials)

    def _read_metadata(self, name: str) -> dict[str, Any]:
        """Return Vault's description of a key, which must be an existing, non-derived Ed25519 key."""
        status, answer = self._call("GET", name, "keys/*")
        path = _api_path(name, "keys/*")
        match answer:
            case {"data": {"soft_deleted": True}}:
                raise UnavailableError(
                    f"vault-transit:{name} has been deleted; restore it with: bao write -f {path}/soft-delete-restore"
                )
            case {"data": {"type": "ed25519", "derived": False, "keys": dict()} as metadata}:
                return dict(metadata)
            case {"data": {"type": kind}}:
                raise OperatorError(
                    f"vault-transit:{name} is a key of type {inert(kind)}, but cmkms needs a non-derived ed25519 key"
                )
            case _:
                raise self._client.missing_key(
                    f"vault-transit:{name}: no such key (status {status}); list the keys with `vault list transit/keys`"
                )

    def _find_version(self, name: str, pub_key: str) -> tuple[str, int]:
        """Return a public key and its version: that of `pub_key`, or the newest if `pub_key` is empty."""
        metadata = self._read_metadata(name)
        # This maps each version's public key, in hex, to its number.
        versions = {b64decode(entry["public_key"]).hex(): int(number) for number, entry in metadata["keys"].items()}
        if not pub_key:
            newest = max(versions, key=lambda key: versions[key])
            return newest, versions[newest]
        # Vault does not list versions below `min_decryption_version`, and fails with status 500 when signing with one
        # below `min_encryption_version` (see `SignWithOptions` in its `sdk/helper/keysutil/policy.go`).
        first_enabled = max(metadata.get("min_decryption_version", 0), metadata.get("min_encryption_version", 0))
        first_stored = max(1, metadata.get("min_available_version", 0))
        has_disabled_versions = first_stored < first_enabled
        is_enabled = pub_key in versions and versions[pub_key] >= first_enabled
        if has_disabled_versions and not is_enabled:
            raise UnavailableError(
                f"vault-transit:{name} signs only with version {first_enabled} and later, none of which is the "
                f"validator's key; re-enable the earlier versions with: vault write {_api_path(name, 'keys/*/config')} "
                f"min_decryption_version={first_stored} min_encryption_version={first_stored}"
            )
        if pub_key not in versions:
            raise OperatorError(
                f"vault-transit:{name}: none of versions {min(versions.values())} to {max(versions.values())} is the "
                f"validator's key {pub_key}; correct the name, or restore this key from a backup with: vault write "
                f"{_api_path(name, 'restore/*')} backup=@FILE"
            )
        return pub_key, versions[pub_key]

    def _signer(self, name: str, pub_key: str, version: int) -> Sign:
        """Return a function that signs with the version of the key that has `pub_key`.

        It gives up on a request after `REQUEST_SECONDS`, unless the previous one was slow too.
        """
        consecutive_failures = 0
        was_last_slow = False

        def sign(sign_bytes: bytes) -> bytes:
            nonlocal consecutive_failures, was_last_slow, version
            began = time.monotonic()
            timeout = None if was_last_slow else REQUEST_SECONDS  # None selects the client's longer default.
            try:
                signature = self._sign(name, version, sign_bytes, timeout)
            except RefusedError:
                raise
            except UnavailableError:
                consecutive_failures += 1
                if consecutive_failures > 1:
                    # Signing reports a disabled version as a server error, and a deleted key as bad input. Looking up
                    # the key raises a clearer error for either, or finds its new version number.
                    _, version = self._find_version(name, pub_key)
                raise
            finally:
                was_last_slow = time.monotonic() - began >= REQUEST_SECONDS
            consecutive_failures = 0
            return signature

        return sign

    def _sign(self, name: str, version: int, sign_bytes: bytes, timeout: float | None) -> bytes:
        body = {"input": b64encode(sign_bytes).decode(), "key_version": version}
        status, answer = self._call("POST", name, "sign/*", body, timeout=timeout)
        match answer:
            case {"data": {"signature": str(signature)}}:
                return b64decode(signature.rpartition(":")[2])  # Its form is `vault:v1:BASE64`.
            case _:
                error_type = InputRejectedError if status in _BAD_INPUT else UnavailableError
                raise error_type(f"vault-transit:{name}: signing failed (status {status})")

    def create(self, name: str, key: WholeKey) -> None:
        """Import a key, encrypted with Vault's wrapping key. Raises `AlreadyThereError` if the name is taken."""
        pkcs8 = pkcs8_of(key, f"vault-transit:{name}")
        status, _ = self._call("GET", name, "keys/*")
        if status == HTTPStatus.OK:
            raise AlreadyThereError(f"vault-transit:{name}")
        # The first call generates a 4096-bit RSA wrapping key.
        _, answer = self._call("GET", name, "wrapping_key", timeout=_RSA_KEYGEN_SECONDS)
        wrapping_key = None
        match answer:
            case {"data": {"public_key": str(pem)}}:
                wrapping_key = load_pem_public_key(pem.encode())
        if not isinstance(wrapping_key, RSAPublicKey):
            raise OperatorError(
                f"vault-transit:{name}: no transit engine is mounted at that path; enable one with: vault secrets "
                "enable transit"
            )
        body = {"type": "ed25519", "ciphertext": _wrapped(pkcs8, wrapping_key), "hash_function": "SHA256"}
        status, _ = self._call("POST", name, "keys/*/import", body, timeout=_RSA_KEYGEN_SECONDS)
        if status not in {HTTPStatus.OK, HTTPStatus.NO_CONTENT}:
            raise OperatorError(f"cannot write vault-transit:{name} (status {status})")

    def _call(
        self, method: str, name: str, endpoint: str, body: Any = None, *, timeout: float | None = None
    ) -> tuple[int, dict[str, Any]]:
        path = _api_path(name, endpoint)
        verb = "read" if method == "GET" else "update"
        denial_hint = f"no policy allows it to {verb} {path}"
        return self._client.ask(method, f"/{quote(path)}", name, denial_hint, body=body, timeout=timeout)


def _api_path(name: str, endpoint: str) -> str:
    """Return the path of a Transit endpoint under the key's mount. In `endpoint`, `*` stands for the key's name."""
    mount, _, key = name.rpartition("/")
    return f"{mount or 'transit'}/{endpoint.replace('*', key)}"


def _wrapped(pkcs8: bytes, wrapping_key: RSAPublicKey) -> str:
    """Wrap a key for import into Vault, using a new AES key that is itself encrypted with Vault's RSA key."""
    aes_key = os.urandom(32)
    wrapped_aes_key = wrapping_key.encrypt(aes_key, OAEP(MGF1(SHA256()), SHA256(), None))
    return b64encode(wrapped_aes_key + aes_key_wrap_with_padding(aes_key, pkcs8)).decode()
