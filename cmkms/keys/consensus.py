"""The interface of a consensus key, wherever it is stored. It never exposes the private part."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol, TypeGuard, runtime_checkable

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.key import OnSignature
from cmkms.keys.types import address_of
from cmkms.problems import Problem


class ConsensusKey(Protocol):
    """The key whose signatures are the validator's votes. The guard decides before it signs."""

    @property
    def type_name(self) -> str:
        """The name of its type (`KEY_TYPES`)."""

    @property
    def pub_key(self) -> bytes:
        """The raw public key. Its size determines its type (`type_of`)."""

    @property
    def address(self) -> str:
        """The validator's address (`address_of`)."""

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign the length-prefixed canonical bytes of a vote or proposal."""


@runtime_checkable
class AsyncKey(ConsensusKey, Protocol):
    """A key that signs asynchronously: it is in a device, or was unreachable at the start."""

    @property
    def trouble(self) -> Problem | None:
        """Why the key cannot sign now, if a reason is known."""

    @property
    def trouble_since(self) -> float:
        """Unix time when trouble began or ended."""

    @property
    def rejection(self) -> Problem | None:
        """The store's last rejection of a message, if it is recent. The key still signs other messages."""

    def begin(self) -> None:
        """Prepare for `sign_soon` in this event loop. A second call changes nothing."""

    def end(self) -> None:
        """Stop trying: the chain is closed, or has another key."""

    def sign_soon(self, sign_bytes: bytes, done: OnSignature) -> None:
        """Sign as soon as possible, then call `done` with the signature or with the store's rejection."""


def is_async(key: ConsensusKey) -> TypeGuard[AsyncKey]:
    """Return whether a key is an `AsyncKey`, without the `isinstance` of a Protocol, which is slower than signing."""
    return hasattr(key, "sign_soon")


def trouble_of(key: ConsensusKey) -> Problem | None:
    """Return why a key cannot sign now. A key in memory always can."""
    return getattr(key, "trouble", None)


def signs_of(key: ConsensusKey) -> Callable[[bytes, OnSignature], None]:
    """Return a function that signs with a key, at once or later, and passes the signature on."""
    return key.sign_soon if is_async(key) else lambda sign_bytes, done: done(key.sign(sign_bytes))


@dataclass(frozen=True, slots=True)
class KeyInShares:
    """A key with shares: no machine has more than one of them, so it never signs by itself."""

    pub_key: bytes
    type_name: str = "ed25519"
    address: str = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "address", address_of(self.pub_key))

    def sign(self, sign_bytes: bytes) -> bytes:  # noqa: ARG002 - part of `ConsensusKey`
        raise BrokenInvariantError("a key in shares is asked for a signature of its own")
