"""Describe how two configurations or two sets of releases differ, without revealing any values."""

from collections.abc import Iterator, Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from cmkms.secrets.config import Service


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
    settings: tuple[tuple[str, object, object], ...] = (
        ("the token issuer", old.tokens, new.tokens),
        ("the recovery key", old.settings["recovery"], new.settings["recovery"]),
        ("the resharing interval", old.interval, new.interval),
        ("the trusted proxies", old.trusted_proxies, new.trusted_proxies),
    )
    for subject, before, after in settings:
        if before != after:
            yield Difference(subject, Edit.CHANGED)


def differences(subject: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[Difference]:
    """Yield the entries that were added, removed or changed, each described as `subject` followed by its name."""
    for name in sorted({*old, *new}):
        if name not in old:
            yield Difference(f"{subject} {name}", Edit.ADDED)
        elif name not in new:
            yield Difference(f"{subject} {name}", Edit.REMOVED)
        elif old[name] != new[name]:
            yield Difference(f"{subject} {name}", Edit.CHANGED)
