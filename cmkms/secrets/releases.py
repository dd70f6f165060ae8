"""Releases, each of which pairs an application's secrets with an image that may receive them.

An application has several releases during an upgrade. If the developer signs them, whoever maintains the configuration
file can omit releases but cannot modify them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Annotated, Final

from msgspec import Struct
from nacl.signing import SigningKey
from pydantic import AfterValidator, Field

from cmkms.config.files import normalize_utf8
from cmkms.core.errors import ConfigError
from cmkms.keys.ed25519 import verify
from cmkms.secrets.encoding import decoded, digest_of, from_base64, image_digest, to_base64
from cmkms.secrets.toml_tables import PublicKey, Table, read_table

MAX_NAME: Final = 128
"""Maximum length of an application ID, in characters."""
_KEY_PREFIX: Final = 16
"""The number of base64 characters that identify a key. Nobody can find another key with the same 96 bits."""


class ReleaseSummary(Struct, frozen=True):
    """Enough of a release to compare it with another, without revealing its contents.

    Attributes:
        image_id: A digest of the application and the image.
        keys: The first characters of each key.
        claims: A digest of the required claims, or empty if there are none.
        secrets: A digest of the environment.
        image: The image itself, if the release is published and therefore appears in the public history.
    """

    image_id: str
    keys: tuple[str, ...]
    claims: str
    secrets: str
    image: str = ""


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
    """The developer's signature over all the other fields."""

    def statement(self) -> bytes:
        keys = [to_base64(key) for key in self.keys]
        fields = [self.app_id, self.image_digest, self.encrypted_env, self.public_env, keys, self.claims]
        return json.dumps(["cmkms release", *fields], sort_keys=True).encode()

    @cached_property
    def summary(self) -> ReleaseSummary:
        return ReleaseSummary(
            image_id=digest_of([self.app_id, self.image_digest]),
            keys=tuple(to_base64(key)[:_KEY_PREFIX] for key in self.keys),
            claims=digest_of([self.image_digest, self.claims]) if self.claims else "",
            secrets=digest_of([self.image_digest, self.encrypted_env, self.public_env]),
        )


class ReleaseFile(Table):
    """A file that contains only releases."""

    release: tuple[Release, ...] = ()


def by_image(releases: Iterable[Release]) -> dict[str, Release]:
    return {release.image_digest: release for release in releases}


def by_application(
    releases: Iterable[Release], path: Path | None, *, unambiguous: bool
) -> dict[str, tuple[Release, ...]]:
    """Group releases by application, preserving their order.

    Raises:
        ConfigError: If an application has two releases for one image or, with `unambiguous`, if one attestation would
            match two applications.
    """
    grouped = dict[str, tuple[Release, ...]]()
    app_by_attestation = dict[str, str]()
    for release in releases:
        earlier_releases = grouped.get(release.app_id, ())
        if any(release.image_digest == other.image_digest for other in earlier_releases):
            raise ConfigError(f"{path}: two releases of {release.app_id} have the same image_digest")
        grouped[release.app_id] = (*earlier_releases, release)
        required_attestation = json.dumps([release.image_digest, release.claims], sort_keys=True)
        first_app = app_by_attestation.setdefault(required_attestation, release.app_id)
        if unambiguous and first_app != release.app_id:
            raise ConfigError(
                f"{path}: {first_app} and {release.app_id} have the same image_digest, so their claims must differ"
            )
    return grouped


def check_developers(
    releases: Iterable[Release], developers: Mapping[str, bytes], path: Path, *, all_signed: bool
) -> None:
    """Verify the developers' signatures, or raise `ConfigError`. With `all_signed`, every release needs one."""
    for release in releases:
        developer = developers.get(release.app_id)
        where = f"{path}: {release.app_id}"
        if developer is None:
            if all_signed:
                raise ConfigError(f"{where}: the --config file has no [developers] key for this application")
            continue
        if not verify(developer, release.statement(), decoded(from_base64, release.signature)):
            raise ConfigError(f"{where}: the release for {release.image_digest} is not signed by its developer")


def sign_releases(path: Path, key: bytes) -> str:
    """Return the text of a releases file with each release signed by the Ed25519 `key`. May raise `ConfigError`."""
    releases = read_table(path, ReleaseFile).release
    signed = [to_base64(SigningKey(key).sign(release.statement()).signature) for release in releases]
    return with_values(normalize_utf8(path.read_bytes()).decode(), "signature", signed)


def with_values(text: str, name: str, values: Sequence[str]) -> str:
    """Set the string field `name` of each release in `text` to the corresponding value. May raise `ConfigError`."""
    without_field = re.sub(rf"(?m)^{name} *=.*\n", "", text)
    head, *tables = re.split(r"(?m)^(?=\[\[release\]\])", without_field)  # Split before each `[[release]]` line.
    if len(tables) != len(values):
        raise ConfigError("releases file: each release must start with a [[release]] line")
    for index, value in enumerate(values):
        header_line, _, rest = tables[index].partition("\n")
        tables[index] = f'{header_line}\n{name} = "{value}"\n{rest}'
    return head + "".join(tables)
