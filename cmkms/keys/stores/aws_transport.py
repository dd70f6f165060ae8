"""Send botocore's requests over connections that use our resolver.

botocore resolves the endpoint for each new connection, and AWS closes idle ones, so a DNS outage would stop signing.
Its `before-send` event lets a handler supply the response instead.
"""

from __future__ import annotations

import os
import ssl
from http.client import BadStatusLine
from typing import Final
from urllib.parse import urlsplit

import urllib3
from botocore import exceptions
from botocore.awsrequest import AWSPreparedRequest, AWSResponse
from botocore.httpsession import get_cert_path
from urllib3.exceptions import HTTPError, ReadTimeoutError

from cmkms.common import http
from cmkms.common.dns import host_named
from cmkms.keys.stores.store import POOL_SIZE, REQUEST_SECONDS


class Transport:
    """The connections of one botocore client, which waits `timeout` seconds for a response."""

    def __init__(self, url: str, ca_bundle: str | None, timeout: float) -> None:
        self._url: Final = url
        self._host = host_named(urlsplit(url).hostname or "")
        self._ca_bundle = ca_bundle or os.environ.get("REQUESTS_CA_BUNDLE") or get_cert_path(verify=True)
        self._timeout = urllib3.Timeout(connect=REQUEST_SECONDS, read=timeout)
        self._pools = self._new_pools()

    def send(self, request: AWSPreparedRequest, **_: object) -> AWSResponse:
        """Handle `before-send`. Raises the errors that botocore would."""
        self._host.mark_in_use()
        try:
            raw = self._pools.urlopen(
                request.method,
                request.url,
                body=request.body,
                headers=dict(request.headers),
                redirect=False,
                preload_content=False,
                decode_content=False,
            )
            response = AWSResponse(request.url, raw.status, raw.headers, raw)
            response.content  # noqa: B018 - reads the body, which frees the connection
        except HTTPError as error:
            raise self._translate_error(error) from error
        return response

    def _translate_error(self, error: HTTPError) -> Exception:
        """Return the botocore error for a failed request. After a TLS error, also reload the trusted certificates."""
        cause = http.cause_of(error)
        if isinstance(cause, ssl.SSLError):
            self._pools = self._new_pools()  # The operator may be about to add the issuer to the bundle.
            return exceptions.SSLError(endpoint_url=self._url, error=error)
        if isinstance(error, ReadTimeoutError):
            return exceptions.ReadTimeoutError(endpoint_url=self._url)
        was_connection_closed = isinstance(cause, ConnectionResetError | BadStatusLine) or not isinstance(
            cause, OSError
        )
        if was_connection_closed:
            return exceptions.ConnectionClosedError(endpoint_url=self._url)
        return exceptions.EndpointConnectionError(endpoint_url=self._url)

    def close(self) -> None:
        self._pools.clear()

    def _new_pools(self) -> urllib3.PoolManager:
        context = None
        if self._url.startswith("https:"):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            try:
                context.load_verify_locations(self._ca_bundle)
            except OSError as error:
                raise exceptions.SSLError(endpoint_url=self._url, error=error) from None
        return http.pool_manager(context, timeout=self._timeout, retries=False, maxsize=POOL_SIZE)
