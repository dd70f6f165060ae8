"""Check releases before they are published, so that a publication never breaks an application unannounced.

A publication is refused only if it would lose secrets, or replace variables with malformed ones. Anything else gets a
warning, because it may be intended: an application that calls `retrieve_secrets` can use secrets in any format.

Not even the developer can decrypt published secrets. To tell which of them the next publication removes, each one
starts with a comment that lists their names, encrypted to the developer's key.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from cmkms.config.files import normalize_utf8
from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json_as
from cmkms.secrets.config import warn_without_claims
from cmkms.secrets.differences import is_reordered
from cmkms.secrets.encoding import decoded, from_base64, to_base64
from cmkms.secrets.encryption import is_ciphertext
from cmkms.secrets.environment import check_variables, read_environment, resembles_variables, warn_about_references
from cmkms.secrets.inventory import Inventory, ReleaseOutline
from cmkms.secrets.publications import read_releases
from cmkms.secrets.releases import Release, by_image

_NAMES_PREFIX: Final = "# names: "
_BASE64: Final = re.compile(rb"[A-Za-z0-9+/\r\n]{22,}==?\s*")
"""Matches a bare key, whose padding makes it look like a variable's name."""
_WITHOUT_SECRETS: Final = 'to publish without secrets, omit --env and set encrypted_env = "" in the release'


class PreparedSecrets(NamedTuple):
    """The secrets to encrypt, the publication's first line if they are variables, and any warnings about them."""

    content: bytes
    comment: str
    warnings: list[str]
    syntax_error: OperatorError | None = None
    """Why the content could not be read as variables."""


def find_defects(releases: Iterable[Release]) -> Iterator[str]:
    """Yield the reasons why `kms-client run` could not start an application with one of these releases."""
    for release in releases:
        where = f"{release.app_id}: the release for {release.image_digest}"
        if _is_undecryptable(release):
            yield f"{where}: encrypted_env must be the complete output of `cmkms kms-client encrypt`"
        try:
            check_variables(release.public_env)
        except OperatorError as error:
            yield f"{where}: public_env: {error}"


def _is_undecryptable(release: Release) -> bool:
    return bool(release.encrypted_env) and not is_ciphertext(decoded(from_base64, release.encrypted_env))


def prepare_secrets(env: bytes, key: bytes) -> PreparedSecrets:
    """Prepare a secrets file for publication.

    If it defines variables, their names are encrypted into a comment, so that a later publication can tell which ones
    it removes. Any other content is left exactly as it is.
    """
    if _BASE64.fullmatch(env):
        return PreparedSecrets(env, comment="", warnings=[])
    try:
        names = sorted(read_environment(env))
    except OperatorError as error:
        effect = "`cmkms kms-client run` will fail, so the application must parse the secrets itself"
        return PreparedSecrets(env, comment="", warnings=[f"--env: {error}; {effect}"], syntax_error=error)
    sealed_names = _names_box(key).encrypt(json.dumps(names).encode())
    comment = f"{_NAMES_PREFIX}{to_base64(sealed_names)}\n"
    # Clients in other languages do not expect a byte order mark.
    return PreparedSecrets(normalize_utf8(env), comment, warn_about_references(env))


def refuse_malformed(secrets: PreparedSecrets, current: Inventory, key: bytes) -> None:
    """Raise `OperatorError` if secrets that look like mistyped variables would replace valid variables."""
    if secrets.syntax_error is None:
        return
    log = current.log or current.revoked
    if log is None:
        return
    lists_variable_names = log.newest.releases.startswith(_NAMES_PREFIX)
    if not lists_variable_names:
        return
    names = _secret_names(log.newest.releases, key)  # This is None if they are encrypted to a former developer's key.
    if names == frozenset():
        return  # The current publication has no variables to lose.
    if resembles_variables(secrets.content, names or ()):
        raise OperatorError(
            f"--env: {secrets.syntax_error}, so `cmkms kms-client run` would fail. Nothing was published; correct the "
            "file. If the application now parses another format, omit --env and set encrypted_env to the output of "
            "`cmkms kms-client encrypt`"
        )


def _secret_names(text: str, key: bytes) -> frozenset[str] | None:
    """Return the names of a publication's secrets, or None if it does not list them for this key."""
    try:
        sealed = from_base64(text.partition("\n")[0].removeprefix(_NAMES_PREFIX))
        return read_json_as(_names_box(key).decrypt(sealed), frozenset[str])
    except (CryptoError, ValueError):
        return None


def _names_box(key: bytes) -> SecretBox:
    return SecretBox(hashlib.blake2b(b"cmkms secret names", key=key, digest_size=SecretBox.KEY_SIZE).digest())


def review(text: str, current: Inventory | None, key: bytes) -> Iterator[str]:
    """Yield a warning for everything that may stop working once `text` replaces the `current` releases.

    Raises:
        OperatorError: If the secrets could never be decrypted, or would be dropped without saying so.
    """
    releases = read_releases(text)
    new_names = _secret_names(text, key)
    undecryptable = [release for release in releases if _is_undecryptable(release)]
    if undecryptable:
        raise OperatorError(next(find_defects(undecryptable)))
    yield from find_defects(releases)
    has_empty_env_file = new_names == frozenset()  # It is None if the publication lists no names.
    if has_empty_env_file:
        if current is None or _may_have_variables(current, releases[0], key):
            raise OperatorError(f"--env: the file defines no variables; {_WITHOUT_SECRETS}")
        yield "--env: the file defines no variables"
    if current is None:
        yield "the key servers run an earlier version of cmkms, so what this publication removes cannot be shown"
        for release in releases:
            if not release.encrypted_env:
                yield f"image {release.image_digest} will get no secrets"
    else:
        yield from _compare_with_served(current, releases, new_names, key)


def _may_have_variables(current: Inventory, empty_release: Release, key: bytes) -> bool:
    """Return True if the current releases may have secret variables, which `empty_release` would remove.

    `empty_release` was made from an `--env` file that defines no variables.
    """
    if current.log is None:
        return any(release.has_secrets for release in current.served)
    names = _secret_names(current.log.newest.releases, key)
    if names is not None:
        return bool(names)
    # Earlier versions of cmkms listed no names. A ciphertext of the same length probably comes from the same empty
    # file, so only other lengths count.
    lengths_without_variables = {0, len(empty_release.encrypted_env)}
    return any(len(release.encrypted_env) not in lengths_without_variables for release in current.log.newest.parsed)


def _compare_with_served(
    current: Inventory, releases: Sequence[Release], new_names: frozenset[str] | None, key: bytes
) -> Iterator[str]:
    """Yield warnings about what the new releases take away, compared with those that the key servers now serve.

    Raises `OperatorError` if an image would lose its secrets because its release omits `encrypted_env`.
    """
    served = {outline.image_digest: outline for outline in current.served}
    images = by_image(releases)
    yield from (f"image {image} will no longer get its secrets" for image in served if image not in images)
    if is_reordered(served, images) and any(release.keys for release in releases):
        yield "the order of the releases will change, and an application that names no image gets the last with its key"
    will_have_secrets = any(release.encrypted_env for release in releases)
    for image, release in images.items():
        if not release.keys and current.methods == {"challenge"}:
            yield f"image {image} cannot authenticate: its release has no keys, and the key servers accept no tokens"
        # Compare with the same image or, for a new image, with the latest one, which it probably succeeds.
        if current.served:
            old = served.get(image, current.served[-1])
            omits_env = "encrypted_env" not in release.model_fields_set
            # A new image may go without secrets, provided that another release in the publication has some.
            needs_secrets = old.has_secrets and (image in served or not will_have_secrets)
            if needs_secrets and omits_env:
                raise OperatorError(
                    f"{release.app_id} has secrets, but image {image} would start without them. Pass them with --env "
                    f"FILE; {_WITHOUT_SECRETS}"
                )
            yield from _describe_losses(old, release, new_names or frozenset())
    yield from _describe_removed_secrets(current, releases, new_names, key)
    if "jwt" in current.methods:
        yield from warn_without_claims(releases)


def _describe_removed_secrets(
    current: Inventory, releases: Sequence[Release], new_names: frozenset[str] | None, key: bytes
) -> Iterator[str]:
    """Name the secrets that will be removed or, if either publication lists no names, warn about all of them."""
    old_names = _secret_names(current.log.newest.releases, key) if current.log else None
    if old_names is not None and new_names is not None:
        dropped = old_names - new_names
        # A secret that has become a public variable in every release is not lost.
        removed = {name for name in dropped if not all(name in release.public_env for release in releases)}
        if removed:
            yield f"these secrets will be removed: {_listed(removed)}"
        return
    will_have_secrets = any(release.encrypted_env for release in releases)
    if will_have_secrets and any(outline.has_secrets for outline in current.served):
        yield (
            f"all secrets will be replaced by {_listed(new_names) if new_names else 'the new ones'}; removed "
            "ones can be named only if both publications pass variables to --env and use the same developer key"
        )


def _describe_losses(old: ReleaseOutline, new: Release, secret_names: frozenset[str]) -> Iterator[str]:
    """Yield a warning for everything that an image had in the `old` release but lacks in the `new` one."""
    image = f"image {new.image_digest}"
    if old.has_secrets and not new.encrypted_env:
        yield f"{image} will get no secrets"
    if lost_names := old.public_names - {*new.public_env, *secret_names}:
        yield f"{image} will not get these public variables: {_listed(lost_names)}"
    if lost_keys := old.keys - set(new.keys):
        yield f"{image} will not accept these keys: {_listed(map(to_base64, lost_keys))}"
    changed_claims = [name for name, value in new.claims.items() if old.claims.get(name) != value]
    if changed_claims:
        yield f"{image} will require different claims: {_listed(changed_claims)}"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
