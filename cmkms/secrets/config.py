"""The configuration file shared by all of a service's key servers, which lists the servers and releases.

For example:

    renew_seconds = 86400               # resharing interval; default 600 (120 on Sepolia, 60 on chain 31337)
    trusted_proxies = ["10.0.0.0/8"]    # proxies whose X-Forwarded-For header is trusted
    recovery = "..."                    # also encrypt each share to this key; see `cmkms shares recovery-key`
    releases = "releases.toml"          # a file with additional releases, all of which must be signed

    [[operator]]                        # one per key server
    id = 1
    url = "http://10.0.0.1:8000"
    public_key = "..."                  # base64, from `cmkms kms-server entry`

    [[release]]                         # one per application and image
    app_id = "shop"
    image_digest = "sha256:..."         # the image that must be attested
    encrypted_env = "..."               # the output of `cmkms kms-client encrypt`
    keys = ["..."]                      # base64 Ed25519 keys that may use `/app/sign`
    public_env = { REGION = "north" }
    claims = { "submods.gce.project_id" = "shop-1" }      # or a list: ["shop-1", "shop-2"]

    [developers]                        # the Ed25519 key that must sign each application's releases
    bank = "..."

    [handed_over]                       # the old key's signature over a new key; see `cmkms kms-client hand-over`
    bank = "..."

    [jwt]                               # the issuer of attestation tokens
    jwks = "jwks.json"                  # or an http(s) URL
    issuer = "https://confidentialcomputing.googleapis.com"
    audience = "https://kms.example"
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

from msgspec import Struct
from nacl.signing import SigningKey
from pydantic import AfterValidator, Field, IPvAnyNetwork

from cmkms.core.errors import ConfigError
from cmkms.secrets.encoding import from_hex
from cmkms.secrets.releases import Release, ReleaseFile, by_application, check_developers
from cmkms.secrets.toml_tables import PublicKey, Signature, Table, key_of, read_table

DEV_CHAIN: Final = 31337
"""The chain ID of Anvil and Hardhat, used for development. The private keys of its key servers are public."""

_MAINNET: Final = 1
_SEPOLIA: Final = 11155111
_INTERVALS: Final = {_MAINNET: 600, _SEPOLIA: 120, DEV_CHAIN: 60}
"""Default resharing intervals in seconds for mainnet, Sepolia and Anvil. Other chains use the mainnet value."""

_TRIAL_OPERATORS: Final = 3


class TokenRules(Table):
    """The accepted issuer of JWT attestations."""

    jwks: str
    issuer: str
    audience: str


def http_address(text: str) -> str:
    """Validate an HTTP URL and strip any trailing slash. Raises `ValueError` if it is invalid."""
    try:
        parts = urlsplit(text)
        is_valid = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError("expected http://HOST:PORT or https://HOST:PORT")
    return text.rstrip("/")


class _Operator(Table):
    id: int = Field(ge=1, lt=1 << 31)
    url: Annotated[str, AfterValidator(http_address)]
    public_key: PublicKey | None = None


class _File(Table):
    renew_seconds: int = Field(0, ge=10, le=366 * 86400)
    trusted_proxies: tuple[IPvAnyNetwork, ...] = ()
    recovery: Annotated[bytes, key_of(from_hex, "the 64 hex digits printed by `cmkms shares recovery-key`")] = b""
    releases: str = ""
    developers: dict[str, PublicKey] = Field(default_factory=dict)
    handed_over: dict[str, Signature] = Field(default_factory=dict)
    operator: tuple[_Operator, ...] = Field((), max_length=64)
    release: tuple[Release, ...] = ()
    jwt: TokenRules | None = None


class Operator(Struct, frozen=True):
    """A key server. `public_key` is the Ed25519 key that verifies its messages."""

    id: str
    url: str
    public_key: bytes


class Service(Struct, frozen=True, dict=True):
    """The parsed configuration file."""

    operators: Mapping[str, Operator]
    releases: dict[str, tuple[Release, ...]]
    """Each application's releases, in file order. An application has several during an upgrade."""
    interval: int
    tokens: TokenRules | None = None
    trusted_proxies: tuple[str, ...] = ()
    recovery_key: bytes = b""
    developers: Mapping[str, bytes] = {}
    """The developer's key for each application whose releases must be signed."""
    handed_over: Mapping[str, bytes] = {}
    """The signature of the developer's old key over the new key, by application."""
    files: tuple[Path, ...] = ()
    warnings: tuple[str, ...] = ()
    """Warnings about settings that are dangerous but still accepted."""
    unapproved_developers: Mapping[str, bytes] = {}
    """The keys that the file lists in place of those that this server has pinned, or empty where it lists none."""
    pinned_developers: Mapping[str, bytes] = {}
    """The keys that this server has pinned, including those of applications that have left the file."""
    unread_file: Path | None = None
    """The file of signed releases, if it was skipped."""
    is_trial: bool = False
    """Whether the file was read for the development chain."""
    has_developers_table: bool = False
    """Whether the file has a `[developers]` table, even an empty one."""

    @property
    def applications(self) -> list[str]:
        return sorted({*self.releases, *self.developers})

    @property
    def is_client_copy(self) -> bool:
        """Whether the file says nothing about applications. An empty `[developers]` table revokes them all instead."""
        return not self.applications and not self.has_developers_table

    def pinned_key(self, app_id: str) -> bytes:
        """Return the developer key that this server accepts, even if the application has left the file, or `b""`."""
        return self.developers.get(app_id) or self.pinned_developers.get(app_id, b"")

    @cached_property
    def digest(self) -> str:
        """A digest of the key servers, releases and token rules, for checking that all servers have the same file.

        Earlier releases must compute the same value, so it ignores the developers and the order of the releases.
        `POST /access` reports both.
        """
        operators = [(server.id, server.url, server.public_key.hex()) for server in self.operators.values()]
        releases = [release.statement().decode() for app_releases in self.releases.values() for release in app_releases]
        issuer = [self.tokens.issuer, self.tokens.audience] if self.tokens else []
        text = json.dumps([sorted(operators), sorted(releases), issuer, self.interval, self.recovery_key.hex()])
        return hashlib.sha256(text.encode()).hexdigest()[:16]


def is_url(jwks: str) -> bool:
    """Return True if the issuer's keys are given as a URL rather than as a path."""
    return "://" in jwks


def is_local(url: str) -> bool:
    try:
        return urlsplit(url).hostname in {"localhost", "127.0.0.1", "::1"}
    except ValueError:
        return False


def trial_port(node_id: int) -> int:
    return 8000 + node_id


def trial_seed(node_id: int) -> bytes:
    """Return a key server's private key on the development chain. These keys are deliberately public."""
    return hashlib.sha256(f"cmkms kms-server, chain {DEV_CHAIN}, node {node_id}".encode()).digest()


_TRIAL: Final = _File(
    operator=tuple(
        _Operator(id=number, url=f"http://localhost:{trial_port(number)}") for number in range(1, _TRIAL_OPERATORS + 1)
    ),
    release=(
        Release(app_id="test-app", image_digest="sha256:test-image-digest"),
        Release(app_id="your-app-id", image_digest="sha256:your-image-digest"),
    ),
)


def read_operators(path: Path | None) -> Mapping[str, Operator]:
    """Read only the key servers, or raise `ConfigError`. Clients do not have the files that `path` refers to."""
    content = read_table(path, _File) if path else _TRIAL
    # A client does not know the chain, so it lets any local server without a `public_key` have its trial key.
    return _operators(content, path, DEV_CHAIN)


def _operators(content: _File, path: Path | None, chain_id: int) -> Mapping[str, Operator]:
    """Return the key servers by ID. A local development server without a `public_key` gets its trial key."""
    operators = {}
    for server in content.operator:
        name = str(server.id)
        may_use_trial_key = chain_id == DEV_CHAIN and is_local(server.url)
        if server.public_key is None and not may_use_trial_key:
            raise ConfigError(
                f"{path}: operator {name} has no public_key; `cmkms kms-server entry` prints it on that key server"
            )
        key = server.public_key or bytes(SigningKey(trial_seed(server.id)).verify_key)
        operators[name] = Operator(name, server.url, key)
    if len(operators) < len(content.operator):
        raise ConfigError(f"{path}: two operators have the same id")
    return operators


def read_service(path: Path | None, chain_id: int, *, skip_unreadable: bool = False) -> Service:
    """Read the configuration file, or raise `ConfigError`.

    Without a file, the development chain defaults to three key servers and two applications. `skip_unreadable` accepts
    a developer's or an application's copy, which comes without the file of signed releases.
    """
    defaults = _TRIAL if chain_id == DEV_CHAIN else _File()
    content = read_table(path, _File) if path else defaults
    operators = _operators(content, path, chain_id)
    tokens = content.jwt
    releases = content.release
    files = []
    unread_file = None
    if path:
        files.append(path)
        check_developers(releases, content.developers, path, all_signed=False)
        if tokens is not None and not is_url(tokens.jwks):  # It is a path, relative to the configuration file.
            tokens = tokens.model_copy(update={"jwks": str(path.parent / tokens.jwks)})
    if path and content.releases:
        signed_file = path.parent / content.releases
        if skip_unreadable and not os.access(signed_file, os.R_OK):
            unread_file = signed_file
        else:
            files.append(signed_file)
            signed_releases = read_table(signed_file, ReleaseFile).release
            check_developers(signed_releases, content.developers, signed_file, all_signed=True)
            releases += signed_releases
    default_interval = _INTERVALS.get(chain_id, _INTERVALS[_MAINNET])
    proxies = tuple(address for network in content.trusted_proxies for address in _address_forms(network))
    return Service(
        operators=operators,
        releases=by_application(releases, path, unambiguous=tokens is not None),
        interval=content.renew_seconds or default_interval,
        tokens=tokens,
        trusted_proxies=proxies,
        recovery_key=content.recovery,
        developers=content.developers,
        handed_over=content.handed_over,
        files=tuple(files),
        warnings=tuple(warn_without_claims(releases)) if tokens else (),
        unread_file=unread_file,
        is_trial=chain_id == DEV_CHAIN,
        has_developers_table="developers" in content.model_fields_set,
    )


def warn_without_claims(releases: Iterable[Release]) -> Iterator[str]:
    """Warn about releases that are open to anyone who runs the image. `claims = {}` silences the warning."""
    for release in releases:
        if "claims" not in release.model_fields_set:
            yield (
                f"{release.app_id}: the release for {release.image_digest} has no claims, so anyone who runs this "
                'image gets its secrets. Add claims = { "submods.gce.project_id" = "YOUR-PROJECT" }, or claims '
                "= {} if this is intended. The next version of cmkms will reject this file"
            )


def _address_forms(network: IPv4Network | IPv6Network) -> list[str]:
    """Return a network and its IPv4-mapped form, which is how a dual-stack socket reports IPv4 clients."""
    if isinstance(network, IPv6Network):
        return [str(network)]
    return [str(network), f"::ffff:{network.network_address}/{96 + network.prefixlen}"]
