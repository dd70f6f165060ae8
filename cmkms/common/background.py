"""Run a blocking call on a thread that the process can abandon. At exit, an executor would wait for a hung call."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

_Result = TypeVar("_Result")


def in_background(name: str, call: Callable[[], _Result]) -> Future[_Result]:
    """Start `call` on a new daemon thread called `name`."""
    future = Future[_Result]()
    future.set_running_or_notify_cancel()
    threading.Thread(target=_settle, args=(future, call), name=name, daemon=True).start()
    return future


def in_foreground(call: Callable[[], _Result]) -> Future[_Result]:
    """Run `call` on this thread, and return its outcome in the same form as `in_background`."""
    future = Future[_Result]()
    _settle(future, call)
    return future


def _settle(future: Future[_Result], call: Callable[[], _Result]) -> None:
    try:
        future.set_result(call())
    except Exception as error:  # noqa: BLE001 - raised again by `Future.result`
        future.set_exception(error)
