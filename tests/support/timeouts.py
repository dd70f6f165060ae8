"""Time limits of tests, with one factor for all, since a shared machine may stand still for seconds.

These limits only say that something happens at all. How fast it is, benchmarks/ measures.
"""

import asyncio
import os
import time

_SLACK = float(os.environ.get("CMKMS_TEST_SLACK", "4"))
_POLL_SECONDS = 0.02


def within(seconds):
    """Return the limit for what takes less than `seconds` on an idle machine.

    CMKMS_TEST_SLACK is the factor, by default 4; 1 gives sharp limits on a quiet machine.
    """
    return seconds * _SLACK


_USUAL_SECONDS = within(10.0)


def wait_until(holds, seconds=_USUAL_SECONDS, what="what was waited for", logs=str):
    """Wait until `holds()`, and return the seconds. Raises AssertionError with `what` and the text of `logs()`."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < seconds, f"not within {seconds:g} s: {what}\n{logs()}"
        time.sleep(_POLL_SECONDS)
    return time.monotonic() - begun


async def eventually(holds, seconds=_USUAL_SECONDS):
    """Wait until `holds()`, which has no event. Raises TimeoutError."""
    async with asyncio.timeout(seconds):
        while not holds():  # noqa: ASYNC110 - see above
            await asyncio.sleep(_POLL_SECONDS / 5)
