"""Client for the key servers, used to encrypt and retrieve secrets. It requires a threshold of them to agree."""

import asyncio
import hashlib
import json
import logging
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import httpx
import msgspec
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import asdict, replace
from nacl.signing import SigningKey

from cmkms.common.binary import inert
from cmkms.core.errors import CmkmsError, OperatorError, PeerError, UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.secrets.access import MAX_APPS_PER_REQUEST, Access, AccessReport, AccessRequest
from cmkms.secrets.answers import (
    KeyAnswer,
    KeyAssembler,
    Part,
    RecoveredKey,
    ServerAnswer,
    ServerStatus,
    count_servers,
    most_common_answer,
    needed_answers,
)
from cmkms.secrets.backup import REFUSALS, Backup
from cmkms.secrets.config import Operator, http_address, is_local, read_operators
from cmkms.secrets.curve import G2, MASTER_KEY_BYTES
from cmkms.secrets.encoding import from_base64, from_hex, statement, to_base64
from cmkms.secrets.encoding import image_digest as as_digest
from cmkms.secrets.encryption import RSA_PADDING, decrypt, encrypt
from cmkms.secrets.http_client import HttpAnswer, fetch, is_authenticated, new_http
from cmkms.secrets.inventory import Inventory, InventoryAnswer, InventoryRequest, SealedInventory
from cmkms.secrets.key_files import find_development_key
from cmkms.secrets.polling import Polling
from cmkms.secrets.publications import (
    MAX_PUBLICATION_BYTES,
    Publication,
    PublicationAccepted,
    ReleaseChange,
    ReleaseHistory,
    history_path,
    latest_number,
    publish,
    read_releases,
)
from cmkms.secrets.registry import endpoints, read_registry
from cmkms.secrets.releases import MAX_NAME
from cmkms.secrets.review import prepare_secrets, refuse_losses, review, with_secrets
from cmkms.signing.shares.shamir import usual_threshold

_ATTEST_URL: Final = "http://localhost/v1/token"
_ATTEST_BYTES: Final = 1024 * 1024
_ATTEST_SECONDS: Final = 10.0
_MAX_ANSWER_BYTES: Final = 8 * 1024 * 1024
"""Upper bound on a response. A key server's configuration is at most 4 MiB, and may be one large environment."""
_CLOCK_SECONDS: Final = 60
"""How far one key server's word can move a publication's number ahead of the developer's clock."""
_RSA_BITS: Final = 2048
_LAUNCHER: Final = "/run/container_launcher/teeserver.sock"


_log: Final = logging.getLogger("cmkms.secrets")
"""The client runs inside applications, so it uses the standard `logging` module."""


@dataclass(frozen=True, slots=True)
class Secrets:
    """An application's private key and secrets."""

    app_private_key: bytes = field(repr=False)
    encrypted_env: str
    public_env: Mapping[str, str]
    env: bytes = field(repr=False)
    """The decrypted `encrypted_env`, or empty if the release has none."""


class _NoShareError(UnavailableError):
    """A key server has confirmed, in a signed response, that it has no share of the master key."""

    def __init__(self, reason: str, operator: str) -> None:
        super().__init__(reason)
        self.operator = operator


class _UnknownServers:
    """Signals that the shares belong to key servers that the client does not know yet."""


def _log_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        _log.warning(warning)


class KMSClient:
    """A client for the key servers, for use by applications and developers.

    An application authenticates with either `attest` or `key`. Key servers on localhost are assumed to be on the
    development chain 31337, which needs neither. The key for `cmkms kms-server dev` is found beside its `config`.
    """

    def __init__(
        self,
        urls: Iterable[str] = (),
        *,
        config: str | Path | None = None,
        registry: tuple[str, str] | None = None,
        pubkey: str = "",
        attest: Callable[[str], str] | None = None,
        key: bytes | None = None,
        ca_file: str | Path | None = None,
    ) -> None:
        """Initialize the client.

        Args:
            urls: The key servers' URLs. Defaults to those in `config` or `registry`.
            config: The configuration file that lists the key servers and their public keys.
            registry: A JSON-RPC URL and a registry contract address, as an alternative to `config`.
            pubkey: The hex-encoded master public key, if known.
            attest: Returns an attestation token (a JWT) for a given nonce; see `confidential_space`.
            key: A 32-byte Ed25519 private key whose public key is listed in the application's release.
            ca_file: A PEM file with an additional certificate authority to trust.
        """
        try:
            urls = [http_address(url) for url in urls]
        except ValueError as error:
            raise OperatorError(f"invalid key server URL: {error}") from None
        self._ca_file = Path(ca_file) if ca_file else None
        self._public_keys: dict[str, bytes] = {}
        """The key servers' public keys, by ID."""
        self._is_trial = False
        self.patience = 30.0
        """Seconds to keep retrying while servers are busy, offline or in disagreement."""
        if registry is not None:
            operators = _run_sync(self._read_registry(*registry))
        elif config is not None:
            operators = read_operators(Path(config))
        elif all(is_local(url) for url in urls):
            # With no URLs or only local ones, assume the default development servers, whose keys are known.
            operators = read_operators(None)
            self._is_trial = not pubkey
        else:
            operators = {}
        if operators:
            self._public_keys = {server.id: server.public_key for server in operators.values()}
            urls = urls or [server.url for server in operators.values()]
        elif not pubkey:
            raise OperatorError(
                "cannot authenticate the key servers; pass config (the file with their URLs and public keys) or pubkey"
            )
        self._urls = urls
        self._attest = attest
        if config is not None and not (key or attest):
            key = find_development_key(Path(config))
        self._key = SigningKey(key) if key else None
        self._pubkey = _parse_master_key(pubkey) if pubkey else b""
        self._needed_servers = usual_threshold(len(self._public_keys or urls))
        """The number of servers that must agree."""

    # ------------------------------------------------------------------------------------------------ public operations

    def get_pubkey(self) -> bytes:
        """Return the master public key, or raise `UnavailableError` if too few key servers agree on it."""
        if self._pubkey:
            return self._pubkey
        master_key_of = attrgetter("master_public_key")
        agreeing, polling = _run_sync(self._poll_until_agreed("GET", "/pubkey", KeyAnswer, master_key_of))
        if agreeing is None:
            count = count_servers(most_common_answer(polling.answers, master_key_of))
            shortfall = (
                f"only {count} of the key servers agree on the master public key; {self._needed_servers} are needed"
            )
            raise _query_error(shortfall, polling)
        return _parse_master_key(agreeing[0].master_public_key)

    def get_status(self) -> Mapping[str, ServerStatus | str]:
        """Return each key server's status, or the error that prevented fetching it, by URL."""
        return self._ask_each(self._urls, self._fetch_status)

    def get_access(self, apps: Sequence[str], skip: Collection[str] = ()) -> Mapping[str, AccessReport | CmkmsError]:
        """Return each key server's report on these applications, or its error, by URL. `skip` lists URLs to omit."""
        return self._ask_each([url for url in self._urls if url not in skip], partial(self._fetch_access, apps))

    def encrypt(self, app_id: str, data: bytes) -> str:
        """Encrypt `data` for an application, and return the ciphertext in base64."""
        _check_app_id(app_id)
        if self._is_trial:
            _log.warning(
                "Encrypted for the local development servers, whose keys are public. For a real secret, specify your "
                "own key servers with --config kms.toml"
            )
        return to_base64(encrypt(app_id, self.get_pubkey(), data))

    # ------------------------------------------------------------------------------------------------- for applications

    def retrieve_secrets(self, app_id: str, image_digest: str = "") -> Secrets:
        """Prove to the key servers which image is running, and return its secrets.

        If `image_digest` is given, secrets that are intended for any other image are rejected.

        Raises:
            OperatorError: If the servers refuse the request.
            UnavailableError: If too few servers agree.
        """

        def proof(rsa_digest: str) -> dict[str, Any]:
            now = int(time.time())
            if self._attest is not None:
                method = "jwt"
                content = self._attest(rsa_digest)
            elif self._key is not None:
                signed = _sign(self._key, statement(app_id, image_digest, now, rsa_digest))
                method = "challenge"
                content = json.dumps({"image_digest": image_digest} | signed)
            else:
                method = "none"
                content = json.dumps({"image_digest": image_digest} if image_digest else {})
            return {"attestation_method": method, "attestation": to_base64(content.encode()), "attest_time": now}

        recovered = _run_sync(self._fetch_app_key("/secrets", app_id, proof))
        if image_digest and recovered.image_digest != as_digest(image_digest):
            raise OperatorError(
                f"{app_id}: the attestation is for image {recovered.image_digest}, not the expected {image_digest}"
            )
        env = self.open(app_id, recovered.key, recovered.encrypted_env) if recovered.encrypted_env else b""
        return Secrets(recovered.key, recovered.encrypted_env, recovered.public_env, env)

    def get_app_key(self, app_id: str) -> bytes:
        """Return an application's private key, authenticating with the client's `key` alone."""
        signing_key = self._key
        if signing_key is None:
            raise OperatorError("/app/sign requires a private key whose public key is listed in the release")

        def proof(rsa_digest: str) -> dict[str, Any]:
            now = int(time.time())
            to_sign = statement(app_id, image_digest="", at=now, rsa_digest=rsa_digest)
            return {"attest_time": now} | _sign(signing_key, to_sign)

        return _run_sync(self._fetch_app_key("/app/sign", app_id, proof)).key

    @staticmethod
    def open(app_id: str, app_key: bytes, encrypted: str) -> bytes:
        """Decrypt a ciphertext returned by `encrypt`. Raises `OperatorError` on failure."""
        try:
            ciphertext = from_base64(encrypted)
        except ValueError:
            raise OperatorError("the encrypted data is not valid base64; check that it is complete") from None
        return decrypt(app_id, app_key, ciphertext)

    # --------------------------------------------------------------------------------------------------- for developers

    def publish(
        self,
        releases: str,
        key: bytes,
        *,
        env: bytes | None = None,
        remove: Collection[str] = (),
        warn: Callable[[Sequence[str]], None] = _log_warnings,
    ) -> int:
        """Replace all of an application's releases. May raise `CmkmsError`.

        Args:
            releases: The text of a TOML file with `[[release]]` tables.
            key: The developer's private key.
            env: Plaintext secrets to encrypt for all of these releases.
            remove: The names of the published secrets that may be dropped, or `["*"]` for any.
            warn: Called before publishing if anything may stop working. It can raise to cancel.

        Returns:
            The number of key servers that accepted the releases. The others fetch them from these.
        """
        app_id = read_releases(releases)[0].app_id
        secrets = None if env is None else prepare_secrets(env)
        if secrets is not None:
            releases = with_secrets(releases, self.encrypt(app_id, secrets.content), secrets.names, key)
        _check_publication_size(releases)

        parsed = read_releases(releases)
        current = _run_sync(self._fetch_inventory(app_id, SigningKey(key)))
        warnings = list(review(parsed, secrets, current))
        refuse_losses(parsed, secrets, current, key, remove)
        if warnings:
            warn(warnings)

        body = msgspec.json.encode(publish(releases, self._next_publication_number(app_id), key))
        agreeing, polling = _run_sync(
            self._poll_until_agreed("POST", "/releases", PublicationAccepted, _any_answer, body)
        )
        if not agreeing:
            count = count_servers(polling.answers)
            shortfall = f"only {count} key servers accepted the releases; {self._needed_servers} are needed"
            raise _query_error(f"{shortfall}, and the releases will take effect if the others can fetch them", polling)
        return len({answer.operator for answer in agreeing})

    def offer(self, publication: Publication) -> Mapping[str, PublicationAccepted | CmkmsError]:
        """Send a signed publication to each key server once, unreviewed, and return the responses by URL."""
        body = msgspec.json.encode(publication)

        async def send(http: httpx.AsyncClient, url: str) -> PublicationAccepted | CmkmsError:
            try:
                return await self._request(http, "POST", f"{url}/releases", PublicationAccepted, content=body)
            except CmkmsError as error:
                return error

        return self._ask_each(self._urls, send)

    def get_history(self, app_id: str) -> tuple[ReleaseChange, ...]:
        """Return the changes to an application's releases that a threshold of key servers report."""
        return self.get_history_and_access(app_id)[0]

    def get_history_and_access(self, app_id: str) -> tuple[tuple[ReleaseChange, ...], dict[str, Access]]:
        """Return the history, and the application's access on each key server that has responded, by server ID."""
        _check_app_id(app_id)
        agreeing, polling = _run_sync(
            self._poll_until_agreed("GET", history_path(app_id), ReleaseHistory, attrgetter("changes"))
        )
        access = {answer.operator: answer.access for answer in polling.answers.values() if answer.access}
        if agreeing is not None:
            return agreeing[0].changes, access
        # Too few servers have the very same history, so keep the individual changes that enough of them report.
        histories = {answer.operator: answer.changes for answer in polling.answers.values()}.values()
        if len(histories) < self._needed_servers:
            raise self._too_few_responses_error(polling)
        _log.warning("the key servers' histories differ; entries that too few of them have are left out")
        counts = Counter(change for history in histories for change in set(history))
        agreed = (change for change, count in counts.items() if count >= self._needed_servers)
        return tuple(sorted(agreed, key=attrgetter("number"))), access

    def _next_publication_number(self, app_id: str) -> int:
        """Return the number for a new publication: the current Unix time, or the last number plus 1 if that is higher.

        The servers need not agree on the history, because publishing is also how a developer repairs a disagreement.
        """
        histories, polling = _run_sync(
            self._poll_until_agreed("GET", history_path(app_id), ReleaseHistory, _any_answer)
        )
        if histories is None:
            raise self._too_few_responses_error(polling)
        now = int(time.time())
        latest_numbers = [latest_number(answer.changes) for answer in histories]
        plausible = [number for number in latest_numbers if number < now + _CLOCK_SECONDS]
        # Ignore a number far in the future, which one faulty server could invent, unless all of them report one.
        last_number = max(plausible, default=min(latest_numbers))
        return max(now, last_number + 1)

    async def _fetch_inventory(self, app_id: str, key: SigningKey) -> Inventory:
        """Return what enough key servers have stored for an application or, if they differ, the newest of it.

        Only servers that would accept a publication count. One that a single server had stored would spread to the
        rest, so it must not be sent unless enough of them have a backup.
        """
        request = InventoryRequest.create(app_id, key)
        body = msgspec.json.encode(request)
        common = attrgetter("common")

        async def ask(http: httpx.AsyncClient, url: str) -> InventoryAnswer:
            answer = await self._request(
                http, "POST", f"{url}/publications", SealedInventory, request.nonce, content=body
            )
            inventory = answer.open(key)
            if refusal := REFUSALS.get(inventory.backup):
                is_temporary = inventory.backup == Backup.TOO_FEW_COPIES
                raise UnavailableError(str(refusal)) if is_temporary else OperatorError(str(refusal))
            return InventoryAnswer(answer.operator, inventory)

        async with self._new_http() as http:
            polling = Polling(self._urls, partial(ask, http), self.patience)
            agreeing: list[InventoryAnswer] | None = await polling.until(partial(self._find_agreement, common))
        if agreeing:
            return agreeing[0].inventory
        count = count_servers(polling.answers)
        if count < self._needed_servers:
            shortfall = f"only {count} key servers can accept a publication; {self._needed_servers} are needed"
            raise _query_error(f"{shortfall}, so nothing was published", polling)
        return max((answer.inventory for answer in polling.answers.values()), key=attrgetter("number"))

    def _too_few_responses_error(self, polling: Polling[Any]) -> CmkmsError:
        return _query_error(
            f"only {count_servers(polling.answers)} key servers responded; {self._needed_servers} are needed", polling
        )

    # -------------------------------------------------------------------------------------------------------- internals

    def _new_http(self) -> httpx.AsyncClient:
        return new_http(self._ca_file, proxied=self._urls)

    def _ask_each[R](self, urls: Sequence[str], ask: Callable[[httpx.AsyncClient, str], Awaitable[R]]) -> dict[str, R]:
        """Call `ask` once for each URL, concurrently, and return the results by URL."""

        async def ask_all() -> list[R]:
            async with self._new_http() as http:
                return await asyncio.gather(*(ask(http, url) for url in urls))

        return dict(zip(urls, _run_sync(ask_all()), strict=True))

    async def _fetch_status(self, http: httpx.AsyncClient, url: str) -> ServerStatus | str:
        """Return a server's status, with its clock skew and in a form that is safe to print, or else the error."""
        try:
            status = await self._request(http, "GET", f"{url}/status", ServerStatus)
        except CmkmsError as error:
            return str(error)
        clock_skew = int(abs(time.time() - status.time)) if status.time else 0
        printable_texts = {name: inert(value) for name, value in asdict(status).items() if isinstance(value, str)}
        printable_holders = {inert(holder): inert(state) for holder, state in status.holders.items()}
        return replace(status, **printable_texts, holders=printable_holders, clock_skew=clock_skew)

    async def _fetch_access(self, apps: Sequence[str], http: httpx.AsyncClient, url: str) -> AccessReport | CmkmsError:
        """Return a server's report on `apps`, or its error. A long list is requested in batches and merged."""
        reports = list[AccessReport]()
        try:
            # Send one request even if there are no applications, because the report also counts the others.
            for start in range(0, max(len(apps), 1), MAX_APPS_PER_REQUEST):
                batch = list(apps[start : start + MAX_APPS_PER_REQUEST])
                request = AccessRequest(batch, nonce=os.urandom(16).hex())
                body = msgspec.json.encode(request)
                report = await self._request(http, "POST", f"{url}/access", AccessReport, request.nonce, content=body)
                reports.append(report)
        except CmkmsError as error:
            return error
        all_apps = {**report.apps for report in reports}
        return replace(reports[-1], apps=all_apps)

    def _find_agreement[Answer: ServerAnswer](
        self, common: Callable[[Answer], object], answers: Mapping[str, Answer]
    ) -> list[Answer] | None:
        """Return the responses that agree on `common`, or None if too few servers have sent them."""
        agreeing = most_common_answer(answers, common)
        if count_servers(agreeing) < self._needed_servers:
            return None
        return list(agreeing.values())

    async def _poll_until_agreed[Same: (KeyAnswer, ReleaseHistory, PublicationAccepted)](
        self, method: str, path: str, kind: type[Same], common: Callable[[Same], object], body: bytes | None = None
    ) -> tuple[list[Same] | None, Polling[Same]]:
        """Query all key servers until enough agree. Return the matching responses (or None) and the `Polling`."""
        async with self._new_http() as http:
            ask = partial(self._request, http, method, answer_type=kind, content=body)
            polling = Polling[Same](self._urls, lambda url: ask(url + path), self.patience)
            return await polling.until(partial(self._find_agreement, common)), polling

    async def _fetch_app_key(self, path: str, app_id: str, proof: Callable[[str], dict[str, Any]]) -> RecoveredKey:
        """Return the application's key and environment as soon as enough servers agree.

        The servers encrypt their partial keys to a temporary RSA key. `proof` receives that key's digest, and returns
        the request fields that authenticate the application.
        """
        _check_app_id(app_id)
        rsa_key = rsa.generate_private_key(65537, _RSA_BITS)
        pem = rsa_key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        rsa_digest = hashlib.sha256(pem).hexdigest()
        request = {"app_id": app_id, "rsa_pubkey_tmp": to_base64(pem)} | proof(rsa_digest)
        assembler = KeyAssembler(app_id, self._pubkey, lambda sealed: rsa_key.decrypt(sealed, RSA_PADDING))

        def decide(polling: Polling[Part], answers: Mapping[str, Part]) -> RecoveredKey | _UnknownServers | None:
            if recovered := assembler.recover(answers, self._count_needed_for_key(polling)):
                return recovered
            unknown_holders = assembler.holders.keys() - self._public_keys.keys()
            if self._public_keys and unknown_holders:
                # The shares have moved to servers that we do not list, so polling the old ones would not help.
                return _UnknownServers()
            return None

        async def ask(http: httpx.AsyncClient, url: str) -> Part:
            return await self._request(http, "POST", url + path, Part, rsa_digest, json=request)

        async with self._new_http() as http:
            polling = Polling(self._urls, partial(ask, http), self.patience)
            recovered: RecoveredKey | _UnknownServers | None = await polling.until(partial(decide, polling))
            if isinstance(recovered, _UnknownServers):
                await self._follow_new_servers()
                return await self._fetch_app_key(path, app_id, proof)
        if recovered is None:
            raise _query_error("; ".join([assembler.failure_reason, *assembler.faults.values()]), polling)
        peer_errors = [error for error in polling.errors.values() if isinstance(error, PeerError)]
        for fault in (*assembler.faults.values(), *peer_errors):
            _log.warning("%s; the remaining key servers were sufficient", fault)
        return recovered

    def _count_needed_for_key(self, polling: Polling[Part]) -> int:
        """Return how many servers must agree on a key. Those that confirm having no share lower that number."""
        without_share = {error.operator for error in polling.errors.values() if isinstance(error, _NoShareError)}
        if not without_share:
            return self._needed_servers
        return needed_answers(len(self._public_keys), len(without_share))

    async def _follow_new_servers(self) -> None:
        """Switch to the key servers that currently hold the shares, if enough of the known servers agree on them."""
        agreeing, polling = await self._poll_until_agreed("GET", "/pubkey", KeyAnswer, lambda answer: answer.servers)
        addresses = agreeing[0].servers if agreeing else {}
        if not addresses or addresses.keys() <= self._public_keys.keys():
            raise _query_error(
                "the master key has moved to other key servers, and too few servers agree on their URLs", polling
            )
        _log.warning(
            "the configuration file is out of date and must be replaced; the key servers are now: %s",
            ", ".join(addresses),
        )
        self._public_keys = {server_id: from_base64(address.public_key) for server_id, address in addresses.items()}
        self._urls = [http_address(address.url) for address in addresses.values()]
        self._needed_servers = usual_threshold(len(addresses))

    async def _request[
        T: (KeyAnswer, Part, ServerStatus, PublicationAccepted, ReleaseHistory, SealedInventory, AccessReport)
    ](self, http: httpx.AsyncClient, method: str, url: str, answer_type: type[T], nonce: str = "", **request: Any) -> T:
        """Send one request to one server. `nonce` is the nonce that the response's signature must cover, if any.

        Raises:
            UnavailableError: If a retry may help.
            OperatorError: If the server refuses the request.
            PeerError: If the response is malformed or not properly signed.
        """
        if not (self._public_keys or is_authenticated(url)):
            raise OperatorError(
                "the master public key alone cannot authenticate a key server's response over plain HTTP; pass config "
                "(--config), the file with the servers' public keys, or use https"
            )
        answer = await fetch(http, method, url, max_bytes=_MAX_ANSWER_BYTES, seconds=self.patience, **request)
        try:
            if answer.status != httpx.codes.OK:
                raise self._error_from(answer, url, nonce)
            parsed = read_json_as(answer.body, answer_type)
        except ValueError, KeyError:
            if answer.is_temporary:
                raise answer.retry_error(f"{url}: HTTP status {answer.status}") from None
            raise PeerError(f"{url}: not a valid key server response (HTTP status {answer.status})") from None
        if self._public_keys and not self._has_signed(parsed.operator, answer, nonce):
            reason = f"the response is not signed with the configured key for key server {inert(parsed.operator)}"
            raise PeerError(f"{url}: {reason}")
        return parsed

    def _error_from(self, answer: HttpAnswer, url: str, nonce: str) -> CmkmsError:
        """Convert an error response into an exception. Raises `ValueError` or `KeyError` if it is malformed."""
        refusal = read_json_as(answer.body, dict[str, str])
        reason = inert(refusal["error"])
        operator = refusal.get("operator", "")
        # The only error that a server signs is that it has no share. Without a nonce, that could be a replay.
        if nonce and self._has_signed(operator, answer, nonce):
            return _NoShareError(f"{url}: {reason}", operator)
        if answer.is_temporary:
            return answer.retry_error(f"{url}: {reason}")
        return OperatorError(reason)

    def _has_signed(self, operator: str, answer: HttpAnswer, nonce: str) -> bool:
        key = self._public_keys.get(operator)
        return key is not None and answer.is_signed_by(key, nonce)

    async def _read_registry(self, rpc_url: str, registry: str) -> Mapping[str, Operator]:
        async with new_http(self._ca_file, proxied=endpoints(rpc_url)) as http:
            return await read_registry(http, rpc_url, registry)


def _sign(key: SigningKey, message: bytes) -> dict[str, str]:
    return {"public_key": to_base64(bytes(key.verify_key)), "signature": to_base64(key.sign(message).signature)}


def _any_answer(_answer: object) -> None:
    """Serve as the comparison for a query in which all responses count as agreeing."""


def _check_publication_size(releases: str) -> None:
    size = len(msgspec.json.encode(releases))
    if size > MAX_PUBLICATION_BYTES:
        raise OperatorError(
            f"the releases and their secrets take {size} bytes, but the limit is {MAX_PUBLICATION_BYTES}; list "
            "fewer images, since each has its own copy of the secrets"
        )


def _check_app_id(app_id: str) -> None:
    if not 0 < len(app_id) <= MAX_NAME:
        raise OperatorError(f"invalid application ID {app_id[:MAX_NAME]!a}: must be 1 to {MAX_NAME} characters long")
    try:
        app_id.encode()
    except UnicodeEncodeError:
        raise OperatorError(f"invalid application ID {app_id!a}: not valid UTF-8") from None


def _run_sync[R](job: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine to completion, even if called from inside a running event loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass  # No loop is running. Run the job outside this handler, or the error would be chained to its own.
    else:
        # `asyncio.run` cannot be nested, so use another thread.
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(asyncio.run, job).result()
    return asyncio.run(job)


def _query_error(shortfall: str, polling: Polling[Any]) -> CmkmsError:
    """Build the error for a failed query. `shortfall` says how many servers agreed.

    If no server gave a usable response, the most common error is more informative, so it is returned instead. If all
    failed temporarily for different reasons, those are listed.
    """
    errors = [*polling.errors.values()]
    if polling.answers or not errors:
        return UnavailableError("; ".join([shortfall, *sorted({str(error) for error in errors})]))
    commonest_message, count = Counter(str(error) for error in errors).most_common(1)[0]
    if count == 1 and all(isinstance(error, UnavailableError) for error in errors):
        return UnavailableError("; ".join(sorted(map(str, errors))))
    return next(error for error in errors if str(error) == commonest_message)


def _parse_master_key(text: str) -> bytes:
    try:
        return G2.decode_element(from_hex(text))
    except ValueError:
        raise OperatorError(
            f"expected a master public key of {MASTER_KEY_BYTES} hex-encoded bytes, as printed by `get-pubkey`"
        ) from None


def confidential_space(audience: str, socket: str = _LAUNCHER) -> Callable[[str], str]:
    """Return an `attest` function for a `KMSClient` that runs in Google Confidential Space."""

    async def request_token(nonce: str) -> str:
        body = {"audience": audience, "token_type": "OIDC", "nonces": [nonce]}
        async with httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(uds=socket), timeout=None) as launcher:  # noqa: S113 - see `fetch`
            answer = await fetch(
                launcher, "POST", _ATTEST_URL, max_bytes=_ATTEST_BYTES, seconds=_ATTEST_SECONDS, json=body
            )
        if answer.status != httpx.codes.OK:
            raise UnavailableError(f"HTTP status {answer.status}")
        return answer.body.decode(errors="replace")

    def attest(nonce: str) -> str:
        try:
            return _run_sync(request_token(nonce))
        except CmkmsError as error:
            raise UnavailableError(f"{socket}: cannot get an attestation token: {error}") from None

    return attest
