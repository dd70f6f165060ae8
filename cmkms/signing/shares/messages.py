"""The peer messages for key share management: state announcements, DKG and resharing."""

from typing import Annotated, Final

from msgspec import Struct

from cmkms.common.binary import FLAG, U8, U64, Many, OneOf, Record, Rest, Sized, exactly, plain, sentence
from cmkms.config.model import MAX_CLUSTER_KEYS
from cmkms.core.votes.names import KeyId
from cmkms.signing.shares.dkg import PLAN, DealingPlan
from cmkms.signing.shares.holdings import MAX_ANNOUNCED, StoredEpoch

_ID: Final = exactly(32)
_Session = Annotated[bytes, _ID]


class EpochsAnnouncement(Struct, frozen=True):
    """The sender's epochs and the public key, which is empty if unknown."""

    key: Annotated[bytes, Sized[bytes]("B", 96)]
    stored: Annotated[
        tuple[StoredEpoch, ...], Many("B", MAX_ANNOUNCED, Record(StoredEpoch, id=_ID, number=U64, staged=FLAG))
    ]


class OpenSession(Struct, frozen=True):
    """The plan for a session, which is always its first message."""

    plan: Annotated[DealingPlan, PLAN]


class SessionMessage(Struct, frozen=True):
    """Wraps a message from `dkg.py`."""

    session: _Session
    data: Annotated[bytes, Rest(64 * 1024)]


BUSY: Final = "it is in another session"
FINISHED: Final = "it is over"
"""The values of `SessionRefused.why` that mark a refusal as transient. Peers compare them, so they must not change."""


class SessionRefused(Struct, frozen=True):
    """The sender declines to take part in a session."""

    session: _Session
    why: Annotated[str, sentence(300)]


class PeerListEntry(Struct, frozen=True):
    """A peer list entry. `identity` is the SHA-256 of its fingerprint, or empty if it has none."""

    id: Annotated[str, plain(64)]
    identity: Annotated[bytes, Sized[bytes]("B", 32)]


class PeerListAnnouncement(Struct, frozen=True):
    """The sender's peer list. Optional."""

    members: Annotated[tuple[PeerListEntry, ...], Many("B", 64, Record(PeerListEntry))]


class ThresholdAnnouncement(Struct, frozen=True):
    """The threshold that the sender wants for its peer list. Optional."""

    number: Annotated[int, U8]


class SessionOrigin(Struct, frozen=True):
    """Announces that the sender started this session, and why. Optional."""

    session: _Session
    why: Annotated[str, sentence(100)]


class EncryptedShare(Struct, frozen=True):
    """The sender's share of an epoch, encrypted to the recovery key."""

    number: Annotated[int, U64]
    data: Annotated[bytes, Rest(32 * 1024)]


Message = (
    EpochsAnnouncement
    | OpenSession
    | SessionMessage
    | SessionRefused
    | EncryptedShare
    | PeerListAnnouncement
    | ThresholdAnnouncement
    | SessionOrigin
)
MESSAGES: Final = OneOf[Message | None](
    {
        1: Record(EpochsAnnouncement),
        2: Record(OpenSession),
        3: Record(SessionMessage),
        4: Record(SessionRefused),
        5: Record(EncryptedShare),
        130: Record(SessionOrigin),
        131: Record(PeerListAnnouncement),
        132: Record(ThresholdAnnouncement),
    },
    optional_from=128,
)


class LatestReports:
    """One peer's latest announcements of its epochs, peer list and threshold for each key, still encoded.

    A peer sends them only when it connects or they change, and this replica may open the key later.
    """

    _TAGS: Final = frozenset(
        MESSAGES.write(sample)[:1]
        for sample in (EpochsAnnouncement(b"", ()), PeerListAnnouncement(()), ThresholdAnnouncement(0))
    )
    """The first byte of each of these announcements, which identifies its type."""
    _MAX_BYTES: Final = 4096

    def __init__(self) -> None:
        self._by_key: dict[KeyId, dict[bytes, bytes]] = {}

    def note(self, key_id: KeyId, data: bytes) -> None:
        """Keep a message if it is one of the announcements, within limits that no honest peer reaches."""
        has_room = key_id in self._by_key or len(self._by_key) < 2 * MAX_CLUSTER_KEYS
        tag = data[:1]
        is_report = tag in self._TAGS and len(data) <= self._MAX_BYTES
        if is_report and has_room:
            self._by_key.setdefault(key_id, {})[tag] = data

    def about(self, key_id: KeyId) -> tuple[bytes, ...]:
        return tuple(self._by_key.get(key_id, {}).values())
