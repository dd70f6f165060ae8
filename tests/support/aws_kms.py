"""An emulated AWS KMS on loopback: ministack's request handler behind a server of our own.

The server adds what ministack lacks: the message size limit, access keys, permissions, injected faults, and AWS's
refusal to return the public key of a disabled key.
"""

import json
import os
import re
import threading
from base64 import b64decode
from collections import Counter
from contextlib import suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from types import SimpleNamespace

REGION = "eu-west-1"
ACCESS_KEY_ID = "DUMMYACCESSKEY"
SECRET_ACCESS_KEY = "dummy-s3cret-access-key"
SIGNING_ONLY = frozenset({"GetPublicKey", "Sign"})
"""The operations that docs/reference/KEY_STORES.md allows a replica."""

_MAX_MESSAGE_BYTES = 4096
_ACCOUNTS = count(111122223333)
"""ministack keeps its state in global variables, so each emulator gets its own account."""
_LOCK = threading.Lock()


def isolate(monkeypatch, folder):
    """Hide this host's AWS settings, credentials and metadata service from the SDK, also in child processes."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, str(folder / name.lower()))
    forget_aliases()


def forget_aliases():
    """Make the commands that run in this process resolve aliases again, as a new process would."""
    from cmkms.keys.stores.aws_kms import _RESOLVED  # noqa: PLC0415 - most tests and drills never need botocore

    _RESOLVED.clear()


@cache
def _service():
    """Import the emulator, and have it reuse its RSA wrapping key, because generating one takes up to a second."""
    from ministack.services import kms  # noqa: PLC0415 - most tests and drills never need it

    kms.rsa = SimpleNamespace(**vars(kms.rsa) | {"generate_private_key": cache(kms.rsa.generate_private_key)})
    return kms


class KmsEmulator:
    """One AWS account's KMS."""

    def __init__(self):
        self.account = str(next(_ACCOUNTS))
        self.access_key_id = ACCESS_KEY_ID
        self.allowed = None
        """The operations that the access key may call, or None for all of them."""
        self.recover()
        self.calls = Counter()
        """The number of requests for each operation."""
        self._servers = []
        self.listen()

    def listen(self):
        """Listen on loopback in this thread's network namespace, and make that the endpoint in the settings."""
        server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._servers.append(server)
        self.url = f"http://127.0.0.1:{server.server_port}"
        self.location = {"region": REGION, "endpoint": self.url}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.fault = lambda _operation, _arguments: "reset"  # Open connections outlive the listener.
        for server in self._servers:
            server.shutdown()
            server.server_close()

    def settings(self, secret=SECRET_ACCESS_KEY):
        return self.location | {"access_key_id": ACCESS_KEY_ID, "secret_access_key": secret}

    @property
    def table(self):
        """The `[aws-kms]` table for config.toml."""
        return "[aws-kms]\n" + "".join(f'{key} = "{value}"\n' for key, value in self.settings().items())

    def fail(self, operation, *codes):
        """Respond to the next calls of `operation` with these faults, one each."""
        remaining = list(codes)
        self.fault = lambda called, _arguments: remaining.pop(0) if called == operation and remaining else None

    def recover(self):
        self.fault = lambda _operation, _arguments: None
        """Returns an error code to respond with, "reset" to close the connection instead, or None."""

    def do(self, operation, **arguments):
        """Call an operation as the account's administrator, and return its response."""
        status, body = self._handle(operation, json.dumps(arguments).encode(), REGION)
        assert status == 200, body
        return json.loads(body)

    def create_key(self, alias=None, **details):
        """Create a key, by default an Ed25519 key that KMS generates, and return its ARN."""
        details = {"KeySpec": "ECC_NIST_EDWARDS25519", "KeyUsage": "SIGN_VERIFY"} | details
        arn = self.do("CreateKey", **details)["KeyMetadata"]["Arn"]
        if alias:
            self.do("CreateAlias", AliasName=alias, TargetKeyId=arn)
        return arn

    def describe(self, name):
        return self.do("DescribeKey", KeyId=name)["KeyMetadata"]

    def key_states(self):
        return sorted(self.describe(key["KeyId"])["KeyState"] for key in self.do("ListKeys")["Keys"])

    def _handle(self, operation, body, region):
        from ministack.core.responses import request_scope  # noqa: PLC0415 - most tests and drills never need it

        headers = {"x-amz-target": f"TrentService.{operation}"}
        # The handler is a coroutine that never waits, so one step runs it to completion, even inside an event loop.
        with _LOCK, request_scope(self.account, region):
            try:
                _service().handle_request("POST", "/", headers, body, {}).send(None)
            except StopIteration as finished:
                status, _, answer = finished.value
                return status, answer
        raise AssertionError("the handler waited")

    def _state(self, body, region):
        return json.loads(self._handle("DescribeKey", body, region)[1]).get("KeyMetadata", {}).get("KeyState")

    def _refusal(self, operation, arguments, access_key):
        if access_key != self.access_key_id:
            return "UnrecognizedClientException"
        if self.allowed is not None and operation not in self.allowed:
            return "AccessDeniedException"
        if len(b64decode(arguments.get("Message", ""))) > _MAX_MESSAGE_BYTES:
            return "ValidationException"
        return self.fault(operation, arguments)

    def _respond(self, headers, body):
        operation = headers["X-Amz-Target"].removeprefix("TrentService.")
        access_key, region = re.search(r"Credential=(\w+)/\d+/([\w-]+)/kms/", headers["Authorization"]).groups()
        with _LOCK:
            self.calls[operation] += 1
        if (code := self._refusal(operation, json.loads(body), access_key)) is None:
            # Signing fails with the same errors, which name the key's ARN.
            is_unusable = operation == "GetPublicKey" and self._state(body, region) in {"Disabled", "PendingDeletion"}
            return self._handle("Sign" if is_unusable else operation, body, region)
        # Like AWS when a signature does not match, quote the request's headers.
        error = json.dumps({"__type": code, "message": str(headers)}).encode()
        return {"reset": None, "KMSInternalException": 500}.get(code, 400), error

    def _handler(self):
        respond = self._respond

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def log_message(self, *_):
                """Suppress the request log."""

            def handle(self):
                with suppress(ConnectionError):  # Tests kill replicas.
                    super().handle()

            def do_POST(self):
                length = int(self.headers["Content-Length"])
                body = self.rfile.read(length)
                status, content = respond(self.headers, body) if len(body) == length else (None, b"")
                if status is None:
                    self.close_connection = True
                    return
                self.send_response(status)
                self.send_header("Content-Type", "application/x-amz-json-1.1")
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

        return Handler
