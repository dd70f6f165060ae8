"""Handle uncaught exceptions in tasks, event loop callbacks and destructors.

A bug in cmkms terminates the process. Other errors are only logged, so that a client cannot crash the process by
triggering an error in a library.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterable
from traceback import walk_tb
from types import TracebackType
from typing import Any, Final

from cmkms.monitoring.logs import Log

MAX_SOURCE_CHARS: Final = 300
"""Length limit for an error's source, which is a `repr` and can be arbitrarily long."""

_SOURCES: Final = ("task", "future", "handle", "protocol", "transport", "asyncgen")


def loop_exception_handler(
    logger: Log, fatal: Callable[[BaseException], None]
) -> Callable[[asyncio.AbstractEventLoop, dict[str, Any]], None]:
    """Return a handler for `loop.set_exception_handler`. It calls `fatal` to terminate the process on a bug."""

    def handle(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error: BaseException | None = context.get("exception")
        what = str(context.get("message", "unhandled exception in the event loop"))
        source = next((repr(context[key])[:MAX_SOURCE_CHARS] for key in _SOURCES if key in context), "")
        if error is None:
            logger.error("the event loop reported an error", what=what, source=source)
        elif _is_ours(error.__traceback__):
            fatal(error)
        elif isinstance(error, OSError):
            # This includes TLS errors. The connection's owner logs the reason.
            logger.debug("a connection failed", what=what, reason=str(error) or type(error).__name__)
        else:
            logger.error("unhandled exception in a library", what=what, source=source, exc_info=error)

    return handle


def run_callback(fatal: Callable[[BaseException], None], callback: Callable[..., None], *args: object) -> None:
    """Run a transport callback and pass any exception to `fatal`. The transport itself would only log it."""
    try:
        callback(*args)
    except Exception as error:  # noqa: BLE001 - see the docstring
        fatal(error)


def begin_job(job: Coroutine[Any, Any, None], fatal: Callable[[BaseException], None]) -> asyncio.Task[None]:
    """Start a background task that nobody awaits. Any exception is a bug, and is passed to `fatal`."""

    def ended(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            fatal(error)

    task = asyncio.create_task(job)
    task.add_done_callback(ended)
    return task


async def end_jobs(jobs: Iterable[asyncio.Task[Any]]) -> None:
    jobs = tuple(jobs)
    for job in jobs:
        job.cancel()
    await asyncio.gather(*jobs, return_exceptions=True)


def log_unraisable(logger: Log) -> None:
    """Log exceptions raised in destructors, which Python would otherwise print to standard error."""

    def log(unraisable: sys.UnraisableHookArgs) -> None:
        what = unraisable.err_msg or "error while finalizing an object"
        logger.error(what, source=repr(unraisable.object)[:MAX_SOURCE_CHARS], exc_info=unraisable.exc_value)

    sys.unraisablehook = log


def _is_ours(trace: TracebackType | None) -> bool:
    """Return True if an error's traceback passes through cmkms code.

    The HTTP server does not count, because it hands client input to a library that may raise on it.
    """
    modules = [f"{frame.f_globals.get('__name__')}." for frame, _ in walk_tb(trace)]
    return any(name.startswith("cmkms.") and not name.startswith("cmkms.monitoring.http.") for name in modules)
