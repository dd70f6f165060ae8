"""Handles exceptions that no caller catches: in tasks, in callbacks of the event loop, and in destructors.

A bug of cmkms ends the process. Other errors are logged, so that no client can end the process by breaking a library.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterable
from traceback import walk_tb
from types import TracebackType
from typing import Any, Final

from cmkms.core.guard.guard import Guard
from cmkms.monitoring.logs import Log

MAX_SOURCE_CHARS: Final = 300
"""The source of an error is a `repr` of any length."""

_SOURCES: Final = ("task", "future", "handle", "protocol", "transport", "asyncgen")


def loop_exception_handler(
    logger: Log, fatal: Callable[[BaseException], None]
) -> Callable[[asyncio.AbstractEventLoop, dict[str, Any]], None]:
    """Return a handler for `loop.set_exception_handler`. `fatal` ends the process after a bug."""

    def handle(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error: BaseException | None = context.get("exception")
        what = str(context.get("message", "unhandled exception in the event loop"))
        source = next((repr(context[key])[:MAX_SOURCE_CHARS] for key in _SOURCES if key in context), "")
        if error is None:
            logger.error("the event loop complains", what=what, source=source)
        elif _is_ours(error.__traceback__):
            fatal(error)
        elif isinstance(error, OSError):
            # Also TLS errors. The owner of the connection logs the reason.
            logger.debug("a connection broke", what=what, reason=str(error) or type(error).__name__)
        else:
            logger.error("an error in a library", what=what, source=source, exc_info=error)

    return handle


def run_callback(fatal: Callable[[BaseException], None], callback: Callable[..., None], *args: object) -> None:
    """Run a callback of a transport, which would only log a bug."""
    try:
        callback(*args)
    except Exception as error:  # noqa: BLE001 - see above
        fatal(error)


def begin_job(
    job: Coroutine[Any, Any, None], fatal: Callable[[BaseException], None], name: str | None = None
) -> asyncio.Task[None]:
    """Start a task that nobody awaits. `fatal` is called with any exception, because it is a bug."""

    def ended(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            fatal(error)

    task = asyncio.create_task(job, name=name)
    task.add_done_callback(ended)
    return task


async def end_jobs(jobs: Iterable[asyncio.Task[Any]]) -> None:
    jobs = tuple(jobs)
    for job in jobs:
        job.cancel()
    await asyncio.gather(*jobs, return_exceptions=True)


def log_unraisable(logger: Log) -> None:
    """Log exceptions in destructors, which Python would print to standard error."""

    def log(unraisable: sys.UnraisableHookArgs) -> None:
        what = unraisable.err_msg or "an object could not be taken apart"
        logger.error(what, source=repr(unraisable.object)[:MAX_SOURCE_CHARS], exc_info=unraisable.exc_value)

    sys.unraisablehook = log


def raised_in_guard(error: BaseException) -> bool:
    """Return whether an error was raised inside a guard, which may have been interrupted mid-update."""
    return any(isinstance(frame.f_locals.get("self"), Guard) for frame, _ in walk_tb(error.__traceback__))


def _is_ours(trace: TracebackType | None) -> bool:
    """Return whether an error came through code of cmkms.

    The HTTP server does not count, because it passes client input on to a library, which may raise on it.
    """
    modules = [f"{frame.f_globals.get('__name__')}." for frame, _ in walk_tb(trace)]
    return any(name.startswith("cmkms.") and not name.startswith("cmkms.monitoring.http.") for name in modules)
