"""Run blocking RPC calls without letting a hung endpoint or resolver delay anything else."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

_Result = TypeVar("_Result")


def run_detached(call: Callable[[], _Result]) -> asyncio.Future[_Result]:
    """Run `call` in its own daemon thread, and return a future for its result.

    `asyncio.to_thread` is unsuitable because name resolution has no timeout. A hung call would occupy the small thread
    pool that reloads the configuration and stores keys, and a shutdown or restart would have to wait for it.
    """
    future = Future[_Result]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except Exception as error:  # noqa: BLE001 - raised again by the future
            future.set_exception(error)

    threading.Thread(target=run, name="rpc", daemon=True).start()
    return asyncio.wrap_future(future)
