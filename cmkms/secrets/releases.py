"""Releases, each of which pairs an application's secrets with an image that may receive them.

An application has several releases during an upgrade. A release admits only the keys and tokens that it names.
"""

import json
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from functools import cached_property
from typing import Annotated, Final, Self

from msgspec import Struct
from msgspec.structs import replace
from pydantic import AfterValidator, Field

from cmkms.core.errors import ConfigError
from cmkms.secrets.encoding import digest_of, image_digest, to_base64
from cmkms.secrets.toml_tables import PublicKey, Table

MAX_NAME: Final = 128
"""Maximum length of an application ID, in characters."""
_KEY_PREFIX: Final = 16
"""The number of base64 characters that identify a key. Nobody can find another key with the same 96 bits."""


class ReleaseSummary(Struct, frozen=True):
    """Enough of a release to compare it with another, without revealing its contents."""

    image_id: str
    """A digest of the application and the image."""
    keys: tuple[str, ...]
    """The first characters of each key."""
    claims: str
    """A digest of the required claims, or empty if there are none."""
    secrets: str
    """A digest of the environment."""
    image: str
    """The image itself, which appears in the public history anyway."""
    admits_tokens: bool
    """Whether the claims admit any token."""
    claim_names: tuple[str, ...] = ()
    """The claims for which the release requires a value, without those values. The previous release omits them."""

    def under(self, owner_claims: AbstractSet[str]) -> Self:
        """Return the summary as a key server with these owner claims reports it."""
        if not self.claim_names:
            return self
        return replace(self, admits_tokens=not owner_claims.isdisjoint(self.claim_names))


class Release(Table):
    """An application's secrets, and the attestation required to obtain them."""

    app_id: str = Field(min_length=1, max_length=MAX_NAME)
    image_digest: Annotated[str, Field(min_length=1), AfterValidator(image_digest)]
    encrypted_env: str = ""
    public_env: dict[str, str] = Field(default_factory=dict)
    keys: tuple[PublicKey, ...] = ()
    claims: dict[str, str | tuple[str, ...]] = Field(default_factory=dict)
    """Required token claims, by path. A list in the token must contain all values; a string must match one."""
    signature: str = ""
    """The developer's signature in a release that comes from a file. It has no effect in a publication."""

    def admits_tokens(self, owner_claims: AbstractSet[str]) -> bool:
        """Return True if one of the `owner_claims` says whose tokens to accept, or `claims = {}` says anyone's."""
        return self.summary.under(owner_claims).admits_tokens

    @cached_property
    def summary(self) -> ReleaseSummary:
        """The summary before any claim counts as an owner claim; see `ReleaseSummary.under`."""
        admits_anyone = not self.claims and "claims" in self.model_fields_set
        return ReleaseSummary(
            image_id=digest_of([self.app_id, self.image_digest]),
            keys=tuple(to_base64(key)[:_KEY_PREFIX] for key in self.keys),
            claims=digest_of([self.image_digest, self.claims]) if self.claims else "",
            secrets=digest_of([self.image_digest, self.encrypted_env, self.public_env]),
            image=self.image_digest,
            admits_tokens=admits_anyone,
            claim_names=tuple(name for name, value in self.claims.items() if _has_value(value)),
        )


def _has_value(claim: str | tuple[str, ...]) -> bool:
    return bool(claim) if isinstance(claim, str) else any(claim)


class ReleaseFile(Table):
    """A file that contains only releases."""

    release: tuple[Release, ...] = ()


def by_image(releases: Iterable[Release]) -> dict[str, Release]:
    return {release.image_digest: release for release in releases}


def check_distinct(releases: Iterable[Release], admits_tokens: Callable[[Release], bool]) -> None:
    """Raise `ConfigError` if an application lists an image twice, or one token would match two applications."""
    images = set[tuple[str, str]]()
    app_by_token = dict[str, str]()
    for release in releases:
        if (release.app_id, release.image_digest) in images:
            raise ConfigError(f"releases file: two releases of {release.app_id} have the same image_digest")
        images.add((release.app_id, release.image_digest))
        if not admits_tokens(release):
            continue
        token = json.dumps([release.image_digest, release.claims], sort_keys=True)
        first_app = app_by_token.setdefault(token, release.app_id)
        if first_app != release.app_id:
            raise ConfigError(
                f"releases file: {first_app} and {release.app_id} have the same image_digest, so their claims must "
                "differ"
            )
