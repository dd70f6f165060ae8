"""Releases that a developer publishes directly to the key servers, without involving their operators.

Each publication replaces the previous one. It carries an increasing number and the signature of the application's known
developer, so nobody else can modify it, omit part of it or roll back to an earlier publication.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError, ConfigError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json, read_json_as
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import decoded, to_base64
from cmkms.secrets.releases import MAX_NAME, Release, ReleaseFile, by_application
from cmkms.secrets.toml_tables import read_text

_MAX_BYTES: Final = 64 * 1024 * 1024
MAX_PUBLICATION_BYTES: Final = 4 * 1024 * 1024
"""Upper bound on a publication, the same as for the key servers' configuration file."""
_MAX_CHANGES: Final = 1000
"""The number of history entries kept per application."""


class ReleaseChange(Struct, frozen=True):
    """The changes made by one publication.

    Attributes:
        number: The publication's Unix time, by the developer's clock.
        by: The developer's key, in hex.
    """

    number: int
    by: str
    what: tuple[str, ...]


class Publication(Struct, frozen=True):
    """The body of `POST /releases`. `releases` is TOML with `[[release]]` tables; `signature` is Ed25519, in hex."""

    app_id: Annotated[str, Meta(min_length=1, max_length=MAX_NAME)]
    number: Annotated[int, Meta(ge=1, lt=1 << 53)]
    releases: str
    signature: str

    def read(self) -> tuple[Release, ...]:
        """Parse and return the releases, or raise `ConfigError`."""
        found = read_text(self.releases, ReleaseFile, "releases file").release
        if any(release.app_id != self.app_id for release in found):
            raise ConfigError(f"releases file: all releases must be for {self.app_id}")
        return found

    def is_signed_by(self, key: bytes) -> bool:
        signed = _statement("cmkms releases", self.app_id, self.number, self.releases)
        return verify(key, signed, decoded(bytes.fromhex, self.signature))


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

    @property
    def common(self) -> object:
        return self.changes


class _Stored(Struct, frozen=True):
    newest: Publication
    changes: tuple[ReleaseChange, ...]


def publish(text: str, number: int, key: bytes) -> Publication:
    """Sign a TOML file that holds one application's releases. Raises `ConfigError` if it is invalid."""
    names = sorted({release.app_id for release in read_text(text, ReleaseFile, "releases file").release})
    if len(names) != 1:
        raise ConfigError(
            f"releases file: expected releases for exactly one application, but found {', '.join(names) or 'none'}"
        )
    signature = SigningKey(key).sign(_statement("cmkms releases", names[0], number, text)).signature.hex()
    return Publication(names[0], number, text, signature)


def _statement(*fields: object) -> bytes:
    return json.dumps(fields).encode()


class PublishedReleases:
    """The releases that developers have published to this key server, stored in its home directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            self._stored = read_json_as(read_bounded(path, _MAX_BYTES), dict[str, _Stored])
        except FileNotFoundError:
            self._stored = {}
        except ValueError as error:
            raise CmkmsError(f"cannot read {path}: {error}") from None

    @property
    def newest(self) -> list[Publication]:
        return [stored.newest for stored in self._stored.values()]

    def releases(self, developers: Mapping[str, bytes]) -> dict[str, tuple[Release, ...]]:
        return {
            app: stored.newest.read()
            for app, stored in self._stored.items()
            if app in developers and stored.newest.is_signed_by(developers[app])
        }

    def changes(self, app_id: str) -> tuple[ReleaseChange, ...]:
        return self._stored[app_id].changes if app_id in self._stored else ()

    def accept(self, new: Publication, service: Service) -> bool:
        """Store a publication, and return True if it is new.

        Raises:
            OperatorError: If the publication is invalid.
            DiskError: If it cannot be stored.
        """
        developer = service.developers.get(new.app_id)
        if developer is None:
            raise OperatorError(f"the key servers have no [developers] key for {new.app_id}")
        found = new.read()
        if not new.is_signed_by(developer):
            raise OperatorError(f"the releases for {new.app_id} are not signed by its developer")
        last = self._stored.get(new.app_id)
        if last is not None and new.number <= last.newest.number:
            if new == last.newest:
                return False
            raise OperatorError(
                f"the key servers already have newer releases for {new.app_id} (number {last.newest.number})"
            )
        others = service.releases | self.releases(service.developers)
        rest = (release for app, several in others.items() if app != new.app_id for release in several)
        by_application([*rest, *found], Path("releases file"), unambiguous=service.tokens is not None)
        before = {release.image_digest: release for release in last.newest.read()} if last else {}
        after = {release.image_digest: release for release in found}
        change = ReleaseChange(
            new.number, developer.hex(), tuple(map(str, differences("the release for", before, after)))
        )
        earlier = last.changes if last else ()
        stored = self._stored | {new.app_id: _Stored(new, (*earlier, change)[-_MAX_CHANGES:])}
        write_durably(self._path, msgspec.json.encode(stored))
        self._stored = stored
        return True


# ------------------------------------------------------------------------------------------------------- developer keys


def hand_over(app_id: str, key: bytes, successor: bytes) -> str:
    """Sign a developer key rotation from private `key` to public `successor`. The signature is in base64."""
    return to_base64(SigningKey(key).sign(_statement("cmkms developer", app_id, successor.hex())).signature)


class Developers:
    """The developer keys that this server has pinned on first use (TOFU), stored in its home directory.

    Whoever maintains the shared configuration file could substitute another key. A pinned key is therefore replaced
    only with its own signature, or by the operators of a threshold of key servers.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def judge(self, new: Service, last: Service | None) -> tuple[Service, list[str]]:
        """Return the accepted part of a new configuration, and the applications whose new developer key was refused.

        Those applications keep their previous releases. May raise `DiskError`.
        """
        accepted, refused = self._read(), list[str]()
        on_disk = dict(accepted)
        for app in sorted({*new.developers} | ({*accepted} & {*new.releases})):
            key = new.developers.get(app, b"")
            if app not in accepted or accepted[app] == key or _is_handed_over(app, accepted[app], key, new.handed_over):
                accepted[app] = key
            else:
                refused.append(app)
        if accepted != on_disk:
            self._write(accepted)
        before = last.releases if last else {}
        releases = {app: before.get(app, ()) if app in refused else some for app, some in new.releases.items()}
        developers = {app: key for app, key in accepted.items() if app in new.developers or app in refused}
        return replace(new, releases=releases, developers=developers), refused

    def accept(self, app_id: str, key: bytes) -> None:
        """Pin `key` for an application. An empty key removes the need for signatures. May raise `DiskError`."""
        accepted = self._read()
        accepted.pop(app_id, None)
        self._write(accepted | ({app_id: key} if key else {}))

    def _read(self) -> dict[str, bytes]:
        try:
            accepted = read_json(read_bounded(self.path, MAX_PUBLICATION_BYTES))
            return {app: bytes.fromhex(key) for app, key in accepted.items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise CmkmsError(f"cannot read {self.path}: {error}") from None

    def _write(self, accepted: Mapping[str, bytes]) -> None:
        write_durably(self.path, json.dumps({app: key.hex() for app, key in accepted.items()}).encode())


def _is_handed_over(app_id: str, key: bytes, successor: bytes, signatures: Mapping[str, bytes]) -> bool:
    return bool(successor) and verify(
        key, _statement("cmkms developer", app_id, successor.hex()), signatures.get(app_id, b"")
    )


class Edit(StrEnum):
    """The kind of change to one configuration entry."""

    ADDED = "added"
    REMOVED = "removed"
    CHANGED = "changed"


class Difference(Struct, frozen=True):
    """One difference between two versions of the configuration file."""

    subject: str
    edit: Edit
    is_developer_key: bool = False

    def __str__(self) -> str:
        return f"{self.subject}: {self.edit}"


def changes(old: Service, new: Service) -> Iterator[Difference]:
    """Yield the differences between two configurations, without revealing any values."""
    yield from differences("key server", old.operators, new.operators)
    for difference in differences("the developer key for", old.developers, new.developers):
        yield replace(difference, is_developer_key=True)
    for app in sorted({*old.releases, *new.releases}):
        there, here = ({release.image_digest: release for release in some.releases.get(app, ())} for some in (old, new))
        yield from differences(f"{app}: the release for", there, here)
    settings: tuple[tuple[str, object, object], ...] = (
        ("the token issuer", old.tokens, new.tokens),
        ("the recovery key", old.recovery_key, new.recovery_key),
        ("the resharing interval", old.interval, new.interval),
        ("the trusted proxies", old.trusted_proxies, new.trusted_proxies),
    )
    for what, before, after in settings:
        if before != after:
            yield Difference(what, Edit.CHANGED)


def differences(what: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[Difference]:
    for name in sorted({*old, *new}):
        if old.get(name) != new.get(name):
            edit = Edit.ADDED if name not in old else Edit.REMOVED if name not in new else Edit.CHANGED
            yield Difference(f"{what} {name}", edit)
