"""Check releases before they are published, so that no secret is lost and no application breaks unannounced.

Not even the developer can decrypt published secrets, so a secret that a publication leaves out may exist nowhere else.
To tell which ones those are, each publication starts with a comment that lists their names, encrypted to the
developer's key. A publication is refused unless it keeps every secret, or the developer names those that it removes.
"""

import hashlib
import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from shlex import quote
from typing import Final, NamedTuple

import tomlkit
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from cmkms.config.files import normalize_utf8
from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json, read_json_as
from cmkms.secrets.claims import explain_no_owner
from cmkms.secrets.encoding import decoded, from_base64, to_base64
from cmkms.secrets.encryption import is_ciphertext
from cmkms.secrets.environment import check_variables, read_environment, refuse_references
from cmkms.secrets.inventory import Inventory, ReleaseOutline
from cmkms.secrets.releases import Release, by_image

ANY_SECRET: Final = "*"  # noqa: S105
"""Names every secret for removal. It also stands for a file without names, such as a PEM key, which is one secret."""

_NAMES_PREFIX: Final = "# names: "
_BASE64: Final = re.compile(rb"[A-Za-z0-9+/\r\n]{22,}==?\s*")
"""Matches a bare key, whose padding makes it look like a variable's name."""


class PreparedSecrets(NamedTuple):
    """A secrets file as it will be encrypted, and the names of the secrets in it."""

    content: bytes
    names: frozenset[str]
    syntax_error: str = ""
    """Why the content cannot be read as variables."""


def prepare_secrets(env: bytes) -> PreparedSecrets:
    """Prepare a secrets file for publication, or raise `OperatorError`. Anything but variables is left as it is."""
    if _BASE64.fullmatch(env):
        return PreparedSecrets(env, frozenset({ANY_SECRET}))
    try:
        variables = read_environment(env)
    except OperatorError as error:
        return PreparedSecrets(env, _names_in_document(env), syntax_error=str(error))
    refuse_references(env)
    # Clients in other languages do not expect a byte order mark.
    return PreparedSecrets(normalize_utf8(env), frozenset(_paths_to_values(variables)))


def _names_in_document(content: bytes) -> frozenset[str]:
    with suppress(ValueError):
        document = read_json(content)
        if isinstance(document, dict):
            return frozenset(_paths_to_values(document))
    return frozenset({ANY_SECRET})


def _paths_to_values(table: Mapping[str, object]) -> Iterator[str]:
    """Yield the dotted path of every value. An empty one does not count, since emptying a secret loses it too."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from (f"{name}.{path}" for path in _paths_to_values(value))
        elif value not in ("", None):
            yield name


def with_secrets(text: str, encrypted: str, names: Iterable[str], key: bytes) -> str:
    """Return a releases file in which every release has these secrets, and whose first line lists their names."""
    document = tomlkit.parse(text)
    for release in document.get("release", ()):
        release["encrypted_env"] = encrypted
    sealed_names = _names_box(key).encrypt(json.dumps(sorted(names)).encode())
    return f"{_NAMES_PREFIX}{to_base64(sealed_names)}\n{document.as_string()}"


def _secret_names(text: str, key: bytes) -> frozenset[str] | None:
    """Return the names of a publication's secrets, or None if it does not list them for this key."""
    try:
        sealed = from_base64(text.partition("\n")[0].removeprefix(_NAMES_PREFIX))
        return read_json_as(_names_box(key).decrypt(sealed), frozenset[str])
    except CryptoError, ValueError:
        return None


def _names_box(key: bytes) -> SecretBox:
    return SecretBox(hashlib.blake2b(b"cmkms secret names", key=key, digest_size=SecretBox.KEY_SIZE).digest())


def refuse_losses(
    releases: Sequence[Release],
    secrets: PreparedSecrets | None,
    current: Inventory,
    key: bytes,
    remove: Collection[str],
) -> None:
    """Raise `OperatorError` if these releases and `secrets` may lack a `current` secret that `remove` does not name."""
    lost = _lost_secrets(releases, secrets.names if secrets else frozenset(), current, key) - set(remove)
    if not lost or ANY_SECRET in remove:
        return
    cause = f"--env: {secrets.syntax_error}, and " if secrets and secrets.syntax_error else ""
    if ANY_SECRET in lost:
        raise OperatorError(
            f"{cause}this publication would lose any current secret that it lacks, and their names are not known. "
            "Nothing was published. Check that it has every secret that you need, and then add --remove '*'"
        )
    options = " ".join(f"--remove {quote(name)}" for name in sorted(lost))
    raise OperatorError(
        f"{cause}this publication would lose {_listed(lost)}. Nothing was published. Pass every secret with --env FILE "
        f"or, to give these up, add {options}"
    )


def _lost_secrets(releases: Sequence[Release], kept: frozenset[str], current: Inventory, key: bytes) -> frozenset[str]:
    """Return the names of the current secrets that neither `releases` nor the names in `kept` account for."""
    log = current.stored
    if log is None or _ciphertexts(log.newest.parsed) <= _ciphertexts(releases):
        return frozenset()
    names = _secret_names(log.newest.releases, key)
    if names is None:
        return frozenset({ANY_SECRET})
    # A secret that has become a public variable in every release is not lost.
    return frozenset(name for name in names - kept if not all(release.public_env.get(name) for release in releases))


def _ciphertexts(releases: Iterable[Release]) -> set[str]:
    return {release.encrypted_env for release in releases} - {""}


def review(releases: Sequence[Release], secrets: PreparedSecrets | None, current: Inventory) -> Iterator[str]:
    """Yield a warning for everything that may stop working once `releases` replace the `current` ones.

    Raises:
        OperatorError: If a release could never be used.
    """
    if secrets and secrets.syntax_error:
        effect = "`cmkms kms-client run` will fail, so the application must parse the secrets itself"
        yield f"--env: {secrets.syntax_error}; {effect}"
    elif secrets and not secrets.names:
        yield "--env: the file defines no variables"
    served = {outline.image_digest: outline for outline in current.served}
    images = by_image(releases)
    yield from (f"image {image} will no longer get its secrets" for image in served if image not in images)
    is_reordered = [image for image in served if image in images] != [image for image in images if image in served]
    if is_reordered and any(release.keys for release in releases):
        yield "the order of the releases will change, and an application that names no image gets the last with its key"
    for image, release in images.items():
        yield from _find_defects(release, current)
        # Compare with the same image or, for a new image, with the latest one, which it probably succeeds.
        if current.served:
            old = served.get(image, current.served[-1])
            yield from _describe_losses(old, release, secrets.names if secrets else frozenset())


def _find_defects(release: Release, current: Inventory) -> Iterator[str]:
    """Yield the reasons why an application may not start with a release, or raise `OperatorError` if none could."""
    where = f"{release.app_id}: the release for {release.image_digest}"
    if release.encrypted_env and not is_ciphertext(decoded(from_base64, release.encrypted_env)):
        raise OperatorError(f"{where}: encrypted_env must be the complete output of `cmkms kms-client encrypt`")
    needs_token = not release.keys and "none" not in current.methods
    if "jwt" not in current.methods:
        if needs_token:
            yield f"{where} cannot authenticate: it has no keys, and the key servers accept no tokens"
    elif not release.admits_tokens(current.owner_claims):
        if needs_token:
            raise OperatorError(f"{where} has no keys and {explain_no_owner(current.owner_claims)}")
        if release.claims:
            yield f"{where} {explain_no_owner(current.owner_claims)}"
    try:
        check_variables(release.public_env)
    except OperatorError as error:
        yield f"{where}: public_env: {error}"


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
