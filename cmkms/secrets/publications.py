"""Publications, in which a developer sends an application's releases directly to the key servers.

Each publication replaces the previous one. It carries an increasing number and the signature of the application's known
developer, so nobody else can modify it, omit part of it or roll back to an earlier publication.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import pairwise
from typing import Annotated, Final
from urllib.parse import quote

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType
from nacl.signing import SigningKey

from cmkms.core.errors import ConfigError
from cmkms.keys.ed25519 import verify
from cmkms.secrets.access import Access, Published
from cmkms.secrets.differences import differences
from cmkms.secrets.encoding import decoded, digest_of, signed_fields
from cmkms.secrets.releases import MAX_NAME, Release, ReleaseFile, by_image
from cmkms.secrets.toml_tables import read_text

MAX_PUBLICATION_BYTES: Final = 4 * 1024 * 1024
"""Upper bound on a publication, the same as for the key servers' configuration file."""
_MAX_CHANGES: Final = 1000
"""The number of history entries kept per application."""
_MAX_EARLIER: Final = 32
_MAX_EARLIER_BYTES: Final = 128 * 1024
"""Bounds on the superseded publications that are kept per application, which prove the recent history to a peer."""


class ReleaseChange(Struct, frozen=True):
    """The changes made by one publication."""

    number: int
    """The publication's Unix time, by the developer's clock."""
    by: str
    """The developer's key, in hex."""
    what: tuple[str, ...]


class Publication(Struct, frozen=True, dict=True):
    """The body of `POST /releases`. `releases` is TOML with `[[release]]` tables; `signature` is Ed25519, in hex."""

    app_id: Annotated[str, Meta(min_length=1, max_length=MAX_NAME)]
    number: Annotated[int, Meta(ge=1, lt=1 << 53)]
    releases: str
    signature: str

    @cached_property
    def parsed(self) -> tuple[Release, ...]:
        """The releases. Raises `ConfigError` if they are invalid."""
        releases = read_text(self.releases, ReleaseFile, "releases file").release
        if any(release.app_id != self.app_id for release in releases):
            raise ConfigError(f"releases file: all releases must be for {self.app_id}")
        return releases

    def is_signed_by(self, key: bytes) -> bool:
        signed = signed_fields("cmkms releases", self.app_id, self.number, self.releases)
        # `fromhex` ignores whitespace, so without `isalnum`, anyone could pad a valid signature to inflate it.
        return self.signature.isalnum() and verify(key, signed, decoded(bytes.fromhex, self.signature))


class PublicationAccepted(Struct, frozen=True):
    """The response to a `Publication`."""

    operator: str
    number: int

    @property
    def common(self) -> object:
        return self.number


class ReleaseHistory(Struct, frozen=True):
    """The response to `GET /history/APP`."""

    operator: str
    changes: tuple[ReleaseChange, ...]
    access: Access | None = None

    @property
    def common(self) -> object:
        return self.changes


def latest_number(changes: Iterable[ReleaseChange]) -> int:
    """Return the number of the last publication in a history, or 0 if it is empty."""
    return max((change.number for change in changes), default=0)


def history_path(app_id: str) -> str:
    return f"/history/{quote(app_id, safe='')}"


def read_releases(text: str) -> tuple[Release, ...]:
    """Parse a TOML file that holds one application's releases, or raise `ConfigError`."""
    releases = read_text(text, ReleaseFile, "releases file").release
    names = sorted({release.app_id for release in releases})
    if len(names) != 1:
        raise ConfigError(
            f"releases file: expected releases for exactly one application, but found {', '.join(names) or 'none'}"
        )
    return releases


def publish(text: str, number: int, key: bytes) -> Publication:
    """Sign a TOML file that holds one application's releases. Raises `ConfigError` if it is invalid."""
    app_id = read_releases(text)[0].app_id
    signature = SigningKey(key).sign(signed_fields("cmkms releases", app_id, number, text)).signature.hex()
    return Publication(app_id, number, text, signature)


class Revocation(Struct, frozen=True):
    """The record that a publication has ended. It is stored as an object, whose fields are ignored."""


class PublicationLog(Struct, frozen=True, dict=True):
    """Everything that a key server keeps of one application's publications, oldest first."""

    newest: Publication
    changes: Annotated[tuple[ReleaseChange, ...], Meta(max_length=_MAX_CHANGES)]
    earlier: Annotated[tuple[Publication, ...], Meta(max_length=_MAX_EARLIER)] = ()
    revocation: Revocation | UnsetType = UNSET
    """Set once `newest` is revoked. It is omitted until then, which keeps the `digest` of a stored log stable."""

    @cached_property
    def signers(self) -> Mapping[Publication, str]:
        """The publications, each with the hex-encoded key that the history names as its signer."""
        keys = {change.number: change.by for change in self.changes}
        return {publication: keys.get(publication.number, "") for publication in (*self.earlier, self.newest)}

    @property
    def signer(self) -> bytes:
        """The key that signed the newest publication."""
        return decoded(bytes.fromhex, self.signers[self.newest])

    @property
    def releases(self) -> tuple[Release, ...]:
        """The releases of the newest publication, unless it is revoked."""
        return () if self.revocation else self.newest.parsed

    @cached_property
    def published(self) -> Published:
        summaries = tuple(release.summary for release in self.releases)
        return Published(self.newest.number, self.signer, summaries, bool(self.revocation))

    @cached_property
    def version(self) -> str:
        """A digest that is equal on all servers that give the application the same releases."""
        return digest_of([self.newest.number, self.newest.releases])

    @cached_property
    def digest(self) -> str:
        return digest_of(self)


def build_log(signers: Mapping[Publication, str], known: Iterable[ReleaseChange]) -> PublicationLog:
    """Return the log of these publications. It does not depend on the order in which they arrived.

    Args:
        signers: At least one publication, each with its signer's key in hex.
        known: History entries, which are used where there are no longer two publications to compare. If several have
            the same number, the last one counts.
    """
    # Two publications may have the same number. Sorting by content too makes all servers keep the same one, the last.
    ranked = sorted(signers, key=lambda publication: (publication.number, publication.releases, publication.signature))
    publications = {publication.number: publication for publication in ranked}
    *earlier, newest = publications.values()
    known_changes = {change.number: change for change in known if 0 < change.number <= newest.number}
    history = _build_history(publications, signers, known_changes)
    return PublicationLog(newest, history, _newest_that_fit(earlier))


def _build_history(
    publications: Mapping[int, Publication], signers: Mapping[Publication, str], known: Mapping[int, ReleaseChange]
) -> tuple[ReleaseChange, ...]:
    """Return the latest history entries, oldest first. `publications` and `known` are keyed by number."""
    changes = dict(known)
    numbers = sorted({*changes, *publications})
    previous_releases = dict[str, Release]()
    for previous_number, number in pairwise([0, *numbers]):
        publication = publications.get(number)
        if publication is None:  # Only its history entry is left.
            continue
        releases = by_image(publication.parsed)
        # The changes can be computed only if we still have the preceding publication, or if there was none. Otherwise,
        # prefer an entry that was computed earlier.
        is_first = previous_number == 0
        can_compare = is_first or previous_number in publications
        if can_compare or number not in changes:
            edits = tuple(map(str, differences("the release for", previous_releases, releases)))
        else:
            edits = changes[number].what
        changes[number] = ReleaseChange(number, signers[publication], edits)
        previous_releases = releases
    return tuple(changes[number] for number in sorted(changes)[-_MAX_CHANGES:])


def _newest_that_fit(superseded: list[Publication]) -> tuple[Publication, ...]:
    """Return the newest superseded publications that fit within the limits on count and size, oldest first."""
    kept = list[Publication]()
    total_bytes = 0
    for publication in reversed(superseded[-_MAX_EARLIER:]):
        total_bytes += len(msgspec.json.encode(publication))
        if total_bytes > _MAX_EARLIER_BYTES:
            break
        kept.insert(0, publication)
    return tuple(kept)
