"""Fetch a replica's or a relay's status over HTTP, and tell one that is busy from one that is not there."""

import time
from http import HTTPStatus
from http.client import IncompleteRead
from typing import Final

import urllib3
from urllib3.exceptions import HTTPError, ReadTimeoutError

from cmkms.common import http, http_deadline
from cmkms.common.tls_errors import causes
from cmkms.core.errors import UnavailableError
from cmkms.replica.control import client

_CONNECT_SECONDS: Final = 5.0
"""The connect timeout. The kernel accepts a connection even for a replica that is busy."""
_ATTEMPTS: Final = 3
"""How often a request is sent. A replica with many clients closes the connection that has waited longest."""


class _ClosedError(UnavailableError):
    """The server closed the connection before it had responded."""


def get_status(url: str, seconds: float, service: str = "replica") -> str:
    """Return the document at `url`, without using a proxy or following a redirect. Raises `UnavailableError`.

    As on the control socket, `seconds` can shorten the usual timeout. Errors refer to the server as `service`.
    """
    deadline = time.monotonic() + min(seconds, client.TIMEOUT_SECONDS)
    attempts = 0
    while True:
        attempts += 1
        try:
            return _request(url, deadline, service)
        except _ClosedError:
            if attempts == _ATTEMPTS or time.monotonic() >= deadline:
                raise


def _request(url: str, deadline: float, service: str) -> str:
    failure = f"cannot get the status from {url}"
    seconds = max(deadline - time.monotonic(), 0.001)
    timeout = urllib3.Timeout(connect=min(seconds, _CONNECT_SECONDS), read=seconds)
    pool = urllib3.PoolManager(headers={"accept": "application/json"}, timeout=timeout, retries=False)
    try:
        with (
            http_deadline.deadline(seconds),
            pool,
            pool.request("GET", url, redirect=False, preload_content=False) as response,
        ):
            if response.status != HTTPStatus.OK:
                raise UnavailableError(f"{failure}: HTTP {response.status} {response.reason}")
            return http.collect(http.stream(response), client.MAX_ANSWER_BYTES).decode("utf-8", "replace")
    except http.LimitError as error:
        raise UnavailableError(f"{failure}: {error}") from None
    except ReadTimeoutError, TimeoutError:
        raise UnavailableError(
            f"{failure}: it accepted the connection but did not respond in time, so the {service} is overloaded or hung"
        ) from None
    except HTTPError as error:
        cause = http.cause_of(error)
        is_cut_short = any(isinstance(chained, IncompleteRead) for chained in causes(error))
        if is_cut_short or isinstance(cause, ConnectionResetError | BrokenPipeError):
            raise _ClosedError(
                f"{failure}: it closed the connection without a complete response, as a {service} does if it has "
                "too many clients; try again"
            ) from None
        raise UnavailableError(
            f"{failure}: {http.describe(cause)}; check that a {service} is listening there"
        ) from None
