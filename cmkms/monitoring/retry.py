"""Wait for a condition, or retry an operation that fails for a transient local reason such as a busy port."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from cmkms.core.errors import UnavailableError
from cmkms.monitoring.repeat_filter import RepeatFilter


async def retry[Result](
    attempt: Callable[[], Awaitable[Result]], failed: Callable[[str, int], None], seconds: float
) -> Result:
    """Call `attempt` every `seconds` until it stops raising `OSError` or `UnavailableError`.

    `failed(reason, times)` is called after each failure. `times` is the number of occurrences if the failure should be
    logged now, otherwise 0.

    Returns:
        The result of the first successful attempt.
    """
    repeats = RepeatFilter()
    while True:
        try:
            return await attempt()
        except (OSError, UnavailableError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            failed(reason, repeats.should_log(reason, time.monotonic()))
        await asyncio.sleep(seconds)


async def wait_until(done: Callable[[], bool], seconds: float, interval: float) -> None:
    """Poll `done` every `interval` seconds until it returns True, for at most `seconds`."""
    deadline = time.monotonic() + seconds
    while not done() and time.monotonic() < deadline:  # noqa: ASYNC110 - brief; no single event to await
        await asyncio.sleep(interval)
