"""Fault isolation: keep an error in one chain, command or background job from ending the process.

The process signs for other chains too, and an error that recurs at every start would stop them all. So such an error is
logged and shown in the status, and the work is retried. The exception is a broken safety invariant, after which only
the state on disk can be trusted.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cmkms.core.errors import BrokenInvariantError, CmkmsError, UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.logs import Log
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.unhandled import raised_in_guard
from cmkms.problems import Problem, problem_of
from cmkms.problems.machine import JobFailed

RESTART_SECONDS: Final = 2.0
"""The pause before a failed job is restarted."""
SHOWN_SECONDS: Final = 60.0
"""How long the status shows an error that does not recur."""


class InternalError(UnavailableError):
    """Stands in for an unexpected exception. It names only the type, because the text could contain a secret."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(f"internal error ({type(cause).__name__}); please report it with the traceback from the log")
        self.__cause__ = cause


def _presentable(error: BaseException) -> CmkmsError:
    return error if isinstance(error, CmkmsError) else InternalError(error)


class ChainErrors(dict[KeyId, CmkmsError]):
    """The errors that keep chains from being loaded, by chain."""

    @contextmanager
    def catching(self, key_id: KeyId) -> Iterator[None]:
        """Record a chain's first error instead of raising it. The block must release what it has opened."""
        try:
            yield
        except BrokenInvariantError:
            raise
        except Exception as error:  # noqa: BLE001 - see the module's docstring
            self.setdefault(key_id, _presentable(error))


class Faults:
    """The recent errors of a running replica, by subject: a chain, or a part of the process.

    `fatal` ends the process.
    """

    def __init__(self, log: Log, fatal: Callable[[BaseException], None]) -> None:
        self._log = log
        self._fatal = fatal
        self._recent: dict[str, tuple[Problem, float]] = {}
        self._repeats: dict[str, RepeatFilter] = {}

    def report(self, subject: str, error: BaseException) -> CmkmsError:
        """Log an error and show it in the status, or end the process if it affects safety. Returns its public form."""
        shown = _presentable(error)
        reason, now = problem_of(shown), time.monotonic()
        # A guard raises its own errors only between writes, but any other exception may have interrupted one.
        if isinstance(error, BrokenInvariantError) or (not isinstance(error, CmkmsError) and raised_in_guard(error)):
            self._fatal(error)
            return shown
        self._recent[subject] = reason, now
        if self._repeats.setdefault(subject, RepeatFilter()).should_log(reason, now):
            self._log.error("unexpected error; the replica keeps running", subject=subject, exc_info=error)
        return shown

    def reporter(self, subject: str) -> Callable[[BaseException], None]:
        """Return a callback that reports errors of this subject."""

        def report(error: BaseException) -> None:
            self.report(subject, error)

        return report

    def start(self, subject: str, job: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run a job in the background, and restart it whenever it fails."""

        async def supervise() -> None:
            while True:
                try:
                    return await job()
                except Exception as error:  # noqa: BLE001 - see the module's docstring
                    self.report(subject, error)
                await asyncio.sleep(RESTART_SECONDS)

        return asyncio.create_task(supervise(), name=subject)

    @property
    def problems(self) -> list[Problem]:
        since = time.monotonic() - SHOWN_SECONDS
        return [JobFailed(subject, reason) for subject, (reason, at) in self._recent.items() if at > since]
