"""The interface to a consensus key, independent of where it is stored. It never exposes the private key."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol, TypeGuard, runtime_checkable

from cmkms.common.durations import Durations
from cmkms.core.errors import BrokenInvariantError
from cmkms.core.key import OnSignature
from cmkms.keys.types import address_of
from cmkms.problems import Problem


class ConsensusKey(Protocol):
    """The key that signs a validator's votes and proposals, after the guards have accepted them."""

    @property
    def type_name(self) -> str:
        """The name of the key type (see `KEY_TYPES`)."""

    @property
    def pub_key(self) -> bytes:
        """The raw public key. Its length determines its type (see `type_of`)."""

    @property
    def address(self) -> str:
        """The validator's address (see `address_of`)."""

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign the canonical, length-prefixed sign-bytes of a vote or proposal."""


@runtime_checkable
class AsyncKey(ConsensusKey, Protocol):
    """A key that signs asynchronously, because it is in a device or was unreachable at startup."""

    @property
    def problem(self) -> Problem | None:
        """The problem that currently prevents the key from signing, if known."""

    @property
    def warning(self) -> Problem | None:
        """A problem despite which the key still signs: a recently rejected message, or a failed credential renewal."""

    @property
    def durations(self) -> Durations:
        """How long the store took for its latest signatures."""

    def begin(self) -> None:
        """Prepare for calls to `sign_soon` on the current event loop. Calling this again has no effect."""

    def end(self) -> None:
        """Stop retrying, because the chain has been closed or has switched to another key."""

    def sign_soon(self, sign_bytes: bytes, done: OnSignature) -> None:
        """Sign as soon as possible, then call `done` with the signature or the key store's rejection."""


def is_async(key: ConsensusKey) -> TypeGuard[AsyncKey]:
    """Return True for an `AsyncKey`. This avoids `isinstance` on a Protocol, which takes longer than signing."""
    return hasattr(key, "sign_soon")


def key_problem(key: ConsensusKey) -> Problem | None:
    """Return the problem that currently keeps a key from signing, if any. In-memory keys can always sign."""
    return getattr(key, "problem", None)


def signing_function_of(key: ConsensusKey) -> Callable[[bytes, OnSignature], None]:
    """Return a function that signs with `key`, synchronously or not, and passes the signature to a callback."""
    if is_async(key):
        return key.sign_soon
    return lambda sign_bytes, done: done(key.sign(sign_bytes))


@dataclass(frozen=True, slots=True)
class KeyInShares:
    """A key that is split into shares. No host has more than one share, so it requires threshold signing."""

    pub_key: bytes
    type_name: str = "ed25519"
    address: str = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "address", address_of(self.pub_key))

    def sign(self, sign_bytes: bytes) -> bytes:  # noqa: ARG002 - required by `ConsensusKey`
        raise BrokenInvariantError("attempt to sign directly with a key that is split into shares")


@dataclass(frozen=True, slots=True)
class KeyInStore:
    """A key that has yet to be located in a signing store. No replica can send a copy of such a key."""

    pub_key: bytes

    @property
    def address(self) -> str:
        return address_of(self.pub_key)
