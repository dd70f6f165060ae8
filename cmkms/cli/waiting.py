"""Polls a running replica until it has finished something, and tells the operator what the wait is for."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

import typer

from cmkms.cli.terminal import printable
from cmkms.core.errors import UnavailableError

STEP_SECONDS: Final = 0.1
"""The polling interval. A reply takes a millisecond."""

REPORT_AFTER_SECONDS: Final = 1.0
"""`wait_for` reports what it waits for after this time, and then this often. Most waits are shorter."""

_Result = TypeVar("_Result")


class NotYetError(UnavailableError):
    """The replica responds, but the awaited condition does not hold yet."""


class WaitAbortedError(UnavailableError):
    """The awaited condition can no longer come about, so `wait_for` stops retrying."""


def wait_for(seconds: float, attempt: Callable[[], _Result], on_timeout: str = "") -> _Result:
    """Call `attempt` until it stops raising UnavailableError, and return its result.

    This also covers a replica that does not respond, because it may be starting.

    Args:
        seconds: How long to keep trying.
        attempt: Raises UnavailableError, usually NotYetError, with the reason to show to the operator.
        on_timeout: Advice that ends the timeout message, and is printed after Ctrl-C.

    Raises:
        UnavailableError: The time is up, or `attempt` raised WaitAbortedError.
    """
    begun, reported = time.monotonic(), ""
    report_at = begun + REPORT_AFTER_SECONDS
    try:
        while True:
            try:
                return attempt()
            except WaitAbortedError:
                raise
            except UnavailableError as error:
                reason = str(error)
            now = time.monotonic()
            if now >= begun + seconds:
                raise UnavailableError(f"gave up after {seconds:g} s: {reason}{on_timeout and f'. {on_timeout}'}")
            if reason != reported and now >= report_at:
                typer.echo(printable(reason), err=True)
                reported, report_at = reason, now + REPORT_AFTER_SECONDS
            time.sleep(STEP_SECONDS)
    except KeyboardInterrupt:
        typer.echo(f"\n{on_timeout}", err=True)
        raise
