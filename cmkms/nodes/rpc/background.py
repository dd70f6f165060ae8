"""Run blocking RPC calls without letting a hung endpoint delay anything else."""

import asyncio
from collections.abc import Callable

from cmkms.common.background import in_background


def run_detached[Result](call: Callable[[], Result]) -> asyncio.Future[Result]:
    """Run `call` in its own daemon thread, and return a future for its result.

    `asyncio.to_thread` is unsuitable because a DNS lookup has no timeout. A hung call would occupy the small
    thread pool that reloads the configuration and stores keys, and a shutdown or restart would have to wait for it.
    """
    return asyncio.wrap_future(in_background("rpc", call))
