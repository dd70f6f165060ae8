"""Messages between replicas about key shares."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Struct

from cmkms.common.binary import FLAG, U8, U64, Many, OneOf, Record, Rest, Sized, exactly, plain, sentence
from cmkms.signing.shares.dealing_session import PLAN, DealingPlan
from cmkms.signing.shares.holdings import MAX_ANNOUNCED, StoredEpoch

_ID: Final = exactly(32)
_Session = Annotated[bytes, _ID]


class State(Struct, frozen=True):
    """The sender's public key, empty if unknown, and its epochs."""

    key: Annotated[bytes, Sized[bytes]("B", 96)]
    held: Annotated[
        tuple[StoredEpoch, ...], Many("B", MAX_ANNOUNCED, Record(StoredEpoch, id=_ID, number=U64, staged=FLAG))
    ]


class Open(Struct, frozen=True):
    """The plan; sent first in every session."""

    plan: Annotated[DealingPlan, PLAN]


class Said(Struct, frozen=True):
    """A message of `dealing_session.py`."""

    session: _Session
    data: Annotated[bytes, Rest(64 * 1024)]


BUSY: Final = "it is in another session"
FINISHED: Final = "it is over"
"""The two values of `Refused.why` that mark a refusal as transient. Peers compare them, so they must not change."""


class Refused(Struct, frozen=True):
    """The sender does not take part."""

    session: _Session
    why: Annotated[str, sentence(300)]


class Line(Struct, frozen=True):
    """A replica in a peer list, and the SHA-256 of its fingerprint; empty without one."""

    id: Annotated[str, plain(64)]
    identity: Annotated[bytes, Sized[bytes]("B", 32)]


class Listed(Struct, frozen=True):
    """The sender's own peer list. Optional."""

    members: Annotated[tuple[Line, ...], Many("B", 64, Record(Line))]


class Together(Struct, frozen=True):
    """How many of the sender's list sign together. Optional."""

    number: Annotated[int, U8]


class Asked(Struct, frozen=True):
    """The sender started this session, and why. Optional."""

    session: _Session
    why: Annotated[str, sentence(100)]


class Sealed(Struct, frozen=True):
    """The sender's share of an epoch, encrypted for the recovery key."""

    number: Annotated[int, U64]
    data: Annotated[bytes, Rest(32 * 1024)]


Message = State | Open | Said | Refused | Sealed | Listed | Together | Asked
MESSAGES: Final = OneOf[Message | None](
    {
        1: Record(State),
        2: Record(Open),
        3: Record(Said),
        4: Record(Refused),
        5: Record(Sealed),
        130: Record(Asked),
        131: Record(Listed),
        132: Record(Together),
    },
    optional_from=128,
)
