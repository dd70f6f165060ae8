"""Raw bytes signing, which Celestia nodes need in addition to votes, for proposals and for the Fibre server.

The guards are not consulted: signing two such messages is harmless, a node waits at most 10 ms, and raw bytes cannot be
mistaken for a vote (see `RAW_BYTES_PREFIX`). The configuration lists the unique IDs that may be signed.
"""

from collections.abc import Collection
from typing import Final

from cmkms.common.binary import inert
from cmkms.core.errors import CmkmsError
from cmkms.core.key import OnSignature
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.privval.messages import SignRawBytesRequest
from cmkms.signing.signing_key import SigningKey

MAX_RAW_BYTES: Final = 1024 * 1024
"""Upper bound on a raw bytes message. The compact form of a 32 MiB block is about 35 KB."""
_MAX_SHOWN: Final = 40
"""Maximum length of a node-supplied ID in an error message."""


class RawBytesRefusedError(CmkmsError):
    """The configuration does not allow these bytes to be signed. The message is sent to the node."""


class RawBytes:
    """Signs one chain's raw bytes requests, provided that their unique ID is in `ids`."""

    def __init__(self, key_id: KeyId, ids: Collection[str], key: SigningKey) -> None:
        self._key_id = key_id
        self.ids = ids
        self._key = key

    def sign(self, request: SignRawBytesRequest, on_signature: OnSignature) -> None:
        """Pass the signature to `on_signature`, now or later. Raises `RawBytesRefusedError` if not allowed."""
        self._check(request)
        self._key.sign_raw_bytes(request, on_signature)

    def refuses(self, request: SignRawBytesRequest) -> bool:
        try:
            self._check(request)
        except RawBytesRefusedError:
            return True
        return False

    def _check(self, request: SignRawBytesRequest) -> None:
        if not self.ids:
            raise RawBytesRefusedError("raw bytes signing is disabled for this chain; see raw_bytes in config.toml")
        if not signs_for(self._key_id, request.chain_id):
            raise RawBytesRefusedError("this connection signs for a different chain")
        if not request.unique_id:
            raise RawBytesRefusedError("a raw bytes request must have a unique ID")
        if request.unique_id not in self.ids:
            raise RawBytesRefusedError(
                f"raw_bytes in config.toml does not list the ID {inert(request.unique_id[:_MAX_SHOWN])!r}"
            )
        if not request.raw_bytes:
            raise RawBytesRefusedError("there is nothing to sign: the raw bytes are empty")
        if len(request.raw_bytes) > MAX_RAW_BYTES:
            raise RawBytesRefusedError(
                f"the raw bytes are {len(request.raw_bytes)} bytes long, but the limit is {MAX_RAW_BYTES}"
            )
