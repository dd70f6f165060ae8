"""Describe how two configurations or two sets of releases differ, without revealing any values."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from cmkms.secrets.config import Service
from cmkms.secrets.releases import by_image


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
        there, here = (by_image(some.releases.get(app, ())) for some in (old, new))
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
