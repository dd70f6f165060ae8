"""Retries what fails because of this machine: an address that comes up later, a port in use, a full disk."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from cmkms.core.errors import UnavailableError
from cmkms.monitoring.rate_limit import RepeatFilter

_Result = TypeVar("_Result")


async def retry(
    attempt: Callable[[], Awaitable[_Result]], failed: Callable[[str, int], None], seconds: float
) -> _Result:
    """Return the result of the first attempt that raises no OSError or UnavailableError, with pauses in between.

    `failed(reason, times)` is called after each other one. `times`: how often, if that should be logged now; else 0.
    """
    repeats = RepeatFilter()
    while True:
        try:
            return await attempt()
        except (OSError, UnavailableError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            failed(reason, repeats.should_log(reason, time.monotonic()))
        await asyncio.sleep(seconds)
