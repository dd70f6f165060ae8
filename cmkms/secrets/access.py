"""Who gets an application's secrets from a key server, in a form that the server can report publicly."""

from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Annotated, Final, Self

from msgspec import Meta, Struct
from msgspec.structs import replace

from cmkms.monitoring.times import rfc3339
from cmkms.secrets.config import Service
from cmkms.secrets.developers import accepted_key
from cmkms.secrets.encoding import RequestNonce, digest_of
from cmkms.secrets.releases import ReleaseSummary

MAX_APPS_PER_REQUEST: Final = 100
"""Limits the work that one unauthenticated request can cause."""


class Published(Struct, frozen=True):
    """An application's newest publication. It has no releases once it is revoked."""

    number: int
    signer: bytes
    releases: tuple[ReleaseSummary, ...]
    is_revoked: bool = False


class Access(Struct, frozen=True):
    """Everything that determines who gets an application's secrets from one key server."""

    developer: bytes = b""
    """The developer key in effect, or empty if the server's file does not list the application."""
    listed: bytes = b""
    """The key in the server's file. It differs from `developer` while a change awaits the operator's approval."""
    pinned: bytes = b""
    """The key that the server remembers, even after the application has left its file."""
    issuer: str = ""
    """A digest of the token issuer and audience, or empty if tokens are not accepted."""
    published: Published | None = None
    revoked: tuple[int, ...] = ()
    """The numbers of the publications whose revocation the server has recorded."""

    @property
    def releases(self) -> tuple[ReleaseSummary, ...]:
        """The published releases that are in effect."""
        return self.published.releases if self.published and self.developer else ()

    @property
    def is_revoked(self) -> bool:
        return self.published is not None and self.published.is_revoked

    @property
    def grants(self) -> list[str]:
        """A description of each way to obtain the secrets: as this image, with this key or kind of token."""
        return [
            f"image {release.image} with {credential}"
            for release in self.releases
            for credential in self._credentials(release)
        ]

    def _credentials(self, release: ReleaseSummary) -> Iterator[str]:
        yield from (f"key {key}..." for key in release.keys)
        if self.issuer and release.admits_tokens:
            claims = f"claims {release.claims[:12]}" if release.claims else "any claims"
            yield f"a token (issuer {self.issuer[:12]}, {claims})"

    def once_installed(self, app_id: str, service: Service) -> Self:
        """Return the access after a key server has loaded this file, without any approval by its operator."""
        developer = accepted_key(app_id, service, self.pinned)
        published = self.published
        if published and service.has_dropped(app_id):
            published = replace(published, releases=(), is_revoked=True)
        elif published:
            releases = tuple(release.under(service.owner_claims) for release in published.releases)
            published = replace(published, releases=releases)
        return replace(
            self,
            developer=developer,
            listed=service.developers.get(app_id, b""),
            pinned=developer or self.pinned,
            issuer=digest_of([service.tokens.issuer, service.tokens.audience]) if service.tokens else "",
            published=published,
        )

    def describe(self) -> str:
        """Say which releases are in effect and, if there are none, how to change that."""
        if self.published is None:
            return "nothing has been published"
        publication = f"the publication of {rfc3339(self.published.number)}"
        if self.is_revoked:
            first_step = "" if self.listed else "the operators must list the application in [developers], and then "
            return (
                f"{publication} has been revoked, and no release is in effect. If that was a mistake, {first_step}the "
                "developer must publish again with `cmkms kms-client release`"
            )
        if not self.releases:
            return f"{publication} is suspended, because the key server's file has no [developers] table"
        return f"{publication} is in effect, for {', '.join(release.image for release in self.releases)}"


class AccessRequest(Struct, frozen=True):
    """The body of `POST /access`. The response's signature covers the nonce, so that it cannot be replayed."""

    apps: Annotated[list[str], Meta(max_length=MAX_APPS_PER_REQUEST)]
    nonce: RequestNonce


class AccessReport(Struct, frozen=True):
    """The response. It is public, so it names only the requested applications, and merely counts the rest."""

    operator: str
    apps: dict[str, Access]
    configured: int
    """The number of all applications that have a developer."""
    revoked: int
    """The number of all applications whose newest publication is revoked."""
    settings: dict[str, str]
    """The server's `Service.settings`."""

    @property
    def other_configured(self) -> int:
        """The number of configured applications that the request did not name."""
        requested = [access for access in self.apps.values() if access.developer]
        return self.configured - len(requested)

    @property
    def other_revoked(self) -> int:
        return self.revoked - sum(access.is_revoked for access in self.apps.values())


def merge_by_server[H: Hashable](items_by_server: Mapping[str, Iterable[H]]) -> Iterator[tuple[H, str]]:
    """Yield each distinct item once, with a suffix that names its key servers unless all of them have it."""
    servers_by_item = dict[H, list[str]]()
    for server, items in sorted(items_by_server.items()):
        for item in dict.fromkeys(items):  # This drops duplicates but keeps the order.
            servers_by_item.setdefault(item, []).append(server)
    for item, servers in servers_by_item.items():
        is_on_all = len(servers) == len(items_by_server)
        suffix = "" if is_on_all else f" (key server {', '.join(servers)})"
        yield item, suffix
