"""Run blocking RPC calls without letting a hung endpoint delay anything else."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from cmkms.common.background import in_background

_Result = TypeVar("_Result")


def run_detached(call: Callable[[], _Result]) -> asyncio.Future[_Result]:
    """Run `call` in its own daemon thread, and return a future for its result.

    `asyncio.to_thread` is unsuitable because a DNS lookup has no timeout. A hung call would occupy the small
    thread pool that reloads the configuration and stores keys, and a shutdown or restart would have to wait for it.
    """
    return asyncio.wrap_future(in_background("rpc", call))
