"""The key server's HTTP API for applications, developers and other key servers, with rate limiting.

An error is a JSON object that holds a one-sentence message. The key server signs its responses in the `kms-signature`
header, and encrypts secrets to the client's key.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import lru_cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Final, cast

import msgspec
from msgspec import Meta, Struct, to_builtins
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

from cmkms import __version__
from cmkms.common.allowance import Allowance
from cmkms.common.binary import inert
from cmkms.config.shortening import shorten
from cmkms.core.errors import CmkmsError, OperatorError, PeerError
from cmkms.monitoring.http.server import while_connected
from cmkms.monitoring.http.template import load_template
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.times import duration
from cmkms.problems import text_of
from cmkms.problems.key_server import CatchingUp
from cmkms.secrets.access import AccessReport, AccessRequest
from cmkms.secrets.answers import ShareState
from cmkms.secrets.backup import REFUSALS, Backup
from cmkms.secrets.config import DEV_CHAIN
from cmkms.secrets.encoding import SIGNATURE_HEADER, from_base64, signed_reply, to_base64
from cmkms.secrets.inventory import Inventory, InventoryRequest, ReleaseOutline
from cmkms.secrets.publications import MAX_PUBLICATION_BYTES, Publication
from cmkms.secrets.releases import MAX_NAME, Release
from cmkms.secrets.server import eigenx
from cmkms.secrets.server.attestation import (
    ProofError,
    RequestSignature,
    SealingKey,
    release_for_challenge,
    release_for_token,
    release_for_unproven,
)
from cmkms.secrets.server.key_server import Server
from cmkms.secrets.server.link import MAX_QUESTION_BYTES, open_question
from cmkms.secrets.server.master_key import Answers
from cmkms.secrets.server.metrics import KeyServerMetrics

_log: Final = Log()
BURST: Final = 1000
"""Burst size per client address, so that this many applications can start at once. Serving them takes 3 s."""
RATE: Final = 100
"""Sustained requests per second per client address. Each request takes about 2 ms of CPU time."""
_QUEUE_SECONDS: Final = 25.0
"""Queueing time after which we shed a request with `Retry-After`. Shedding costs half as much as serving."""
_MAX_WAIT_SECONDS: Final = 30
_MAX_BODY_BYTES: Final = 256 * 1024
"""Upper bound on a request body. An attestation with its certificates is about 10 KiB."""


_AppId = Annotated[str, Meta(min_length=1, max_length=MAX_NAME)]
_Seconds = Annotated[int, Meta(ge=0, lt=1 << 53)]


class _SecretsRequest(Struct):
    """The body of `POST /secrets`. `attest_time` is validated as a Unix time only for signed requests."""

    app_id: _AppId
    rsa_pubkey_tmp: str
    attestation: str
    attestation_method: str | None = None
    attest_time: Any = None


class _SignRequest(RequestSignature):
    """The body of `POST /app/sign`."""

    app_id: _AppId
    rsa_pubkey_tmp: str
    attest_time: _Seconds


class _Challenge(RequestSignature):
    """The attestation in a signed request."""

    image_digest: str


class _BusyError(ProofError):
    """The client has exceeded the rate limit, or the server is overloaded."""

    def __init__(self, seconds: int) -> None:
        super().__init__(429, "too many requests; try again after the delay in the Retry-After header")
        self.seconds = seconds


class _NoShareError(ProofError):
    """This key server has no share of the master key. Unlike other errors, this response is signed."""

    def __init__(self, reason: str, rsa_digest: str) -> None:
        super().__init__(503, reason)
        self.rsa_digest = rsa_digest


class _RateLimit:
    """A token bucket rate limiter, keyed by client address."""

    def __init__(self, rate: float, burst: int) -> None:
        self._rate = rate
        self._requests = Allowance(burst=burst, per_second=rate)
        self._backlog = Allowance(burst=_MAX_WAIT_SECONDS * rate, per_second=rate)
        """Counts the refused requests that are expected back, so that each new one is told to wait behind them."""

    def take(self, address: str) -> None:
        """Count a request, or raise `_BusyError` with a delay that staggers the retries of refused requests."""
        now = time.monotonic()
        if self._requests.take(address, now):
            return
        requests_ahead = self._backlog.spent(address, now)
        self._backlog.spend(address, now)
        seconds = 1 + int(requests_ahead / self._rate)
        raise _BusyError(min(_MAX_WAIT_SECONDS, seconds))


def create_app(server: Server, rate: float = RATE, burst: int = BURST) -> ASGIApp:
    """Create the ASGI application. Each client address gets a `burst` of requests, then `rate` per second."""
    routes = _Routes(server, rate, burst)
    app = Starlette(
        routes=routes.all(), exception_handlers={ProofError: routes.refuse, HTTPException: routes.not_found}
    )

    @lru_cache(maxsize=1)
    def app_behind(proxies: tuple[str, ...]) -> Any:
        return ProxyHeadersMiddleware(cast("Any", app), list(proxies))

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        # A reload can change the trusted proxies, so look them up for every request.
        current_app = app_behind(server.service.trusted_proxies)
        await current_app(scope, receive, send)

    return serve


class _Routes:
    """The request handlers for all routes."""

    def __init__(self, server: Server, rate: float, burst: int) -> None:
        self._server = server
        self._rate = rate
        self._burst = burst
        self._metrics = KeyServerMetrics(server.master, lambda: server.trouble)
        self._refusal_log_filter = RepeatFilter()
        self._template, self._headers = load_template(Path(__file__).with_name("page.html"))
        self._lock = asyncio.Lock()
        self._overload = _RateLimit(RATE, burst=0)
        """A limiter with no burst, so it refuses every request and staggers the retry times."""

    def all(self) -> list[Route]:
        # Each group of callers has a limit of its own, so that one cannot use up another's.
        applications = _RateLimit(self._rate, self._burst)
        everybody = _RateLimit(self._rate, self._burst)
        key_servers = _RateLimit(rate=500, burst=1000)
        return [
            Route("/secrets", self._rate_limited(applications, self.secrets), methods=["POST"]),
            Route("/app/sign", self._rate_limited(applications, self.app_sign), methods=["POST"]),
            Route("/releases", self._rate_limited(everybody, self.publish), methods=["POST"]),
            Route("/publications", self._rate_limited(key_servers, self.inventory), methods=["POST"]),
            Route("/history/{app_id:path}", self._rate_limited(everybody, self.history)),
            Route("/access", self._rate_limited(everybody, self.access), methods=["POST"]),
            Route("/", self._rate_limited(everybody, self.page)),
            Route("/pubkey", self._rate_limited(everybody, self.pubkey)),
            Route("/status", self._rate_limited(everybody, self.status)),
            Route("/metrics", self._rate_limited(everybody, self.metrics)),
            Route("/readyz", self.readyz),
            Route("/healthz", self.healthz),
            # One handler serves every step of a DKG or resharing. The separate paths exist only for the benefit of
            # proxies.
            *(
                Route(f"/{kind}/{step}", self._rate_limited(key_servers, self.operators), methods=["POST"])
                for kind in ("dkg", "reshare")
                for step in ("share", "commitment", "ack", "complete")
            ),
        ]

    @asynccontextmanager
    async def _serve_in_turn(self, request: Request, app_id: str) -> AsyncGenerator[None]:
        """Let applications' requests run one at a time, and shed one that has queued for too long.

        If they were interleaved, every request in a burst would take as long as the last one.
        """
        with while_connected(request.scope):
            if app_id in self._server.service.developers:
                # Its developer may have published or revoked releases while this server was down.
                await self._server.catch_up.ready.wait()
            await self._lock.acquire()
        try:
            await asyncio.sleep(0)  # Let the event loop send the previous response.
            if time.monotonic() - request.state.since > _QUEUE_SECONDS:
                self._overload.take(address="")  # This always raises `_BusyError`.
            with self._explaining_revocation(app_id):
                yield
        finally:
            self._lock.release()

    @contextmanager
    def _explaining_revocation(self, app_id: str) -> Generator[None]:
        """If the caller is refused because the publication is not in effect, add that to the error."""
        try:
            yield
        except ProofError as error:
            if error.status in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
                access = self._server.published.access(app_id, self._server.service)
                if access.published and not access.releases:
                    raise ProofError(error.status, f"{error}: {access.describe()}") from None
            raise

    def _rate_limited(
        self, limiter: _RateLimit, handler: Callable[[Request], Awaitable[Response]]
    ) -> Callable[..., Any]:
        async def limited(request: Request) -> Response:
            try:
                limiter.take(_address(request))
            except _BusyError:
                # Drain the body, because a client that cannot finish sending its request may never see our response.
                await _read_body(request, _MAX_BODY_BYTES)
                raise
            try:
                response = await handler(request)
            except RecursionError:
                raise ProofError(400, "the request is nested too deeply") from None
            self._metrics.count(request.scope["path"], response.status_code)
            return response

        return limited

    # ------------------------------------------------------------------------------------------------- for applications

    async def secrets(self, request: Request) -> Response:
        """Handle `POST /secrets`: verify the attestation, and return a partial key with the release's environment."""
        query = _parse_json(_SecretsRequest, await _read_body(request, _MAX_BODY_BYTES))
        async with self._serve_in_turn(request, query.app_id):
            sealing = SealingKey(query.rsa_pubkey_tmp)
            releases = self._require_releases(query.app_id)
            release, method = await _verify_attestation(self._server, query, releases, sealing)
        if query.attestation_method in eigenx.METHODS:
            answer = self._partial_key_response(
                release, sealing, partial(eigenx.encode_partial_key, method=query.attestation_method)
            )
            answer["public_env"] = eigenx.encode_public_env(release.public_env)
        else:
            answer = self._partial_key_response(release, sealing) | {"public_env": release.public_env}
        answer |= {"encrypted_env": release.encrypted_env, "image_digest": release.image_digest}
        _log.info(
            "issued a partial key",
            app=release.app_id,
            image=release.image_digest,
            proof=method,
            address=_address(request),
        )
        return self._signed_reply(answer, sealing.digest)

    async def app_sign(self, request: Request) -> Response:
        """Handle `POST /app/sign`: verify the signed request, and return a partial key without any environment."""
        body = await _read_body(request, _MAX_BODY_BYTES)
        eigenx.reject_unsigned(body)
        query = _parse_json(_SignRequest, body)
        async with self._serve_in_turn(request, query.app_id):
            sealing = SealingKey(query.rsa_pubkey_tmp)
            releases = self._require_releases(query.app_id)
            release = release_for_challenge(releases, digest="", at=query.attest_time, sealing=sealing, signed=query)
        part = self._partial_key_response(release, sealing)
        _log.info("issued a partial key", app=release.app_id, proof=query.public_key, address=_address(request))
        return self._signed_reply(part, sealing.digest)

    def _require_releases(self, app_id: str) -> Sequence[Release]:
        releases = self._server.published.releases(app_id, self._server.service)
        if not releases:
            raise ProofError(404, f"app_id: no release found for {app_id}")
        return releases

    def _require_share(self, rsa_digest: str = "") -> Answers:
        """Return the responses for the current share, or raise `ProofError` if this server has none."""
        master = self._server.master
        if (answers := master.answers) is None:
            reason = master.loss or master.waiting_for or "it should receive one shortly"
            raise _NoShareError(
                f"key server {self._server.id} has no share of the master key yet: {reason}", rsa_digest
            )
        return answers

    def _partial_key_response(
        self, release: Release, sealing: SealingKey, encode: Callable[[bytes], bytes] = bytes
    ) -> dict[str, Any]:
        """Return the response fields with this server's partial key for the application, encrypted to the client."""
        answers = self._require_share(sealing.digest)
        partial_key = encode(answers.part(release.app_id))
        return {"encrypted_partial_sig": sealing.seal(partial_key)} | answers.common

    def _signed_reply(self, body: object, rsa_digest: str = "", status: int = 200) -> Response:
        data = msgspec.json.encode(body)
        signature = self._server.key.sign(signed_reply(data, rsa_digest)).signature
        headers = {SIGNATURE_HEADER: to_base64(signature)}
        return Response(data, status, headers, "application/json")

    # --------------------------------------------------------------------------------------------------- for developers

    async def publish(self, request: Request) -> Response:
        publication = _parse_json(Publication, await _read_body(request, MAX_PUBLICATION_BYTES))
        self._require_backup(publication)
        try:
            if self._server.published.accept(publication, self._server.service):
                _log.info("a developer has changed the releases", app=publication.app_id, number=publication.number)
        except OperatorError as error:
            raise ProofError(403, str(error)) from None
        except CmkmsError as error:
            raise ProofError(503, str(error)) from None
        return self._signed_reply({"operator": self._server.id, "number": publication.number})

    def _require_backup(self, publication: Publication) -> None:
        """Raise `ProofError` if this server lacks a backup, unless it has already fetched the publication."""
        stored = self._server.published.logs.get(publication.app_id)
        if stored and stored.newest == publication:
            return
        backup = self._server.backup
        if refusal := REFUSALS.get(backup):
            # Clients retry after a 503, and the copies may be on their way.
            raise ProofError(503 if backup is Backup.TOO_FEW_COPIES else 403, str(refusal))

    async def inventory(self, request: Request) -> Response:
        """Handle `POST /publications`: return what this server has stored, encrypted to the key that asked."""
        query = _parse_json(InventoryRequest, await _read_body(request, _MAX_BODY_BYTES))
        service = self._server.service_with_peers()
        published = self._server.published
        app_id = query.app_id
        allowed_keys = {service.developers.get(app_id), *(server.public_key for server in service.operators.values())}
        if query.public_key not in allowed_keys or not query.is_authentic():
            if not app_id:  # Only key servers ask about all applications at once.
                raise ProofError(403, "the sender is not one of the key servers that this one lists")
            raise ProofError(
                403,
                f"this is not the developer key that the key servers accept for {app_id}; check --key-file, and ask "
                "the operators to check [developers]",
            )
        log = published.logs.get(app_id)
        revoked_log = log if log and log.revocation else None
        methods = {"challenge": True, "jwt": service.tokens is not None, "none": self._server.chain_id == DEV_CHAIN}
        inventory = Inventory(
            digests={} if app_id else {app: app_log.digest for app, app_log in published.logs.items()},
            log=None if revoked_log else log,
            served=tuple(map(ReleaseOutline.of, published.releases(app_id, service))),
            methods=frozenset(method for method, is_accepted in methods.items() if is_accepted),
            revoked=revoked_log,
            pinned=None if app_id else dict(service.pinned_developers),
            revoked_numbers={} if app_id else published.revoked_numbers,
            owner_claims=service.owner_claims,
            backup=self._server.backup if app_id else "",
        )
        return self._signed_reply(
            {"operator": self._server.id, "sealed": inventory.seal(query.public_key)}, query.nonce
        )

    async def history(self, request: Request) -> Response:
        published = self._server.published
        app_id = request.path_params["app_id"]
        access = published.access(app_id, self._server.service)
        return self._signed_reply({"operator": self._server.id, "access": access, "changes": published.changes(app_id)})

    # ---------------------------------------------------------------------------------------------------- public routes

    async def access(self, request: Request) -> Response:
        query = _parse_json(AccessRequest, await _read_body(request, _MAX_BODY_BYTES))
        service = self._server.service
        published = self._server.published
        apps = {app: published.access(app, service) for app in dict.fromkeys(query.apps)}
        revoked = [log for log in published.logs.values() if log.revocation]
        report = AccessReport(
            self._server.id, apps, configured=len(service.developers), revoked=len(revoked), settings=service.settings
        )
        return self._signed_reply(report, query.nonce)

    async def pubkey(self, _request: Request) -> Response:
        answers = self._require_share()
        operators = self._server.known_operators
        servers = {
            server: {"url": operators[server].url, "public_key": to_base64(operators[server].public_key)}
            for server in answers.epoch.holders
            if server in operators
        }
        body = answers.common | {"chain_id": self._server.chain_id, "is_active": True, "servers": servers}
        return self._signed_reply(body | eigenx.pubkey_fields(self._server.id, answers.epoch.group_key))

    def _status(self) -> dict[str, Any]:
        server = self._server
        status: dict[str, Any] = to_builtins(server.master.status())
        return status | {
            "operator": server.id,
            "chain": server.chain_id,
            "release": __version__,
            "loss": text_of(server.master.loss),
            "file": server.service.digest,
            "published": server.published.digest(),
            "catching_up": not server.catch_up.ready.is_set(),
            "refuses_tokens": server.token_keys.are_missing(server.service.tokens),
            "is_suspended": server.published.is_suspended(server.service),
            "backup": server.backup,
            "trouble": text_of(server.trouble),
            "time": int(time.time()),
        }

    async def status(self, _request: Request) -> Response:
        return self._signed_reply(self._status())

    async def page(self, _request: Request) -> Response:
        request_counts = {f"requests {result}": count for result, count in self._metrics.counts().items()}
        service = self._server.service
        published = self._server.published
        release_count = sum(len(published.releases(app, service)) for app in {*service.developers, *service.built_in})
        context = _page_context(self._status(), self._server.catch_up.differing())
        return HTMLResponse(
            self._template.render(context, counts={"releases": release_count} | request_counts), headers=self._headers
        )

    async def metrics(self, _request: Request) -> Response:
        return Response(self._metrics.expose(), media_type=CONTENT_TYPE_PLAIN_0_0_4)

    async def readyz(self, _request: Request) -> Response:
        if loss := self._server.master.loss:
            raise ProofError(503, str(loss))
        self._require_share()
        if not self._server.catch_up.ready.is_set():
            raise ProofError(503, str(CatchingUp()))
        # Any other problem is reported with status 200, because the server can still serve some applications.
        return PlainTextResponse(str(self._server.trouble or "ok"))

    async def healthz(self, _request: Request) -> Response:
        return PlainTextResponse("ok")

    # -------------------------------------------------------------------------------------------------- for key servers

    async def operators(self, request: Request) -> Response:
        """Handle another key server's poll for DKG and resharing messages."""
        server = self._server
        data = await _read_body(request, MAX_QUESTION_BYTES)
        try:
            question = open_question(server.known_operators, data)
        except PeerError as error:
            if request.scope["path"].startswith("/reshare/"):  # Only a server that has a master key uses these paths.
                server.existing_key.hear_from(_address(request))
            raise ProofError(401, f"this endpoint is only for key servers: {error}") from None
        if (question.chain_id, question.recipient) != (server.chain_id, server.id):
            reason = f"this is key server {server.id} on chain {server.chain_id}"
            raise ProofError(409, f"{reason}, not {question.recipient} on chain {question.chain_id}")
        answer = question.seal_answer(server.key, server.answer(question))
        return Response(answer, media_type="application/octet-stream")

    # ----------------------------------------------------------------------------------------------------------- errors

    async def refuse(self, request: Request, error: Exception) -> Response:
        """Turn a `ProofError` into a JSON error response, and count and log it."""
        path = request.scope["path"]
        address = _address(request)
        status = error.status if isinstance(error, ProofError) else 500
        self._metrics.count(path, status)
        # The message may quote a token, whose JSON can hold text that is not valid Unicode.
        reason = shorten(str(error).encode(errors="backslashreplace").decode())
        if self._refusal_log_filter.should_log((path, address, reason), time.monotonic()):
            _log.info("refused", path=path, address=address, reason=inert(reason))
        if isinstance(error, _NoShareError) and error.rsa_digest:
            # Clients lower their threshold for a server that has no share, so they need this to be signed.
            return self._signed_reply({"operator": self._server.id, "error": reason}, error.rsa_digest, status)
        headers = {"retry-after": str(error.seconds)} if isinstance(error, _BusyError) else None
        return JSONResponse({"error": reason}, status, headers)

    async def not_found(self, _request: Request, error: Exception) -> Response:
        status = error.status_code if isinstance(error, HTTPException) else 500
        if status == HTTPStatus.METHOD_NOT_ALLOWED:
            return JSONResponse({"error": "method not allowed for this path"}, status)
        return JSONResponse({"error": "not found; applications should use POST /secrets"}, status)


def _address(request: Request) -> str:
    return request.client.host if request.client else ""


def _page_context(status: Mapping[str, Any], differing: set[str]) -> dict[str, Any]:
    """Build the status page's template context from `/status`. The page is public, so it names no application."""
    share_count = list(status["holders"].values()).count(ShareState.PRESENT)
    spare_servers = share_count - status["needed"]
    can_serve = bool(status["epoch"]) and spare_servers >= 0
    is_good = False
    if status["loss"] or not can_serve:
        title = "Applications cannot retrieve their secrets"
    elif status["refuses_tokens"]:
        title = "Applications that use tokens cannot retrieve their secrets from this key server"
    elif status["is_suspended"]:
        title = "Applications cannot retrieve their secrets from this key server"
    elif status["catching_up"]:
        title = "This key server is catching up with the others"
    elif differing:
        title = "The key servers have different releases"
    else:
        title = "Applications can retrieve their secrets"
        is_good = True
    lines = [status["loss"], status["trouble"], status["why"]]
    if status["epoch"]:
        lines.append(text_of(REFUSALS.get(status["backup"])))
    if differing:
        lines.append(
            f"The published releases on key server {', '.join(sorted(differing))} differ from the ones here. If this "
            "lasts more than a few seconds, run `cmkms kms-server doctor`."
        )
    if is_good:
        tolerance_text = f"{spare_servers} more can fail" if spare_servers else "no more can fail"
        lines.insert(
            0,
            f"{share_count} key servers have a share and an application needs {status['needed']}, so {tolerance_text}.",
        )
        age = duration(max(0, time.time() - status["since"]))
        lines.append(
            f"The shares (set {status['epoch']}) are {age} old and are renewed every {status['renew_seconds']} s."
        )
    lines = [line for line in lines if line]
    return {**status, "title": title, "is_good": is_good, "lines": lines, "ShareState": ShareState}


# ------------------------------------------------------------------------------------------------------------- requests


async def _read_body(request: Request, limit: int) -> bytes:
    data = b""
    try:
        async for chunk in request.stream():
            data += chunk
            if len(data) > limit:
                raise ProofError(413, f"the request exceeds {limit} bytes")
    except ClientDisconnect:
        raise ProofError(400, "the client disconnected before completing the request") from None
    return data


def _parse_json[T: Struct](form: type[T], data: bytes) -> T:
    """Parse a client's JSON, or raise `ProofError`."""
    try:
        return msgspec.json.decode(data, type=form)
    except ValueError as error:
        # msgspec's messages have the form "REASON - at `$.FIELD`".
        reason, _, field = str(error).partition(" - at `$.")
        subject = field.rstrip("`") if field else "expected a JSON object"
        raise ProofError(400, f"{subject}: {reason}") from None


async def _verify_attestation(
    server: Server, query: _SecretsRequest, releases: Sequence[Release], sealing: SealingKey
) -> tuple[Release, str]:
    """Verify an application's attestation, and return its release and the method used. May raise `ProofError`."""
    is_trial = server.chain_id == DEV_CHAIN
    method = eigenx.METHODS.get(query.attestation_method, query.attestation_method)  # Translate EigenX's names.
    if not method:
        method = "none" if is_trial else "jwt"
    try:
        attestation = from_base64(query.attestation)
    except ValueError:
        raise ProofError(400, "attestation: expected base64") from None
    match method:
        case "jwt":
            release = await release_for_token(server.service.tokens, server.token_keys, releases, attestation, sealing)
        case "challenge":
            signed = _parse_json(_Challenge, attestation)
            if not isinstance(query.attest_time, int):
                raise ProofError(400, "attest_time: expected the integer Unix time that was signed")
            release = release_for_challenge(releases, signed.image_digest, query.attest_time, sealing, signed)
        case "none" if is_trial:
            release = release_for_unproven(releases, attestation)
        case "none":
            reason = "attestation_method none is accepted only on chain 31337"
            raise ProofError(400, f"{reason}; use an attestation, or a key listed in the release (--key-file)")
        case _:
            supported = "jwt, challenge, none" if is_trial else "jwt, challenge"
            raise ProofError(400, f"unsupported attestation_method {method}; supported methods: {supported}")
    return release, method
