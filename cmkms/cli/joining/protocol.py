"""The messages with which `cmkms cluster add` sets up an invited host.

The command dials the host's peer port, and both sides authenticate with their identity keys over TLS 1.3. The command
trusts only the fingerprint that the operator has confirmed, and the host only those in its invitation.

1. The command sends an `Offer`, which contains no secrets.
2. The host checks that it could run with those settings, and protect each key as the member does. It sends an `Answer`.
3. Only if that is no refusal, the command sends the `Keys`.
4. The host stores everything, sends another `Answer`, and starts as a replica.

Either side can stop at any point, and the conversation can be repeated until the host has stored everything.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from cmkms.cluster.peers.frames import with_length
from cmkms.core.errors import PeerError

PROTOCOL: Final = "cmkms-join/1"
"""The ALPN name, which tells an invited host from a running replica."""
ANSWER_SECONDS: Final = 60.0
"""How long either side waits for a message. The host may have to log in to key stores and derive encryption keys."""
_MAX_MESSAGE_BYTES: Final = 1024 * 1024
"""Four times the limit on config.toml."""
_LENGTH_BYTES: Final = 4

type Table = dict[str, str | list[str]]
"""Settings in the syntax of config.toml."""


class ChainOffer(Struct, frozen=True):
    """One chain's settings."""

    id: str
    pub_key: bytes
    place: str
    """Where the new host keeps the key, as a key reference. Empty for a key in shares."""
    settings: Table
    threshold: int = 0
    """The threshold that an operator has set for the shares, or 0."""
    threshold_reason: str = ""


class Offer(Struct, frozen=True):
    """The settings for a new host."""

    lines: list[str]
    """The entries of the other replicas, as they will be after the change."""
    settings: Table
    """The top-level settings other than a chain's."""
    tables: dict[str, Table]
    """The tables of the key stores and the shares, by name."""
    chains: list[ChainOffer]


class Keys(Struct, frozen=True):
    """The contents of a key file for each chain whose key the host keeps in its home, by chain ID."""

    files: dict[str, bytes]

    def __repr__(self) -> str:
        return f"Keys({', '.join(self.files)})"


class Answer(Struct, frozen=True):
    """The host's answer. `refusal` says why it does not go on, and is empty if it does."""

    refusal: str = ""
    awaits_other_member: bool = False
    """Whether it refuses only because another member has to deliver the settings."""


class Channel:
    """One side of the conversation. Its methods raise `OSError` or `PeerError` if the other side breaks it off."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def aclose(self) -> None:
        """Close the connection once the last message has been sent."""
        self._writer.close()
        with suppress(OSError):
            await self._writer.wait_closed()

    async def send(self, message: Offer | Keys | Answer) -> None:
        self._writer.write(with_length(msgspec.msgpack.encode(message)))
        async with asyncio.timeout(ANSWER_SECONDS):
            await self._writer.drain()

    async def receive[Message: (Offer, Keys, Answer)](self, kind: type[Message]) -> Message:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                length = int.from_bytes(await self._reader.readexactly(_LENGTH_BYTES))
                if length > _MAX_MESSAGE_BYTES:
                    raise PeerError("it sent an oversized message")
                return msgspec.msgpack.decode(await self._reader.readexactly(length), type=kind)
        except asyncio.IncompleteReadError:
            raise PeerError("it closed the connection") from None
        except msgspec.DecodeError:
            raise PeerError("it sent an invalid message; use the same release on both hosts") from None
