"""The token issuer's public keys (JWKS), without which a key server cannot verify any attestation token."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import httpx
import jwt

from cmkms.config.files import file_version
from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.core.files import read_bounded
from cmkms.core.json_text import read_json
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem
from cmkms.problems.key_server import IssuerKeysMissing, IssuerKeysStale
from cmkms.secrets.config import TokenRules, is_url
from cmkms.secrets.http_client import fetch

_MAX_BYTES: Final = 256 * 1024
_CACHE_SECONDS: Final = 600.0
"""How long the keys are cached. Issuers publish a new key hours before they use it."""
_REFETCH_SECONDS: Final = 30.0
"""How long they are cached if a token names an unknown key, or if the last refresh failed."""
_POLL_SECONDS: Final = 1.0
_REQUEST_SECONDS: Final = 5.0
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")

_Keys = dict[tuple[object, object], jwt.PyJWK]
"""Keys by ID and algorithm, because Intel Trust Authority publishes each ID for two algorithms."""

_log: Final = Log()


class TokenKeys:
    """Caches the keys from a file or URL. If a refresh fails, the last good keys are kept."""

    def __init__(self, http: httpx.AsyncClient, clock: Callable[[], float] = time.monotonic) -> None:
        self._http = http
        self._clock = clock
        self._lock = asyncio.Lock()
        self._keys_by_source: dict[str, _Keys] = {}
        """The last good keys, by their source. A change of source must not inherit them."""
        self._failure_by_source: dict[str, str] = {}
        """The reason for the last refresh's failure, by its source."""
        self._fetched_at = float("-inf")
        self._file_version: object = None
        self._repeats = RepeatFilter()

    def are_missing(self, rules: TokenRules | None) -> bool:
        """Return True if tokens are configured, but none can be verified."""
        return rules is not None and rules.jwks not in self._keys_by_source

    def trouble(self, rules: TokenRules | None) -> Problem | None:
        if self.are_missing(rules):
            return IssuerKeysMissing()
        return IssuerKeysStale() if rules and rules.jwks in self._failure_by_source else None

    async def run(self, current_rules: Callable[[], TokenRules | None]) -> None:
        """Refresh the keys until canceled, so that an outage is known before an application needs them."""
        while True:
            if rules := current_rules():
                try:
                    await self.refresh(rules, _REFETCH_SECONDS if self._failure_by_source else _CACHE_SECONDS)
                except UnavailableError as error:
                    if self._repeats.should_log(str(error), self._clock()):
                        _log.error("cannot fetch the token issuer's keys; refusing every token", reason=str(error))
            await asyncio.sleep(_POLL_SECONDS)

    async def get(self, rules: TokenRules, key_id: object, algorithm: object) -> jwt.PyJWK | None:
        """Return a key if the issuer lists it. Raises `UnavailableError` if the issuer's keys are missing."""
        # For a URL, avoid a request where possible. Applications are served one at a time, so waiting for an issuer
        # that hangs would stop all of them.
        if is_url(rules.jwks):
            if key := self._keys_by_source.get(rules.jwks, {}).get((key_id, algorithm)):
                return key
            if self.are_missing(rules) and rules.jwks in self._failure_by_source:
                raise UnavailableError(self._failure_by_source[rules.jwks])
        keys = await self.refresh(rules, _REFETCH_SECONDS)
        return keys.get((key_id, algorithm))

    async def refresh(self, rules: TokenRules, max_age: float = 0) -> _Keys:
        """Return the keys, reloading a file if it has changed, or a URL if the cache is older than `max_age`.

        Raises:
            UnavailableError: If they cannot be read, and none are cached.
        """
        source = rules.jwks
        async with self._lock:
            cached = self._keys_by_source.get(source)
            now = self._clock()
            current_version = None if is_url(source) else file_version(Path(source))
            is_recent = now - self._fetched_at < max_age
            # A file is fresh until it changes. Without a version to compare, as for a URL, only the age counts.
            is_fresh = (current_version == self._file_version) if current_version else is_recent
            if cached and is_fresh:
                return cached
            self._fetched_at = now
            self._file_version = current_version
            try:
                keys = _parse_key_set(read_json(await self._load(source)))
            except (CmkmsError, OSError, ValueError) as error:
                reason = f"cannot read the keys for {rules.issuer} from {source}: {error}"
                self._failure_by_source = {source: reason}
                if not cached:
                    raise UnavailableError(reason) from None
                if self._repeats.should_log(reason, now):
                    _log.warning("cannot fetch the token issuer's keys; using the cached ones", reason=reason)
                return cached
            self._keys_by_source = {source: keys}
            self._failure_by_source = {}
            return keys

    async def _load(self, source: str) -> bytes:
        if not is_url(source):
            return read_bounded(Path(source), _MAX_BYTES)
        answer = await fetch(self._http, "GET", source, max_bytes=_MAX_BYTES, seconds=_REQUEST_SECONDS)
        if answer.status != httpx.codes.OK:
            raise ValueError(f"HTTP status {answer.status}")
        return answer.body


def _parse_key_set(key_set: Any) -> _Keys:
    """Parse a JSON Web Key Set, or raise `ValueError`.

    A key without `alg` is listed for every algorithm that fits it.
    """
    keys: _Keys = {}
    entries = key_set.get("keys") if isinstance(key_set, dict) else None
    if not isinstance(entries, list):
        entries = []
    for entry in entries:
        for algorithm in _ALGORITHMS:
            if isinstance(entry, dict) and entry.get("alg", algorithm) == algorithm:
                with suppress(jwt.PyJWTError, ValueError, TypeError):
                    keys.setdefault((entry.get("kid"), algorithm), jwt.PyJWK(entry, algorithm))
    if not keys:
        raise ValueError("expected a JSON Web Key Set with public keys")
    return keys
