"""Who gets which secrets. An application's releases come from the configuration file or from a publication.

`effective_releases` is the only place that combines the two. A key server applies it to the releases themselves, and
reports its inputs as an `Access`, with summaries in place of the releases. The commands apply it to those reports.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sized
from typing import Annotated, Final, Generic, NamedTuple, Self, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from cmkms.monitoring.times import rfc3339
from cmkms.secrets.config import Service
from cmkms.secrets.developers import accept_entry
from cmkms.secrets.encoding import RequestNonce, digest_of
from cmkms.secrets.releases import Release, ReleaseSummary

MAX_APPS_PER_REQUEST: Final = 100
"""Limits the work that one unauthenticated request can cause."""

_R = TypeVar("_R", Release, ReleaseSummary)
_H = TypeVar("_H", bound=Hashable)


class Published(Struct, Generic[_R], frozen=True):
    """An application's newest publication."""

    number: int
    signer: bytes
    releases: tuple[_R, ...]
    is_revoked: bool = False


def file_revokes(signer: bytes, developer: bytes, in_file: Sized) -> bool:
    """Return True if the configuration file revokes a publication that `signer` signed.

    It does if it lists no `developer` for the application, or if it lists a different one and has releases (`in_file`),
    which that new developer must have signed.
    """
    if not developer:
        return True
    return signer != developer and bool(in_file)


def effective_releases(developer: bytes, in_file: tuple[_R, ...], published: Published[_R] | None) -> tuple[_R, ...]:
    """Return the releases to serve: those of the publication if it is in effect, and otherwise those in the file.

    `developer` is the application's accepted key, or empty if it has none.
    """
    if published is None or file_revokes(published.signer, developer, in_file):
        return in_file
    # Any releases in the file are older ones that the publication replaced, so a revocation must not restore them.
    if published.is_revoked:
        return ()
    return published.releases or in_file


class Grant(NamedTuple):
    """One way to obtain an application's secrets: as this image, with this key or kind of token."""

    image_id: str
    credential: str


class Access(Struct, frozen=True):
    """Everything that determines who gets an application's secrets from one key server.

    Attributes:
        developer: The developer key in effect, or empty if there is none.
        listed: The key in the server's file. It differs from `developer` while a change awaits the operator's approval.
        pinned: The key that the server remembers, even after the application has left its file.
        issuer: A digest of the token issuer and audience, or empty if tokens are not accepted.
        revoked: The numbers of the publications whose revocation the server has recorded.
        is_trial: Whether the server is on the development chain, where applications need no proof.
    """

    developer: bytes = b""
    listed: bytes = b""
    pinned: bytes = b""
    issuer: str = ""
    in_file: tuple[ReleaseSummary, ...] = ()
    published: Published[ReleaseSummary] | None = None
    revoked: tuple[int, ...] = ()
    is_trial: bool = False

    @classmethod
    def from_file(cls, app_id: str, service: Service) -> Self:
        """Return the access on a server that has accepted this file, and has no publication."""
        return cls(is_trial=service.is_trial).as_written(app_id, service)

    @property
    def releases(self) -> tuple[ReleaseSummary, ...]:
        return effective_releases(self.developer, self.in_file, self.published)

    @property
    def is_revoked(self) -> bool:
        if self.published is None:
            return False
        return self.published.is_revoked or file_revokes(self.published.signer, self.developer, self.in_file)

    @property
    def is_locked_out(self) -> bool:
        """Whether a revocation has left the application without releases."""
        return self.is_revoked and not self.releases

    @property
    def is_published(self) -> bool:
        """Whether the effective releases are those of the publication."""
        if self.published is None or not self.releases:
            return False
        return self.releases == self.published.releases

    @property
    def grants(self) -> dict[Grant, str]:
        """A digest of the secrets that each grant obtains."""
        return {
            Grant(release.image_id, credential): release.secrets
            for release in self.releases
            for credential in self._credentials(release)
        }

    @property
    def default_images(self) -> dict[str, str]:
        """The image whose release each credential obtains if the request names none. It is the last that admits it."""
        return {
            credential: release.image_id
            for release in self.releases
            for credential in self._credentials_without_image(release)
        }

    def _credentials(self, release: ReleaseSummary) -> Iterator[str]:
        """Yield a description of each way in which an application can authenticate for a release."""
        yield from self._credentials_without_image(release)
        if self.issuer:
            claims = f"claims {release.claims[:12]}" if release.claims else "any claims"
            yield f"a token (issuer {self.issuer[:12]}, {claims})"

    def _credentials_without_image(self, release: ReleaseSummary) -> Iterator[str]:
        """Yield the credentials with which a request need not name an image. A token always names one."""
        yield from (f"key {key}..." for key in release.keys)
        if self.is_trial:
            yield "no proof"

    def as_written(self, app_id: str, service: Service) -> Self:
        """Return the access under another file, assuming that any change of developer is approved."""
        key = service.developers.get(app_id, b"")
        in_file = tuple(release.summary for release in service.releases.get(app_id, ()))
        issuer = digest_of([service.tokens.issuer, service.tokens.audience]) if service.tokens else ""
        return replace(self, developer=key, listed=key, pinned=key or self.pinned, issuer=issuer, in_file=in_file)

    def once_installed(self, app_id: str, service: Service) -> Self:
        """Return the access after a running server has loaded another file, without any approval by its operator."""
        written = self.as_written(app_id, service)
        developer_key, in_file = accept_entry(
            app_id, service, pinned=self.pinned, listed=written.in_file, previous=self.in_file
        )
        return replace(written, developer=developer_key, pinned=developer_key or self.pinned, in_file=in_file)

    def describe(self) -> str:
        """Say which releases are in effect and, after a revocation, how to undo it."""
        served = "the releases in the configuration file are in effect" if self.releases else "no release is in effect"
        if self.published is None:
            return served
        publication = f"the publication of {rfc3339(self.published.number)}"
        if self.is_revoked:
            first_step = "" if self.listed else "the operators must list the application in [developers], and then "
            return (
                f"{publication} has been revoked, and {served}. If that was a mistake, {first_step}the developer must "
                "publish again with `cmkms kms-client release`"
            )
        images = ", ".join(release.image for release in self.releases)
        return f"{publication} is in effect, for {images}" if self.is_published else served


class AccessRequest(Struct, frozen=True):
    """The body of `POST /access`. The response's signature covers the nonce, so that it cannot be replayed."""

    apps: Annotated[list[str], Meta(max_length=MAX_APPS_PER_REQUEST)]
    nonce: RequestNonce


class AccessReport(Struct, frozen=True):
    """The response. It is public, so it names only the requested applications, and merely counts the rest.

    Attributes:
        configured: The number of all applications that have a developer or releases.
        revoked: The number of all applications whose newest publication is revoked.
    """

    operator: str
    apps: dict[str, Access]
    configured: int
    revoked: int

    @property
    def other_configured(self) -> int:
        """The number of configured applications that the request did not name."""
        requested = [access for access in self.apps.values() if access.developer or access.releases]
        return self.configured - len(requested)

    @property
    def other_revoked(self) -> int:
        return self.revoked - sum(access.is_revoked for access in self.apps.values())


def merge_by_server(items_by_server: Mapping[str, Iterable[_H]]) -> Iterator[tuple[_H, str]]:
    """Yield each distinct item once, with a suffix that names its key servers unless all of them have it."""
    servers_by_item = dict[_H, list[str]]()
    for server, items in sorted(items_by_server.items()):
        for item in dict.fromkeys(items):  # This drops duplicates but keeps the order.
            servers_by_item.setdefault(item, []).append(server)
    for item, servers in servers_by_item.items():
        is_on_all = len(servers) == len(items_by_server)
        suffix = "" if is_on_all else f" (key server {', '.join(servers)})"
        yield item, suffix
