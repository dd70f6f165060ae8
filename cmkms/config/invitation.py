"""The invitation with which a new host joins a cluster, and the record that the host keeps of it.

An invitation is one word that an operator copies from a member. It is no secret and admits nobody. It only tells the
new host from whom to accept its settings, and which validators' keys it may be given.

The record is *pending* from `init --join` until `cluster add` has delivered the settings. Until then, the home has no
chain, so no replica can run in it.
"""

import base64
import os
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cmkms.config.home import Home
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_chain_id, parse_peer
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded, rename_durably, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.problems.membership import AwaitsAdmission, AwaitsSettings

_PREFIX: Final = "cmkms1"
"""Names the format. The rest is base32, so that a double click selects the whole word."""
_MAX_BYTES: Final = 256 * 1024
"""Upper bound on an invitation in any form. A cluster's 256 keys take a tenth of that."""


class InvitedKey(Struct, frozen=True):
    """The key that signs for a chain."""

    pub_key: bytes
    in_shares: bool = False


class Invitation(Struct, frozen=True):
    """A cluster, as one member describes it."""

    lines: tuple[str, ...]
    """The members' entries with their fingerprints, starting with the member that printed the invitation."""
    keys: dict[str, InvitedKey]
    """The key in use, by chain ID."""
    has_shares: bool
    """Whether any key is in shares, including one that a rotation has yet to put to use."""

    @property
    def members(self) -> tuple[Peer, ...]:
        return tuple(map(parse_peer, self.lines))

    @property
    def inviter(self) -> Peer:
        return self.members[0]

    @property
    def senders(self) -> tuple[Peer, ...]:
        """The members that may deliver the settings.

        Settings name the recovery key and the sentries. With key shares, no single member is trusted with those, so
        they must come from the one that the operator has chosen.
        """
        return (self.inviter,) if self.has_shares else self.members


def format_invitation(invitation: Invitation) -> str:
    # zlib halves the fingerprints, and its checksum reveals a word that was not copied in full.
    packed = zlib.compress(msgspec.msgpack.encode(invitation))
    return _PREFIX + base64.b32encode(packed, padded=False).decode().lower()


def parse_invitation(text: str) -> Invitation:
    """Parse an invitation, which a terminal or an email may have wrapped. Raises `ValueError`."""
    word = "".join(text.split()).strip("\"'`")
    if not word.startswith(_PREFIX):
        raise ValueError(f"expected the word starting with {_PREFIX} that `cmkms cluster invite` prints on a member")
    with suppress(ValueError, zlib.error, msgspec.DecodeError):
        unpacker = zlib.decompressobj()
        content = unpacker.decompress(
            base64.b32decode(word.removeprefix(_PREFIX), casefold=True, padded=False), _MAX_BYTES
        )
        invitation = msgspec.msgpack.decode(content, type=Invitation)
        has_fingerprints = bool(invitation.lines) and all(member.pin for member in invitation.members)
        has_chains = bool([*map(parse_chain_id, invitation.keys)])
        if unpacker.eof and has_fingerprints and has_chains:
            return invitation
    raise ValueError("the invitation is incomplete or damaged; copy it again")


class JoinRecord(Struct, frozen=True):
    """What a new host knows about its admission. `line` is its own entry, for `cmkms cluster add`."""

    line: str
    invitation: Invitation

    @property
    def problem(self) -> AwaitsSettings:
        return AwaitsSettings(self.invitation.inviter.id, self.line)


def save_join_record(home: Home, record: JoinRecord) -> None:
    write_durably(home.pending_join_file, msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def pending_join(home: Home) -> JoinRecord | None:
    """Return the record of a home that is waiting for its settings. Raises `OperatorError` if it is damaged."""
    try:
        return _read(home.pending_join_file)
    except ValueError:
        raise OperatorError(f"{home.pending_join_file} is damaged; repeat `cmkms init --join INVITATION`") from None


def awaited_admission(home: Home) -> AwaitsAdmission | None:
    """Return what a home is waiting for if it has received its settings, but has never had an active guard."""
    with suppress(ValueError, OperatorError):
        record = _read(home.finished_join_file)
        if record is not None and not any(home.markers_dir.glob("*.json")):
            return AwaitsAdmission(record.invitation.inviter.id)
    return None


def _read(file: Path) -> JoinRecord | None:
    if not os.path.lexists(file):
        return None
    return read_json_as(read_bounded(file, _MAX_BYTES), JoinRecord)


def finish_join(home: Home) -> None:
    """Record that the settings have arrived, after which the home never accepts any again."""
    rename_durably(home.pending_join_file, home.finished_join_file)
