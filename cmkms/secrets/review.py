"""Check releases before they are published, so that a publication never breaks an application unannounced.

Not even the developer can decrypt published secrets. To tell which of them the next publication removes, each one
starts with a comment that lists their names, encrypted to the developer's key.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Final

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json_as
from cmkms.secrets.config import warn_without_claims
from cmkms.secrets.encoding import decoded, from_base64, to_base64
from cmkms.secrets.encryption import is_ciphertext
from cmkms.secrets.environment import check_variables, read_environment
from cmkms.secrets.inventory import Inventory, ReleaseOutline
from cmkms.secrets.publications import read_releases
from cmkms.secrets.releases import Release, by_image

_NAMES_PREFIX: Final = "# names: "
_WITHOUT_SECRETS: Final = 'to publish without secrets, omit --env and set encrypted_env = "" in the release'


def find_defects(releases: Iterable[Release]) -> Iterator[str]:
    """Yield the reasons why no application could start with one of these releases."""
    for release in releases:
        where = f"{release.app_id}: the release for {release.image_digest}"
        if release.encrypted_env and not is_ciphertext(decoded(from_base64, release.encrypted_env)):
            yield f"{where}: encrypted_env must be the complete output of `cmkms kms-client encrypt`"
        try:
            check_variables(release.public_env)
        except OperatorError as error:
            yield f"{where}: public_env: {error}"


def names_comment(env: bytes, key: bytes) -> str:
    """Return the first line of a publication with these secrets. Raises `OperatorError` if they are unusable."""
    try:
        names = sorted(read_environment(env))
    except OperatorError as error:
        raise OperatorError(
            f"--env: {error}, so the application could not start. To publish other data than variables, set "
            "encrypted_env to the output of `cmkms kms-client encrypt`"
        ) from None
    if not names:
        raise OperatorError(f"--env: the file defines no variables; {_WITHOUT_SECRETS}")
    return f"{_NAMES_PREFIX}{to_base64(_box(key).encrypt(json.dumps(names).encode()))}\n"


def _secret_names(text: str, key: bytes) -> frozenset[str] | None:
    """Return the names of a publication's secrets, or None if it does not list them for this key."""
    try:
        sealed = from_base64(text.partition("\n")[0].removeprefix(_NAMES_PREFIX))
        return read_json_as(_box(key).decrypt(sealed), frozenset[str])
    except (CryptoError, ValueError):
        return None


def _box(key: bytes) -> SecretBox:
    return SecretBox(hashlib.blake2b(b"cmkms secret names", key=key, digest_size=SecretBox.KEY_SIZE).digest())


def review(text: str, current: Inventory | None, key: bytes) -> Iterator[str]:
    """Yield a warning for everything that may stop working once `text` replaces the `current` releases.

    Raises:
        OperatorError: If a release is unusable, or would lose all of its secrets without saying so.
    """
    releases = read_releases(text)
    if defect := next(find_defects(releases), None):
        raise OperatorError(defect)
    if current is None:
        yield "the key servers run an earlier version of cmkms, so what this publication removes cannot be shown"
        yield from (f"image {one.image_digest} will get no secrets" for one in releases if not one.encrypted_env)
        return
    served, images = {outline.image_digest: outline for outline in current.served}, by_image(releases)
    yield from (f"image {image} will no longer get its secrets" for image in served if image not in images)
    old_names = _secret_names(current.log.newest.releases, key) if current.log else None
    new_names = _secret_names(text, key)
    for image, release in images.items():
        if not release.keys and current.methods == {"challenge"}:
            yield f"image {image} cannot authenticate: its release has no keys, and the key servers accept no tokens"
        # A new image usually succeeds the latest one, and needs what that one had.
        if current.served:
            yield from _losses(served.get(image, current.served[-1]), release, new_names or frozenset())
    if old_names is not None and new_names is not None:
        if removed := {name for one in releases for name in old_names - new_names if name not in one.public_env}:
            yield f"these secrets will be removed: {_listed(removed)}"
    elif any(one.has_secrets for one in current.served) and any(one.encrypted_env for one in releases):
        yield (
            f"all secrets will be replaced by {_listed(new_names) if new_names else 'those in encrypted_env'}; removed "
            "ones can be named only if both publications use --env and the same developer key"
        )
    if "jwt" in current.methods:
        yield from warn_without_claims(releases)


def _losses(old: ReleaseOutline, new: Release, secret_names: frozenset[str]) -> Iterator[str]:
    image = f"image {new.image_digest}"
    if old.has_secrets and "encrypted_env" not in new.model_fields_set:
        raise OperatorError(
            f"{new.app_id} has secrets, but {image} would start without them. Pass them with --env FILE; "
            f"{_WITHOUT_SECRETS}"
        )
    if old.has_secrets and not new.encrypted_env:
        yield f"{image} will get no secrets"
    if names := old.public_names - {*new.public_env, *secret_names}:
        yield f"{image} will not get these public variables: {_listed(names)}"
    if keys := old.keys - {*new.keys}:
        yield f"{image} will not accept these keys: {_listed(map(to_base64, keys))}"
    if claims := [name for name, value in new.claims.items() if old.claims.get(name) != value]:
        yield f"{image} will require different claims: {_listed(claims)}"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
