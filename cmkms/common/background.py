"""Run a blocking call on a thread that the process can abandon. At exit, an executor would wait for a hung call."""

import _thread
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

_SWITCH_SECONDS: Final = 0.0002
"""How long a computing thread may keep the interpreter lock from another. Python's default is 5 ms."""


def switch_threads_promptly() -> None:
    """Keep a thread that imports a library or parses a file from delaying votes.

    The event loop gives up the interpreter lock at every system call, of which a vote makes several, and each time has
    to wait for this interval to get it back.
    """
    sys.setswitchinterval(_SWITCH_SECONDS)


def in_background[Result](name: str, call: Callable[[], Result]) -> Future[Result]:
    """Start `call` on a new daemon thread called `name`.

    The thread is detached, so its stack is freed as soon as it ends. A `threading.Thread` would keep the stack until
    that object is collected, which can take long after a failure, because the traceback refers to it.
    """

    def run() -> None:
        threading.current_thread().name = name
        _settle(future, call)

    future = Future[Result]()
    future.set_running_or_notify_cancel()
    _thread.start_new_thread(run, ())
    return future


def in_foreground[Result](call: Callable[[], Result]) -> Future[Result]:
    """Run `call` on this thread, and return its outcome in the same form as `in_background`."""
    future = Future[Result]()
    _settle(future, call)
    return future


def _settle[Result](future: Future[Result], call: Callable[[], Result]) -> None:
    try:
        future.set_result(call())
    except Exception as error:  # noqa: BLE001 - raised again by `Future.result`
        future.set_exception(error)
