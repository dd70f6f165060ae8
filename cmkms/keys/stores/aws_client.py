"""Calls to AWS KMS through botocore, with short timeouts and errors that name a remedy.

Requires the `cmkms[aws]` extra. Errors never quote AWS or botocore, whose messages can include a session token.

The client and its connections survive every error. Only the credentials are replaced, and only once there are new ones.
"""

import logging
import os
import re
import sys
import threading
import time
from http import HTTPStatus
from typing import Any, Final

from msgspec import convert

from cmkms.common.binary import inert
from cmkms.common.dns import ResolveError
from cmkms.common.http import cause_of
from cmkms.common.http_deadline import deadline
from cmkms.common.tls_errors import explain_tls
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError, UnavailableError
from cmkms.keys.stores.credentials import LOGIN_SECONDS, Credentials, Issued
from cmkms.keys.stores.store import POOL_SIZE, REQUEST_SECONDS, BusyError, MissingKeyError, StoreTable
from cmkms.keys.stores.store_client import check_url, is_local_url
from cmkms.problems import text_of

try:
    from botocore import exceptions
    from botocore.config import Config

    from cmkms.keys.stores.aws_credentials import AccessKey, ThreadAccessKey, fetch, new_session
except ImportError:
    raise OperatorError(
        f"a key in AWS KMS requires an optional dependency: {sys.executable} -m pip install 'cmkms[aws]'"
    ) from None

# It logs a traceback whenever it fails to renew credentials, including the output of a `credential_process`.
logging.getLogger("botocore").setLevel(logging.CRITICAL)


_PAUSES: Final = (0.025, 0.05, 0.1, 0.2)
"""The delays between retries of a call. They end before `SIGN_SECONDS`, whereas botocore's may take seconds."""
_THROTTLED: Final = "ThrottlingException"
"""AWS sends this with status 400, so only the error code identifies it as temporary."""
_TEMPORARY_CODES: Final = frozenset(
    {_THROTTLED, "DependencyTimeoutException", "KeyUnavailableException", "KMSInternalException"}
)
_NOT_FOUND: Final = "NotFoundException"
"""AWS KMS is eventually consistent, so another of its servers may well know the key."""
_TLS_FAILED: Final = "the TLS connection failed; check the endpoint, and that any AWS_CA_BUNDLE is a readable PEM file"
_KEY_ARN: Final = re.compile(r"arn:[a-z-]+:kms:[a-z0-9-]+:\d{12}:key/[\w-]+", re.ASCII)
_UNKNOWN_CREDENTIALS: Final = frozenset(
    {"IncompleteSignature", "InvalidClientTokenId", "InvalidSignatureException", "UnrecognizedClientException"}
)


class AliasTakenError(OperatorError):
    """An alias could not be created because it already exists."""


class _DeniedError(UnavailableError):
    """AWS did not accept the credentials for a request. Revoked credentials look like a missing permission."""


class Region:
    """The login and the connections that all keys in a region share.

    An empty `region_name` is taken from the settings or the environment, or else from the AWS profile on first use.
    """

    def __init__(self, table: StoreTable, region_name: str) -> None:
        self._table = table
        # Unlike the other AWS SDKs, botocore does not read AWS_REGION.
        self.region_name = region_name or table.get("region") or os.environ.get("AWS_REGION", "")
        self.credentials = Credentials("aws-kms", self._log_in, _DeniedError)
        self.signing_key = ThreadAccessKey()
        self._lock = threading.Lock()
        self._clients: dict[float, Any] = {}

    def client(self, timeout: float) -> Any:
        """Return the botocore client that waits `timeout` seconds for a response. It signs with `signing_key`."""
        with self._lock:
            if timeout not in self._clients:
                self._clients[timeout] = self._connect(timeout)
            return self._clients[timeout]

    def close(self) -> None:
        for client in self._clients.values():
            client.close()

    def _log_in(self) -> Issued[AccessKey]:
        try:
            with deadline(LOGIN_SECONDS):
                return fetch(self._table, self.region_name)
        except Exception as error:  # noqa: BLE001 - credential providers also raise built-in exceptions
            raise _translate_error(error, "aws-kms", self.region_name, key_id="") from None

    def _connect(self, timeout: float) -> Any:
        """Create a botocore client for this region, which uses our credentials and does not retry by itself."""
        endpoint = self._table.get("endpoint") or None
        if endpoint:
            check_url(self._table, "endpoint", endpoint)
        is_local = endpoint is not None and is_local_url(endpoint)
        session = new_session(self._table)
        self.signing_key.use_in(session)
        if not self.region_name:
            self.region_name = session.get_config_variable("region") or ""
        if not self.region_name:
            raise ConfigError(
                'aws-kms: no AWS region is set; add region = "us-east-1", or whichever region has the key, under '
                "[aws-kms] in config.toml"
            )
        config = Config(
            connect_timeout=REQUEST_SECONDS,
            read_timeout=timeout,
            retries={"mode": "standard", "total_max_attempts": 1},
            proxies={} if is_local else None,  # None selects the environment's proxies.
            max_pool_connections=POOL_SIZE,
        )
        client = session.create_client("kms", region_name=self.region_name, endpoint_url=endpoint, config=config)
        check_url(self._table, "endpoint", client.meta.endpoint_url)  # It may have come from AWS_ENDPOINT_URL.
        return client


class KmsClient:
    """Calls AWS KMS on behalf of the key `name`, waiting `timeout` seconds for each response."""

    def __init__(self, region: Region, name: str, timeout: float) -> None:
        self._region = region
        self._name = name
        self._request_seconds = REQUEST_SECONDS + timeout  # The time to connect, and the time to respond.
        try:
            self._client = region.client(timeout)
        except Exception as error:  # noqa: BLE001 - botocore also raises built-in exceptions
            raise self._translate_error(error, name) from None

    def call[Reply](self, method: str, reply: type[Reply], **arguments: object) -> Reply:
        """Call an API method, briefly retrying temporary errors. Raises `OperatorError` or `UnavailableError`."""

        def request(key: AccessKey) -> Reply:
            self._region.signing_key.set(key)
            pauses = iter(_PAUSES)
            while True:
                try:
                    with deadline(self._request_seconds):
                        response = getattr(self._client, method)(**arguments)
                    return convert(response, reply)
                except Exception as error:  # noqa: BLE001 - botocore also raises built-in exceptions
                    pause = next(pauses, None)
                    if not _may_retry(method, error) or pause is None:
                        raise self._translate_error(error, str(arguments.get("KeyId", self._name))) from None
                    time.sleep(pause)

        return self._region.credentials.use(request)

    def _translate_error(self, error: Exception, key_id: str) -> CmkmsError:
        return _translate_error(error, f"aws-kms:{self._name}", self._region.region_name, key_id)


def _translate_error(error: Exception, place: str, region: str, key_id: str) -> CmkmsError:
    if isinstance(error, CmkmsError):
        return error
    if isinstance(error, exceptions.ClientError):
        error_type, reason = _explain_response(error, f"--region {region}", key_id)
    else:
        error_type, reason = _explain_failure(error)
    return error_type(f"{place}: {reason}")


def _code_of(error: Exception) -> str | None:
    return error.response.get("Error", {}).get("Code") if isinstance(error, exceptions.ClientError) else None


def _is_temporary(error: Exception) -> bool:
    if not isinstance(error, exceptions.ClientError):
        return False
    status = error.response["ResponseMetadata"]["HTTPStatusCode"]
    return _code_of(error) in _TEMPORARY_CODES or int(status) >= HTTPStatus.INTERNAL_SERVER_ERROR


def _may_retry(method: str, error: Exception) -> bool:
    if method == "create_key":  # After any error but throttling, the key may exist, and a retry would duplicate it.
        return _code_of(error) == _THROTTLED
    # AWS closes idle connections, which we may notice only after sending a request.
    return _is_temporary(error) or _code_of(error) == _NOT_FOUND or isinstance(error, exceptions.ConnectionClosedError)


def _key_option(region_option: str, key_id: str, message: str) -> str:
    """Return the `--region` and `--key-id` options for an `aws kms` command that does not accept an alias.

    An alias is replaced by the key's ARN if AWS's error `message` has it, and otherwise by a shell command that looks
    it up.
    """
    if "alias/" not in key_id:
        return f"{region_option} --key-id {key_id}"
    if arn := _KEY_ARN.search(message):
        return f"{region_option} --key-id {arn[0]}"
    lookup = f"aws kms describe-key {region_option} --key-id {key_id} --query KeyMetadata.Arn --output text"
    return f'{region_option} --key-id "$({lookup})"'


def _explain_response(  # noqa: C901 - one case for each error code
    error: exceptions.ClientError, region_option: str, key_id: str
) -> tuple[type[CmkmsError], str]:
    """Classify an error response from AWS, and describe its cause and remedy."""
    code = _code_of(error)
    message = error.response.get("Error", {}).get("Message", "").lower()
    error_type: type[CmkmsError] = BusyError if _is_temporary(error) else UnavailableError
    match code:
        case "NotFoundException" if error.operation_name == "Sign":
            error_type = MissingKeyError
            reason = (
                f"no such key: {key_id}; if you have replaced it with another copy of the key, restart this replica"
            )
        case "NotFoundException":
            error_type = MissingKeyError
            reason = f"no such key; check the name, account and region with: aws kms list-aliases {region_option}"
        case "AlreadyExistsException":
            error_type = AliasTakenError
            reason = "the alias already exists"
        case "DisabledException":
            command = f"aws kms enable-key {_key_option(region_option, key_id, message)}"
            reason = f"the key is disabled; enable it with: {command}"
        case "KMSInvalidStateException" if "pending deletion" in message:
            command = f"aws kms cancel-key-deletion {_key_option(region_option, key_id, message)}"
            reason = f"the key is scheduled for deletion; keep it with `{command}`, and then enable it"
        case "KMSInvalidStateException" if "pending import" in message:
            error_type = MissingKeyError
            reason = (
                "the key has no key material, which has expired or was never imported; point `key` at your copy of the "
                "key file, and run `cmkms key move`"
            )
        case "InvalidKeyUsageException" | "UnsupportedOperationException" if error.operation_name == "GetPublicKey":
            error_type = OperatorError
            reason = "this is a symmetric key, but cmkms needs an Ed25519 key; correct the name"
        case "AccessDenied" | "AccessDeniedException":
            error_type = _DeniedError
            service = "sts" if error.operation_name.startswith("AssumeRole") else "kms"
            action = f"{service}:{error.operation_name}"
            reason = f"AWS does not allow {action}; grant it to this replica's IAM identity, and check the key policy"
        case "ThrottlingException":
            reason = "AWS KMS is throttling requests; if this persists, raise the account's quota for ECC operations"
        case "ExpiredToken" | "ExpiredTokenException":
            error_type = _DeniedError
            reason = (
                "the AWS credentials have expired; renew them, or use an IAM role, whose credentials renew themselves"
            )
        case _ if code in _UNKNOWN_CREDENTIALS:
            error_type = _DeniedError
            reason = f"AWS rejected the credentials ({code}); check the access key, its secret and this host's clock"
        case _:
            reason = (
                f"{error.operation_name} failed ({inert(code)}); if this persists, look up the request in CloudTrail"
            )
    return error_type, reason


def _explain_failure(error: Exception) -> tuple[type[CmkmsError], str]:
    """Classify an error that came without a response from AWS, and describe its cause and remedy."""
    error_type: type[CmkmsError] = UnavailableError
    match error:
        case exceptions.NoCredentialsError():
            reason = (
                "no AWS credentials were found; attach an IAM role to this host, or set access_key_id and "
                "secret_access_key under [aws-kms] in config.toml"
            )
        case exceptions.CredentialRetrievalError():
            reason = (
                "the source of the AWS credentials failed; run the profile's credential_process as this user, if any"
            )
        case exceptions.ProfileNotFound():
            error_type = ConfigError
            reason = "the AWS profile does not exist; define it in ~/.aws/config of the user that runs cmkms"
        case exceptions.InvalidRegionError():
            error_type = ConfigError
            reason = "the region is not valid; set `region` under [aws-kms] to a name such as us-east-1"
        case _ if isinstance(cause := cause_of(error), ResolveError):
            reason = str(cause)
        case exceptions.SSLError():
            reason = text_of(explain_tls(error, "set AWS_CA_BUNDLE to the issuer's certificate")) or _TLS_FAILED
        case exceptions.ConnectionError() | exceptions.HTTPClientError():
            reason = f"cannot connect: {type(error).__name__}; check the region, the endpoint and the network"
        case _:
            reason = f"the AWS SDK failed ({type(error).__name__}); check the credentials, the profile and the endpoint"
    return error_type, reason
