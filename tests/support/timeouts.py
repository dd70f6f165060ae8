"""Test timeouts, scaled by a common factor because a shared host may stall for seconds.

These timeouts only check that something happens at all. Speed is measured in benchmarks/.
"""

import asyncio
import os
import time

_SLACK = float(os.environ.get("CMKMS_TEST_SLACK", "4"))
_POLL_SECONDS = 0.02


def within(seconds):
    """Return the timeout for something that takes less than `seconds` on an idle host.

    `CMKMS_TEST_SLACK` sets the factor, which defaults to 4. Use 1 for tight timeouts on a quiet host.
    """
    return seconds * _SLACK


_USUAL_SECONDS = within(10.0)


def wait_until(holds, seconds=_USUAL_SECONDS, what="what was waited for", logs=str):
    """Wait until `holds()` and return the elapsed seconds, or raise `AssertionError` with `what` and `logs()`."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < seconds, f"not within {seconds:g} s: {what}\n{logs()}"
        time.sleep(_POLL_SECONDS)
    return time.monotonic() - begun


async def eventually(holds, seconds=_USUAL_SECONDS):
    """Poll until `holds()`, for conditions that have no event to await. Raises `TimeoutError`."""
    async with asyncio.timeout(seconds):
        while not holds():  # noqa: ASYNC110 - see above
            await asyncio.sleep(_POLL_SECONDS / 5)
