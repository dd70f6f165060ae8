"""The configuration file shared by all of a service's key servers, which lists the servers and the developers.

For example:

    renew_seconds = "24h"               # or 86400; default 600 (120 on Sepolia, 60 on chain 31337)
    trusted_proxies = ["10.0.0.0/8"]    # proxies whose X-Forwarded-For header is trusted
    recovery = "..."                    # one recovery key in place of each server's own, or "none" for no backup

    [[operator]]                        # one per key server
    id = 1
    url = "http://10.0.0.1:8000"
    public_key = "..."                  # base64, from `cmkms kms-server entry`

    [developers]                        # the Ed25519 key that publishes each application's releases
    bank = "..."

    [handed_over]                       # the old key's signature over a new key; see `cmkms kms-client hand-over`
    bank = "..."

    [jwt]                               # the issuer of attestation tokens
    jwks = "jwks.json"                  # or an https URL
    issuer = "https://confidentialcomputing.googleapis.com"
    audience = "https://kms.example"
    owner_claims = ["tenant_id"]        # the claims that say whose a token is; default: Google's
"""

import hashlib
import json
from collections.abc import Mapping
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path, PurePath
from shlex import quote
from typing import Annotated, Final
from urllib.parse import urlsplit

from msgspec import Struct
from nacl.signing import SigningKey
from pydantic import AfterValidator, BeforeValidator, Field, IPvAnyNetwork

from cmkms.config.syntax import parse_duration
from cmkms.core.errors import ConfigError
from cmkms.secrets.claims import GOOGLE_ISSUER, GOOGLE_OWNER_CLAIMS
from cmkms.secrets.encoding import digest_of, from_hex
from cmkms.secrets.http_client import is_authenticated
from cmkms.secrets.releases import Release
from cmkms.secrets.toml_tables import PublicKey, Signature, Table, key_of, read_table

DEV_CHAIN: Final = 31337
"""The chain ID of Anvil and Hardhat, used for development. The private keys of its key servers are public."""

NO_RECOVERY: Final = "none"
"""The value of `recovery` with which the operators choose to have no backup."""

_MAINNET: Final = 1
_SEPOLIA: Final = 11155111
_INTERVALS: Final = {_MAINNET: 600, _SEPOLIA: 120, DEV_CHAIN: 60}
"""Default resharing intervals in seconds for mainnet, Sepolia and Anvil. Other chains use the mainnet value."""

_TRIAL_OPERATORS: Final = 3
_TRIAL_RELEASES: Final = {
    "test-app": (Release(app_id="test-app", image_digest="sha256:test-image-digest"),),
    "your-app-id": (Release(app_id="your-app-id", image_digest="sha256:your-image-digest"),),
}


class TokenRules(Table):
    """The accepted issuer of JWT attestations."""

    jwks: str = Field(min_length=1)
    issuer: str = Field(min_length=1)
    audience: str = Field(min_length=1)
    owner_claims: tuple[Annotated[str, Field(min_length=1)], ...] | None = None

    @property
    def effective_owner_claims(self) -> frozenset[str]:
        """The claims that say whose a token is: those in the file, or else Google's."""
        if self.owner_claims is not None:
            return frozenset(self.owner_claims)
        if self.issuer == GOOGLE_ISSUER:
            # Google's subject contains the project. Another issuer's may name something that its customers share.
            return GOOGLE_OWNER_CLAIMS | {"sub"}
        return GOOGLE_OWNER_CLAIMS

    @property
    def policy(self) -> list[object]:
        """The settings that decide which tokens count, for digests. One that the file omits adds nothing to them."""
        if self.owner_claims is None:
            return [self.issuer, self.audience]
        return [self.issuer, self.audience, sorted(self.effective_owner_claims)]

    @property
    def source(self) -> str:
        """The URL of the keys, or their file's name. Its directory depends on where this copy is."""
        return self.jwks if is_url(self.jwks) else PurePath(self.jwks).name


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


_RecoveryKey = Annotated[bytes, key_of(from_hex, 'the 64 hex digits printed by `cmkms shares recovery-key`, or "none"')]


def _none_if_declined(recovery: object) -> object:
    return None if recovery == NO_RECOVERY else recovery


def _in_seconds(duration: object) -> object:
    return round(parse_duration(duration)) if isinstance(duration, str) else duration


class _File(Table):
    renew_seconds: Annotated[int, BeforeValidator(_in_seconds)] = Field(0, ge=10, le=366 * 86400)
    trusted_proxies: tuple[IPvAnyNetwork, ...] = ()
    recovery: Annotated[_RecoveryKey | None, BeforeValidator(_none_if_declined)] = b""
    developers: dict[str, PublicKey] = Field(default_factory=dict)
    handed_over: dict[str, Signature] = Field(default_factory=dict)
    operator: tuple[_Operator, ...] = Field((), max_length=64)
    jwt: TokenRules | None = None
    # The releases that a file may still hold, inline or by naming another file. Only `migration.py` reads them.
    release: object = None
    releases: object = None


class Operator(Struct, frozen=True):
    """A key server. `public_key` is the Ed25519 key that verifies its messages."""

    id: str
    url: str
    public_key: bytes


class Service(Struct, frozen=True, dict=True):
    """The parsed configuration file."""

    operators: Mapping[str, Operator]
    interval: int
    tokens: TokenRules | None = None
    trusted_proxies: tuple[str, ...] = ()
    recovery_key: bytes = b""
    """The recovery key of the whole service, or empty if each server uses its own."""
    declines_recovery: bool = False
    """Whether the operators have chosen to have no backup."""
    developers: Mapping[str, bytes] = {}
    """The key that publishes each application's releases."""
    handed_over: Mapping[str, bytes] = {}
    """The signature of the developer's old key over the new key, by application."""
    unapproved_developers: Mapping[str, bytes] = {}
    """The keys that the file lists in place of those that this server has pinned."""
    pinned_developers: Mapping[str, bytes] = {}
    """The keys that this server has pinned, including those of applications that have left the file."""
    built_in: Mapping[str, tuple[Release, ...]] = {}
    """The releases of the applications that the development chain has if there is no file."""
    has_developers_table: bool = False
    """Whether the file has a `[developers]` table, even an empty one."""
    lists_only_servers: bool = False
    """Whether the file has nothing but `[[operator]]` entries, which is all that a client needs."""
    has_release_tables: bool = False
    """Whether the file still holds releases, which no key server serves."""

    def has_dropped(self, app_id: str) -> bool:
        """Return True if the application has left `[developers]`, which revokes its publication for good.

        A file without that table admits nobody either, but revokes nothing, because it may be a client's copy.
        """
        return self.has_developers_table and app_id not in self.developers

    def pinned_key(self, app_id: str) -> bytes:
        """Return the developer key that this server accepts, even if the application has left the file, or `b""`."""
        return self.developers.get(app_id) or self.pinned_developers.get(app_id, b"")

    @property
    def owner_claims(self) -> frozenset[str]:
        return self.tokens.effective_owner_claims if self.tokens else frozenset()

    def admits_tokens(self, release: Release) -> bool:
        """Return True if any token can get this release's secrets."""
        return self.tokens is not None and release.admits_tokens(self.owner_claims)

    @cached_property
    def settings(self) -> dict[str, str]:
        """A digest of each setting other than the key servers and the developers, by its name in the file."""
        tokens = self.tokens and [self.tokens.source, *self.tokens.policy]
        values = {
            "[jwt]": tokens,
            "recovery": NO_RECOVERY if self.declines_recovery else self.recovery_key,
            "renew_seconds": self.interval,
            "trusted_proxies": sorted(self.trusted_proxies),
        }
        return {name: digest_of(value) for name, value in values.items()}

    @cached_property
    def digest(self) -> str:
        """A digest of the key servers and the settings on which they must agree, as `GET /status` reports it."""
        operators = [(server.id, server.url, server.public_key.hex()) for server in self.operators.values()]
        issuer = self.tokens.policy if self.tokens else []
        recovery = NO_RECOVERY if self.declines_recovery else self.recovery_key.hex()
        # The empty list keeps the digest equal to the previous release's, so that a mixed service agrees on it.
        text = json.dumps([sorted(operators), [], issuer, self.interval, recovery])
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
    )
)


def read_operators(path: Path | None) -> Mapping[str, Operator]:
    """Read only the key servers, or raise `ConfigError`."""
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


def read_service(path: Path | None, chain_id: int) -> Service:
    """Read the configuration file, or raise `ConfigError`. `check_service` says whether a key server may use it.

    Without a file, the development chain defaults to three key servers and two applications.
    """
    defaults = _TRIAL if chain_id == DEV_CHAIN else _File()
    content = read_table(path, _File) if path else defaults
    tokens = content.jwt
    if path and tokens and not is_url(tokens.jwks):  # It is a path, relative to the configuration file.
        tokens = tokens.model_copy(update={"jwks": str(path.parent / tokens.jwks)})
    default_interval = _INTERVALS.get(chain_id, _INTERVALS[_MAINNET])
    proxies = tuple(address for network in content.trusted_proxies for address in _address_forms(network))
    present = content.model_fields_set
    return Service(
        operators=_operators(content, path, chain_id),
        interval=content.renew_seconds or default_interval,
        tokens=tokens,
        trusted_proxies=proxies,
        recovery_key=content.recovery or b"",
        declines_recovery=content.recovery is None,
        developers=content.developers,
        handed_over=content.handed_over,
        built_in=_TRIAL_RELEASES if content is _TRIAL else {},
        has_developers_table="developers" in present,
        lists_only_servers=present <= {"operator"},
        has_release_tables=bool(present & {"release", "releases"}),
    )


def check_service(service: Service, path: Path | None) -> None:
    """Raise `ConfigError` if a key server must not start with this file, although a client may use it."""
    if service.has_release_tables:
        raise ConfigError(
            f"{path}: key servers serve only published releases, but this file has its own. To publish them and get a "
            f"file without them, run: cmkms kms-client migrate {quote(str(path))} --key-file developer.pem --output "
            "new.toml"
        )
    if service.tokens and is_url(service.tokens.jwks) and not is_authenticated(service.tokens.jwks):
        raise ConfigError(
            f"{path}: jwt, jwks: anyone on the network path could replace these keys; use an https URL or a local file"
        )


def _address_forms(network: IPv4Network | IPv6Network) -> list[str]:
    """Return a network and its IPv4-mapped form, which is how a dual-stack socket reports IPv4 clients."""
    if isinstance(network, IPv6Network):
        return [str(network)]
    return [str(network), f"::ffff:{network.network_address}/{96 + network.prefixlen}"]
