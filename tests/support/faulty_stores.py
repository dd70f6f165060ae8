"""Every kind of key store behind one interface for injecting faults, for the contract that they all must meet.

OpenBao and SoftHSM are real. Requests reach the HTTP stores through a proxy, and SoftHSM through wrapper objects.
"""

import json
import secrets
import threading
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pkcs11
import urllib3

from cmkms.keys.stores.store import PROBE
from tests.support import aws_kms
from tests.support.key_stores import SOFTHSM, InfisicalStandIn, make_token
from tests.support.timeouts import within

SECRET = "a-s3cret-of-the-store"
SLOW_SECONDS = 0.2
_ASSUMED_ROLE = """<AssumeRoleResponse><AssumeRoleResult><Credentials>
<AccessKeyId>{}</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey>
<SessionToken>{}</SessionToken><Expiration>{:%FT%TZ}</Expiration>
</Credentials></AssumeRoleResult></AssumeRoleResponse>"""


class Gate:
    """Counts one kind of request, and applies a fault to it.

    The faults are "slow", "hung", "down" (no connection), "error", "missing" (no such key) and "denied".
    """

    def __init__(self):
        self.count = 0
        self._fault = None
        self._is_once = False
        self._key = ""
        self._healed = threading.Event()

    def fail(self, fault, *, once=False, key=""):
        """Apply `fault` to all requests, or only to those that name `key`."""
        self._healed = threading.Event()
        self._fault = fault
        self._is_once = once
        self._key = key

    def heal(self):
        self._fault = None
        self._healed.set()

    def enter(self, request=""):
        """Return the fault to respond with, or None to serve the request."""
        self.count += 1
        fault = self._fault if self._key in request else None
        if self._is_once:
            self._fault = None
        if fault in {"slow", "hung"}:
            self._healed.wait(SLOW_SECONDS if fault == "slow" else within(15))
            return None
        return fault


@dataclass
class FaultyStore:
    """A store's location and settings."""

    reference: str = ""
    tables: dict = field(default_factory=dict)
    expire: object = None
    """Invalidates every credential or session that the store has issued."""
    sessions: object = int
    """Counts the sessions that the store holds for its clients."""
    sockets: set = field(default_factory=set)
    """The open TCP connections to the store."""
    credential: str = ""
    """The setting that holds the secret, if wrong ones lock the account."""
    probe_marker: str = ""
    """Text that occurs in a request to sign the probe, but in no request that loads a key."""
    requests: Gate = field(default_factory=Gate)
    logins: Gate = field(default_factory=Gate)


@contextmanager
def _proxy(store, respond):
    """Serve `respond(method, path, headers, body)`, which returns a status and a body, or None to hang up."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def log_message(self, *_):
            """Suppress the request log."""

        def handle(self):
            with suppress(ConnectionError, urllib3.exceptions.HTTPError):  # The client or the test has moved on.
                super().handle()

        def setup(self):
            super().setup()
            store.sockets.add(self)

        def finish(self):
            store.sockets.discard(self)
            super().finish()

        def do_GET(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if (response := respond(self.command, self.path, dict(self.headers), body)) is None:
                self.close_connection = True
                return
            self.send_response(response[0])
            self.send_header("Content-Length", str(len(response[1])))
            self.end_headers()
            self.wfile.write(response[1])

        do_POST = do_GET  # noqa: N815 - name required by the base class

    class Server(ThreadingHTTPServer):
        request_queue_size = 256

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def _forward(url, method, headers, body):
    with urllib3.PoolManager(retries=False) as pool:
        response = pool.request(method, url, headers=headers, body=body or None)
        return response.status, response.data


def _http_store(store, url, denied_login):
    """Return a proxy for Vault or Infisical. `denied_login` is the store's response if the account is locked."""

    def respond(method, path, headers, body):
        is_login = path.endswith("/login")
        is_exempt = "/token/revoke" in path or path.endswith("/sys/leader")
        fault = None if is_exempt else (store.logins if is_login else store.requests).enter(path)
        if fault is None:
            return _forward(url + path, method, headers, body)
        if is_login and fault == "denied":
            return denied_login
        statuses = {"error": 503, "missing": 404, "denied": 403}
        return None if fault == "down" else (statuses[fault], b"{}")

    return _proxy(store, respond)


@contextmanager
def vault(bao, place):
    """Yield a store in OpenBao, in the KV or Transit engine according to `place`."""
    store = FaultyStore(f"{place}-{secrets.token_hex(4)}", credential="secret_id", probe_marker="/sign/")
    bao.add_role(role := secrets.token_hex(4), SECRET)
    store.sessions = lambda: len(
        bao.ask("LIST", "sys/leases/lookup/auth/approle/login")[1].get("data", {}).get("keys", ())
    )
    store.expire = lambda: bao.do("PUT", "sys/leases/revoke-prefix/auth/approle", {"sync": True})
    with _http_store(store, bao.url, (403, b"{}")) as url:
        store.tables = {"vault": {"addr": url, "role_id": role, "secret_id": SECRET}}
        yield store


@contextmanager
def infisical():
    store = FaultyStore("infisical:validator", credential="client_secret")
    locked = 401, b'{"message": "This identity auth method is temporarily locked"}'
    with closing(InfisicalStandIn()) as server, _http_store(store, server.url, locked) as url:
        store.sessions = server.tokens.__len__
        server.identities["cmkms"] = SECRET
        store.expire = server.tokens.clear
        identity = {"client_id": "cmkms", "client_secret": SECRET}
        store.tables = {"infisical": {"site_url": url, "project_id": server.PROJECT, **identity}}
        yield store


@contextmanager
def aws(monkeypatch, folder):
    """Yield a store in the emulated AWS KMS, for which an emulated STS issues sessions of 15 minutes."""
    store = FaultyStore("aws-kms:alias/validator", probe_marker="SigningAlgorithm")
    tokens = set()
    store.expire = tokens.clear

    def respond(method, _path, headers, body):
        is_login = body.startswith(b"Action=AssumeRole")
        fault = (store.logins if is_login else store.requests).enter(body.decode())
        if fault in {"down", "error"}:
            return None if fault == "down" else (503, b"")
        if is_login and fault:
            return 403, b"<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>"
        if is_login:
            tokens.add(token := secrets.token_hex(8))
            expiry = datetime.now(UTC) + timedelta(minutes=15)
            return 200, _ASSUMED_ROLE.format(aws_kms.ACCESS_KEY_ID, token, expiry).encode()
        code = {"missing": "NotFoundException", "denied": "AccessDeniedException"}.get(fault)
        if headers["X-Amz-Security-Token"] not in tokens:
            code = "ExpiredTokenException"
        return (400, json.dumps({"__type": code}).encode()) if code else _forward(kms.url, method, headers, body)

    aws_kms.isolate(monkeypatch, folder)
    with closing(aws_kms.KmsEmulator()) as kms, _proxy(store, respond) as url:
        monkeypatch.setenv("AWS_ENDPOINT_URL", url)
        role = f"role_arn = arn:aws:iam::{kms.account}:role/cmkms\nsource_profile = default"
        keys = "aws_access_key_id = DUMMY\naws_secret_access_key = dummy"
        (folder / "aws_config_file").write_text(f"[default]\n{keys}\n[profile cmkms]\n{role}\n")
        store.tables = {"aws-kms": {"region": aws_kms.REGION, "profile": "cmkms", "endpoint": url}}
        yield store


class _Wrapped(SimpleNamespace):
    """A PKCS#11 object with some of its methods replaced."""

    def __getattr__(self, name):
        return getattr(self.real, name)

    def __getitem__(self, attribute):
        return self.real[attribute]


def _wrap_module(store, real, logged_in):
    """Return a PKCS#11 module whose logins, searches and signatures pass through the store's gates.

    As on a YubiHSM, a session stays in `logged_in` until it is closed, even if the module is reinitialized.
    """
    errors = {"down": pkcs11.DeviceRemoved, "error": pkcs11.DeviceError}

    def gated(gate, method, wrap=lambda result: result, **more_errors):
        def call(*arguments, **options):
            if fault := gate.enter(str(arguments)):
                raise (errors | more_errors)[fault]
            return wrap(method(*arguments, **options))

        return call

    def keys(found):
        faults = {"missing": pkcs11.ObjectHandleInvalid, "denied": pkcs11.UserNotLoggedIn}
        return [
            _Wrapped(real=key, sign=gated(store.requests, key.sign, **faults)) if hasattr(key, "sign") else key
            for key in found
        ]

    def session(opened):
        def close():
            logged_in.remove(close)
            opened.close()

        logged_in.add(close)
        faults = {"missing": pkcs11.NoSuchKey, "denied": pkcs11.UserNotLoggedIn}
        return _Wrapped(real=opened, get_objects=gated(store.requests, opened.get_objects, keys, **faults), close=close)

    def get_token(**wanted):
        token = real.get_token(**wanted)
        return _Wrapped(real=token, open=gated(store.logins, token.open, session, denied=pkcs11.PinIncorrect))

    return _Wrapped(real=real, get_token=get_token)


@contextmanager
def softhsm(monkeypatch, folder):
    for name, value in make_token(folder, SECRET).items():
        monkeypatch.setenv(name, value)
    module = pkcs11.lib(str(SOFTHSM))
    module.reinitialize()  # SoftHSM reads its configuration when it is initialized.
    table = {"module": str(SOFTHSM), "token": "cmkms", "pin": SECRET}
    logged_in = set()
    store = FaultyStore("pkcs11:validator", {"pkcs11": table}, module.reinitialize, logged_in.__len__, credential="pin")
    store.probe_marker = PROBE.decode()
    monkeypatch.setattr(pkcs11, "lib", lambda _path: _wrap_module(store, module, logged_in))
    try:
        yield store
    finally:
        module.finalize()
