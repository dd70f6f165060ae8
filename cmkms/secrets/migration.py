"""Publish the releases that a configuration file still holds, inline or in a signed file, reusing their ciphertexts.

A key server does not start with such a file, and accepts an application's publication only once its file lists the
developer. We therefore offer the publication several times a second while the operators install the new file, so that
each server has it a moment later.

A release in a file may be older than a publication, or left over from a lock-out. Neither must ever be published.
"""

import json
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import tomlkit
from nacl.signing import SigningKey

from cmkms.common.binary import inert
from cmkms.config.files import read_text_file
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError, UnavailableError
from cmkms.core.files import write_durably
from cmkms.keys.ed25519 import verify
from cmkms.secrets.access import Access
from cmkms.secrets.backup import REFUSALS
from cmkms.secrets.claims import explain_no_owner
from cmkms.secrets.client import KMSClient
from cmkms.secrets.config import DEV_CHAIN, read_service
from cmkms.secrets.encoding import decoded, from_base64, to_base64
from cmkms.secrets.publications import MAX_PUBLICATION_BYTES, Publication, latest_number, publish
from cmkms.secrets.releases import Release, ReleaseFile, check_distinct
from cmkms.secrets.toml_tables import read_table, read_text
from cmkms.signing.shares.shamir import usual_threshold

_OFFER_SECONDS: Final = 0.05
"""The pause between two rounds of offers."""
_TIMEOUT_SECONDS: Final = 3600.0
"""How long the operators have to install the new file."""


class Migration:
    """The releases in one configuration file, and one developer's part in publishing them."""

    def __init__(self, path: Path, key: bytes, client: KMSClient, say: Callable[[str], None]) -> None:
        """Read the file, or raise `ConfigError`. `say` receives a line for each step."""
        self._path = path
        self._key = key
        self._public_key = bytes(SigningKey(key).verify_key)
        self._client = client
        self._say = say
        self._service = read_service(path, DEV_CHAIN)
        self._document = tomlkit.parse(read_text_file(path, MAX_PUBLICATION_BYTES))
        self._pending = defaultdict[str, list[Release]](list)
        """The releases that are not known to be published, by application."""
        self._publications = dict[str, Publication]()
        """The publication to offer for each application that, according to the key servers, needs one."""
        self._accepted = defaultdict[str, set[str]](set)
        """The applications whose publication each key server has accepted, by URL."""
        self._obstacles = dict[str, str]()
        """Why each pending application could not be published at the last attempt."""
        self._reported_refusals = set[str]()
        self._sources = {path.resolve()}
        self._read_releases()
        self._unowned = self._pending.keys() - self._service.developers.keys()
        """The applications that need an entry in `[developers]`."""

    def _read_releases(self) -> None:
        """Move the releases from the document to `_pending`."""
        inline = tomlkit.dumps({"release": self._document.pop("release", [])})
        releases = read_text(inline, ReleaseFile, str(self._path)).release
        if signed_file := self._document.pop("releases", ""):
            signed_path = self._path.parent / str(signed_file)
            self._sources.add(signed_path.resolve())
            releases += read_table(signed_path, ReleaseFile).release
        check_distinct(releases, self._service.admits_tokens)
        for release in releases:
            where = f"{release.app_id}: the release for {release.image_digest}"
            developer = self._service.developers.get(release.app_id)
            if developer is None and release.signature:
                self._say(f"{where} is left out, because the application has left [developers]")
                continue
            # Otherwise, whoever maintains the file could get the developer to sign any image.
            if developer and not verify(developer, _signed_part(release), decoded(from_base64, release.signature)):
                raise ConfigError(f"{self._path}: {where} is not signed by its developer")
            if self._service.tokens and not self._service.admits_tokens(release):
                self._say(f"warning: {where} {explain_no_owner(self._service.owner_claims)}")
            elif self._service.tokens and not release.claims:  # No signature covers the difference from absent claims.
                self._say(f"warning: {where} has claims = {{}}, so anyone who runs that image gets its secrets")
            self._pending[release.app_id].append(release)

    def run(self, output: Path | None) -> None:
        """Publish this key's applications, or raise `OperatorError`.

        With `output`, the key also takes over those without a developer, and the new file is written there. Every
        application must then end up published.
        """
        if output and output.resolve() in self._sources:
            raise OperatorError(f"--output {output}: choose another file, since this one holds the releases")
        own_apps = {app for app in self._pending if self._service.developers.get(app) == self._public_key}
        if output:
            own_apps |= self._unowned
        self._advance(own_apps)
        if output:
            if others := ", ".join(sorted(self._publications.keys() - own_apps)):
                raise OperatorError(
                    f"{output} was not written, because it would cut off {others}. Each developer must first run this "
                    "command with their own key, without --output"
                )
            self._write(output)
            self._follow_installation(own_apps)
        # A developer who only does their part need not hear about the other applications.
        is_partial = own_apps and not output
        if missing := [app for app in self._pending if app in own_apps or not is_partial]:
            raise OperatorError("; ".join(f"{app} is not published: {self._obstacles[app]}" for app in missing))

    def _write(self, output: Path) -> None:
        # The new file may replace the only copy of the ciphertexts before they are published, so keep another.
        backup = output.with_name(f"{output.name}.unpublished")
        if self._pending:
            tables = _as_toml([*releases for releases in self._pending.values()])
            write_durably(backup, f"{self._document.as_string()}\n{tables}".encode())
        developers = self._document.setdefault("developers", {})
        developers.update(dict.fromkeys(sorted(self._unowned), to_base64(self._public_key)))
        write_durably(output, self._document.as_string().encode(), mode=0o644)
        self._say(f"Wrote {output}, which has no releases. Install it as kms.toml on every key server, one at a time.")
        if self._pending:
            self._say(
                f"Keep this command running meanwhile, so that it can publish {', '.join(self._pending)}. If it is "
                f"interrupted, run it again on {backup}. Delete that file once everything is published."
            )

    def _follow_installation(self, own_apps: set[str]) -> None:
        """Keep offering the publications, and say when a key server has them all, so that the next can get the file."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        finished = set[str]()
        while (remaining := own_apps & self._pending.keys()) and time.monotonic() < deadline:
            for url, accepted in self._accepted.items():
                if remaining <= accepted and url not in finished:
                    finished.add(url)
                    self._say(f"{url} has the releases; go on to the next key server.")
            time.sleep(_OFFER_SECONDS)
            self._advance(own_apps)

    def _advance(self, own_apps: set[str]) -> None:
        """Make one attempt at every pending application."""
        for app in list(self._pending):
            try:
                outcome = self._settle(app, is_own=app in own_apps)
            except UnavailableError as error:  # Every other application would run into the same timeout.
                self._obstacles = dict.fromkeys(self._pending, str(error))
                return
            except CmkmsError as error:
                self._obstacles[app] = str(error)
            else:
                self._say(f"{app}: {outcome}")
                del self._pending[app]

    def _settle(self, app: str, *, is_own: bool) -> str:
        """Publish an application if it needs that, and describe the outcome. Raises `CmkmsError` until that is done."""
        if app not in self._publications:
            changes, reports = self._client.get_history_and_access(app)
            if changes and not self._has_given_way_to_file(app, reports.values()):
                if not any(report.listed for report in reports.values()):
                    self._unowned.discard(app)  # It has been locked out, and must not be listed again.
                return "already has a publication, so its releases in the file are ignored"
            text = _as_toml(self._pending[app])
            self._publications[app] = publish(text, max(int(time.time()), latest_number(changes) + 1), self._key)
        if not is_own:
            remedy = "its developer must run this command" if app in self._service.developers else "add --output"
            raise OperatorError(remedy)
        results = self._client.offer(self._publications[app])
        errors = []
        for url, result in results.items():
            if isinstance(result, CmkmsError):
                errors.append(result)
                self._report_missing_backup(url, str(result))
            else:
                self._accepted[url].add(app)
        if len(results) - len(errors) < usual_threshold(len(results)):
            raise OperatorError(str(errors[0]))
        return "published"

    def _report_missing_backup(self, url: str, error: str) -> None:
        """Say once that a key server lacks a backup, because installing the new file does not end that refusal."""
        lacks_backup = any(inert(str(refusal)) in error for refusal in REFUSALS.values())
        if lacks_backup and url not in self._reported_refusals:
            self._reported_refusals.add(url)
            self._say(f"warning: {url}: {error.removeprefix(f'{url}: ')}")

    def _has_given_way_to_file(self, app: str, reports: Iterable[Access]) -> bool:
        """Return True if the publication was revoked when another developer, or none, took over through the file."""
        developer = self._service.developers.get(app, b"")
        return all(
            report.published and report.is_revoked and report.published.signer != report.pinned == developer
            for report in reports
        )


def _signed_part(release: Release) -> bytes:
    keys = [to_base64(key) for key in release.keys]
    fields = [release.app_id, release.image_digest, release.encrypted_env, release.public_env, keys, release.claims]
    return json.dumps(["cmkms release", *fields], sort_keys=True).encode()


def _as_toml(releases: Iterable[Release]) -> str:
    """Write only the fields that the file has set, since empty claims mean something other than absent ones."""
    tables = [
        release.model_dump(exclude_unset=True) | {"keys": [to_base64(key) for key in release.keys]}
        for release in releases
    ]
    return tomlkit.dumps({"release": tables})
