"""The publications that a key server has stored, and the rules for adding to them.

1. A publication counts if it is signed by the developer key that this server has pinned, whoever delivers it.
2. It stays in effect when that key changes, until the new key signs releases. A server that joins in between has no key
   to check it with, so it also counts if the servers that hold it could read every secret anyway.
3. Old history entries have no signature and no effect on applications. A majority of the servers is enough for them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from cmkms.core.errors import CmkmsError, DiskError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.secrets.config import Service
from cmkms.secrets.publications import Publication, PublicationLog, ReleaseChange, build_log, digest_of
from cmkms.secrets.releases import Release, by_application

_MAX_BYTES: Final = 64 * 1024 * 1024

_T = TypeVar("_T")


class PublishedReleases:
    """The releases that developers have published, stored in this key server's home directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            self._logs = read_json_as(read_bounded(path, _MAX_BYTES), dict[str, PublicationLog])
        except FileNotFoundError:
            self._logs = {}
        except ValueError as error:
            raise CmkmsError(f"cannot read {path}: {error}") from None

    def logs(self, service: Service) -> dict[str, PublicationLog]:
        """Return the logs that are in effect, by application."""
        return {app: log for app, log in self._logs.items() if self._is_in_effect(app, service)}

    def digest(self, service: Service) -> str:
        return digest_of({app: log.version for app, log in self.logs(service).items()})

    def releases(self, app_id: str, service: Service) -> Sequence[Release]:
        """Return an application's releases, preferring those published by its developer to those in the file."""
        published = self._logs[app_id].newest.parsed if self._is_in_effect(app_id, service) else ()
        return published or service.releases.get(app_id, ())

    def _is_in_effect(self, app_id: str, service: Service) -> bool:
        log, developer = self._logs.get(app_id), service.developers.get(app_id)
        if log is None or developer is None:
            return False
        # Any releases in the file are signed by the current key, so they supersede a former key's publication.
        return log.signers[log.newest] == developer.hex() or not service.releases.get(app_id)

    def changes(self, app_id: str) -> tuple[ReleaseChange, ...]:
        return self._logs[app_id].changes if app_id in self._logs else ()

    def accept(self, new: Publication, service: Service) -> bool:
        """Store a developer's publication, and return True if it is new.

        Raises:
            OperatorError: If the publication is invalid or outdated.
            DiskError: If it cannot be stored.
        """
        last = self._logs.get(new.app_id)
        signer = self._verify(new, service)
        if last is not None and new.number <= last.newest.number and new != last.newest:
            raise OperatorError(
                f"the key servers already have newer releases for {new.app_id} (number {last.newest.number})"
            )
        return self._add(new.app_id, {new: signer}, ())

    def merge(
        self,
        app_id: str,
        peers: Mapping[str, PublicationLog],
        service: Service,
        can_vouch: Callable[[AbstractSet[str]], bool],
    ) -> bool:
        """Store whatever counts in the logs of `peers`, and return True if the releases have changed.

        `can_vouch` tells whether a set of key servers is enough for rule 2. May raise `DiskError`.
        """
        local, new = self._logs.get(app_id), dict[Publication, str]()
        for (publication, signer), holders in _holders(peers, lambda log: log.signers.items()).items():
            if publication.app_id == app_id and not (local and publication in local.signers):
                with suppress(OperatorError):
                    is_vouched_for = can_vouch(holders) and publication.parsed
                    new[publication] = signer if is_vouched_for else self._verify(publication, service)
        changes = [
            change
            for change, holders in _holders(peers, lambda log: log.changes).items()
            if 2 * len(holders) > len(service.operators) or can_vouch(holders)
        ]
        return bool(local or new) and self._add(app_id, new, changes)

    def _verify(self, new: Publication, service: Service) -> str:
        """Return the pinned key in hex if it has signed these releases and they are valid, or raise `OperatorError`."""
        developer = service.developers.get(new.app_id)
        if developer is None:
            raise OperatorError(f"the key servers have no [developers] key for {new.app_id}")
        if not new.is_signed_by(developer):
            raise OperatorError(f"the releases for {new.app_id} are not signed by its developer")
        others = {*service.releases, *self._logs} - {new.app_id}
        # The other applications' releases are not this developer's to fix, so they are not compared with each other.
        for rest in ((), *(self.releases(app, service) for app in others)):
            by_application([*rest, *new.parsed], Path("releases file"), unambiguous=service.tokens is not None)
        return developer.hex()

    def _add(self, app_id: str, signers: Mapping[Publication, str], changes: Iterable[ReleaseChange]) -> bool:
        last = self._logs.get(app_id)
        log = build_log({**(last.signers if last else {}), **signers}, [*self.changes(app_id), *changes])
        if log != last:
            logs = self._logs | {app_id: log}
            if len(data := msgspec.json.encode(logs)) > _MAX_BYTES:
                raise DiskError(f"the published releases of all applications would exceed {_MAX_BYTES} bytes")
            write_durably(self._path, data)
            self._logs = logs
        return last is None or log.version != last.version


def _holders(
    peers: Mapping[str, PublicationLog], items: Callable[[PublicationLog], Iterable[_T]]
) -> dict[_T, set[str]]:
    """Return the key servers that have each item."""
    holders = defaultdict[_T, set[str]](set)
    for server, log in peers.items():
        for item in items(log):
            holders[item].add(server)
    return holders
