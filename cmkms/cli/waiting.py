"""Poll a running replica until an operation completes, telling the operator what it is waiting for."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

import typer

from cmkms.cli.terminal import printable
from cmkms.core.errors import UnavailableError

STEP_SECONDS: Final = 0.1
"""The polling interval. Each request takes about a millisecond."""

REPORT_AFTER_SECONDS: Final = 1.0
"""Delay before the first progress message, and between messages. Most waits finish sooner."""

_Result = TypeVar("_Result")


class NotYetError(UnavailableError):
    """The replica is responding, but the awaited condition does not hold yet."""


class WaitAbortedError(UnavailableError):
    """The awaited condition can no longer be met, so `wait_for` should stop retrying."""


def wait_for(seconds: float, attempt: Callable[[], _Result], on_timeout: str = "") -> _Result:
    """Call `attempt` until it stops raising UnavailableError, and return its result.

    An unresponsive replica is retried too, because it may be starting.

    Args:
        seconds: Timeout.
        attempt: Raises UnavailableError, usually NotYetError, with the reason to show the operator.
        on_timeout: Advice that is appended to the timeout message and printed after Ctrl-C.

    Raises:
        UnavailableError: On timeout, or if `attempt` raises WaitAbortedError.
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
                raise UnavailableError(f"timed out after {seconds:g} s: {reason}{on_timeout and f'. {on_timeout}'}")
            if reason != reported and now >= report_at:
                typer.echo(printable(reason), err=True)
                reported, report_at = reason, now + REPORT_AFTER_SECONDS
            time.sleep(STEP_SECONDS)
    except KeyboardInterrupt:
        typer.echo(f"\n{on_timeout}", err=True)
        raise
