"""The publications that a key server has stored, and the rules for adding to them.

1. A publication counts if it is signed by the developer key that this server has pinned, whoever delivers it.
2. It stays in effect when that key changes, until the new key publishes. A server that joins in between has no key
   to check it with, so it also counts if the servers that hold it could read every secret anyway.
3. Old history entries have no signature and no effect on applications. A majority of the servers is enough for them.

The newest publication is served, unless the application has left `[developers]` since. `revocation.py` says how a
server learns of that from its peers.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from cmkms.core.errors import CmkmsError, DiskError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.monitoring.logs import Log
from cmkms.secrets.access import Access
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import digest_of
from cmkms.secrets.publications import Publication, PublicationLog, ReleaseChange, Revocation, build_log
from cmkms.secrets.releases import Release, check_distinct
from cmkms.secrets.server.revocation import is_revoked_by_peers

REVOCATIONS_FILE: Final = "revocations.json"
"""A second record of the revocations, by application and publication number, stored beside the logs.

It also remembers those of superseded publications, and any that are missing from a stored log.
"""
_MAX_BYTES: Final = 64 * 1024 * 1024

_log: Final = Log()


class PublishedReleases:
    """The releases that developers have published, stored in this key server's home directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._revocations_path = path.with_name(REVOCATIONS_FILE)
        stored = _read_file(path, dict[str, PublicationLog])
        self._revocations = _read_file(self._revocations_path, dict[str, dict[int, Revocation]])
        self._logs = dict[str, PublicationLog]()
        for app, log in stored.items():
            # Restore any revocation that an earlier build has dropped from the log.
            revocation = self._revocations.get(app, {}).get(log.newest.number, log.revocation)
            self._logs[app] = replace(log, revocation=revocation)
        # If the two files disagree about a revocation, the next `save` brings them into line.
        self._is_saved = self._logs == stored and self._revocations == self._revocations_of(self._logs)

    @property
    def logs(self) -> Mapping[str, PublicationLog]:
        """All logs by application, including the revoked ones."""
        return self._logs

    @property
    def revoked_numbers(self) -> dict[str, tuple[int, ...]]:
        """The numbers of the revoked publications by application, including those that have been superseded."""
        return {app: tuple(revocations) for app, revocations in self._revocations.items()}

    def digest(self) -> str:
        return digest_of(versions_in_effect(self._logs))

    def is_suspended(self, service: Service) -> bool:
        """Return True if publications are neither served nor revoked, because the file has no `[developers]` table."""
        return not service.has_developers_table and bool(versions_in_effect(self._logs))

    def releases(self, app_id: str, service: Service) -> Sequence[Release]:
        """Return the releases that an application gets."""
        if app_id in service.developers and app_id in self._logs:
            return self._logs[app_id].releases
        return service.built_in.get(app_id, ())

    def access(self, app_id: str, service: Service) -> Access:
        """Return everything that determines who gets an application's secrets, in a form that may be made public."""
        log = self._logs.get(app_id)
        stored = Access(
            pinned=service.pinned_key(app_id),
            published=log.published if log else None,
            revoked=tuple(self._revocations.get(app_id, ())),
        )
        access = stored.once_installed(app_id, service)
        return replace(access, listed=service.unapproved_developers.get(app_id, access.listed))

    def apply_config(self, service: Service) -> None:
        """Revoke the publications that a new configuration ends. This takes effect even if `save` then fails."""
        for app, log in self._logs.items():
            if service.has_dropped(app):
                self._revoke(log)

    def save(self) -> None:
        """Write any revocations that are not on disk yet, or raise `DiskError`."""
        if not self._is_saved:
            self._write(self._logs)

    def changes(self, app_id: str) -> tuple[ReleaseChange, ...]:
        return self._logs[app_id].changes if app_id in self._logs else ()

    def accept(self, new: Publication, service: Service) -> bool:
        """Store a developer's publication, and return True if it is new.

        Raises:
            OperatorError: If the publication is invalid or outdated.
            DiskError: If it cannot be stored.
        """
        if new.app_id not in service.developers:
            raise OperatorError(f"the key servers have no [developers] key for {new.app_id}")
        stored_log = self._logs.get(new.app_id)
        signer = self._verify(new, service)
        # Sending the newest publication again is harmless, but any other must have a higher number.
        if stored_log is not None and new.number <= stored_log.newest.number and new != stored_log.newest:
            raise OperatorError(
                f"the key servers already have newer releases for {new.app_id} (number {stored_log.newest.number})"
            )
        log = self._extended_log(new.app_id, {new: signer}, changes=())
        if log.revocation:
            raise OperatorError(f"this publication for {new.app_id} has been revoked; publish the releases again")
        return self._store(log)

    def merge(
        self,
        app_id: str,
        peers: Mapping[str, PublicationLog],
        service: Service,
        can_vouch: Callable[[AbstractSet[str]], bool],
    ) -> bool:
        """Add the trustworthy parts of the peers' logs to ours, and return True if there are new releases to serve.

        `peers` holds each key server's log for the application. `can_vouch` tells whether a set of key servers could
        together read every secret, so that we may take their word. May raise `DiskError`.
        """
        local_log = self._logs.get(app_id)
        new_publications = self._new_publications(app_id, peers, service, can_vouch)
        changes = _credible_changes(peers, service, can_vouch)
        if not (local_log or new_publications):
            return False
        merged_log = self._extended_log(app_id, new_publications, changes)
        is_revoked = is_revoked_by_peers(merged_log, local_log, peers.values(), service)
        try:
            if is_revoked or merged_log.revocation:
                return self._store(replace(merged_log, revocation=Revocation()))
            # If our configuration file lacks the application, the file may be the outdated one. Neither store nor
            # revoke the publication, so that a later round can decide.
            if app_id not in service.developers:
                return False
            return self._store(merged_log)
        finally:
            # If the merged log was not stored, ours is still being served. Revoke it if it is now known to be outdated.
            if local_log and self._logs[app_id] is local_log:
                is_superseded = merged_log.newest.number > local_log.newest.number
                if is_revoked or is_superseded:
                    self._revoke(local_log)

    def mark_revoked(self, app_id: str, number: int) -> None:
        """Mark a superseded publication as revoked in the history, and ignore any other. May raise `DiskError`."""
        recorded = self._revocations.get(app_id, {})
        if number in recorded:
            return
        superseded = self.changes(app_id)[:-1]
        if any(change.number == number for change in superseded):
            self._write_revocations(self._revocations | {app_id: recorded | {number: Revocation()}})

    def _new_publications(
        self,
        app_id: str,
        peers: Mapping[str, PublicationLog],
        service: Service,
        can_vouch: Callable[[AbstractSet[str]], bool],
    ) -> dict[Publication, str]:
        """Return the peers' publications that we lack and can trust, each with its signer's key in hex.

        We trust one if enough key servers vouch for it, or if the developer key that we have pinned has signed it.
        """
        stored = self._logs[app_id].signers if app_id in self._logs else {}
        new = dict[Publication, str]()
        holders_by_publication = servers_by_item(peers, lambda log: log.signers.items())
        for (publication, signer), holders in holders_by_publication.items():
            if publication.app_id != app_id or publication in stored:
                continue
            with suppress(OperatorError):  # It is malformed, or fails verification.
                if can_vouch(holders) and publication.parsed:  # `parsed` raises if the releases are invalid.
                    new[publication] = signer
                else:
                    new[publication] = self._verify(publication, service)
        return new

    def _verify(self, new: Publication, service: Service) -> str:
        """Return the pinned key in hex if it has signed these releases and they are valid, or raise `OperatorError`."""
        developer = service.pinned_key(new.app_id)
        if not new.is_signed_by(developer):
            raise OperatorError(f"the releases for {new.app_id} are not signed by its developer")
        check_distinct(new.parsed, service.admits_tokens)
        # Check against one application at a time, so that a conflict between two others cannot block this developer.
        for app in self._logs.keys() - {new.app_id}:
            check_distinct([*self.releases(app, service), *new.parsed], service.admits_tokens)
        return developer.hex()

    def _extended_log(
        self, app_id: str, signers: Mapping[Publication, str], changes: Iterable[ReleaseChange]
    ) -> PublicationLog:
        """Return the stored log with these publications and history entries added.

        It stays revoked unless they include a publication with a higher number.
        """
        stored_log = self._logs.get(app_id)
        if stored_log is None:
            return build_log(signers, changes)
        log = build_log({**stored_log.signers, **signers}, [*stored_log.changes, *changes])
        if log.newest.number == stored_log.newest.number:
            return replace(log, revocation=stored_log.revocation)
        return log

    def _store(self, log: PublicationLog) -> bool:
        """Write a log, and return True if it has new releases to serve."""
        stored_log = self._logs.get(log.newest.app_id)
        if log != stored_log:
            self._write(self._logs | {log.newest.app_id: log})
            was_revoked = stored_log is not None and bool(stored_log.revocation)
            if log.revocation and not was_revoked:
                _log_revocation(log)
        if log.revocation:
            return False
        return stored_log is None or log.version != stored_log.version

    def _revoke(self, log: PublicationLog) -> None:
        if not log.revocation:
            self._logs = self._logs | {log.newest.app_id: replace(log, revocation=Revocation())}
            self._is_saved = False
            _log_revocation(log)

    def _write(self, logs: dict[str, PublicationLog]) -> None:
        data = msgspec.json.encode(logs)
        if len(data) > _MAX_BYTES:
            raise DiskError(f"the published releases of all applications would exceed {_MAX_BYTES} bytes")
        self._write_revocations(self._revocations_of(logs))
        write_durably(self._path, data)
        self._logs = logs
        self._is_saved = True

    def _write_revocations(self, revocations: dict[str, dict[int, Revocation]]) -> None:
        if revocations != self._revocations:
            write_durably(self._revocations_path, msgspec.json.encode(revocations))
            self._revocations = revocations

    def _revocations_of(self, logs: Mapping[str, PublicationLog]) -> dict[str, dict[int, Revocation]]:
        """Return the revocations to store for these logs, by application and publication number.

        Those of superseded publications are kept only while they appear in the history.
        """
        by_app = defaultdict[str, dict[int, Revocation]](dict)
        for app, log in logs.items():
            recorded = self._revocations.get(app)
            if recorded:
                superseded = log.changes[:-1]
                by_app[app] = {change.number: Revocation() for change in superseded if change.number in recorded}
            if log.revocation:
                by_app[app][log.newest.number] = log.revocation
        return {app: revocations for app, revocations in by_app.items() if revocations}


def _credible_changes(
    peers: Mapping[str, PublicationLog], service: Service, can_vouch: Callable[[AbstractSet[str]], bool]
) -> list[ReleaseChange]:
    """Return the history entries, which are unsigned, that a majority has or that enough servers vouch for."""
    changes = []
    for change, holders in servers_by_item(peers, lambda log: log.changes).items():
        is_majority = 2 * len(holders) > len(service.operators)
        if is_majority or can_vouch(holders):
            changes.append(change)
    return changes


def _read_file[T](path: Path, form: type[dict[str, T]]) -> dict[str, T]:
    try:
        return read_json_as(read_bounded(path, _MAX_BYTES), form)
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise CmkmsError(f"cannot read {path}: {error}") from None


def versions_in_effect(logs: Mapping[str, PublicationLog]) -> dict[str, str]:
    return {app: log.version for app, log in logs.items() if not log.revocation}


def _log_revocation(log: PublicationLog) -> None:
    _log.warning("a publication has been revoked", app=log.newest.app_id, number=log.newest.number)


def servers_by_item[P, T](peers: Mapping[str, P], items: Callable[[P], Iterable[T]]) -> dict[T, set[str]]:
    """Return the key servers that have each item. `items` lists them in what one server has sent."""
    holders = defaultdict[T, set[str]](set)
    for server, sent in peers.items():
        for item in items(sent):
            holders[item].add(server)
    return holders
