"""Fault isolation: keep an error in one chain, command or background job from crashing the process.

The process also signs for other chains, and a crash loop would stop them all. We therefore log such errors, show them
in the status and retry the work. The exception is a broken safety invariant, after which only the state on disk can be
trusted.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cmkms.core.errors import BrokenInvariantError, CmkmsError, GuardBugError, UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem, problem_of
from cmkms.problems.host import JobFailed

RESTART_SECONDS: Final = 2.0
"""Delay before a failed job is restarted."""
SHOWN_SECONDS: Final = 60.0
"""How long an error stays in the status after its last occurrence."""


class InternalError(UnavailableError):
    """Wraps an unexpected exception. Only the type is shown, because the message could contain a secret."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(f"internal error ({type(cause).__name__}); please report it with the traceback from the log")
        self.__cause__ = cause


def _presentable(error: BaseException) -> CmkmsError:
    return error if isinstance(error, CmkmsError) else InternalError(error)


def result_or_error[Result](call: Callable[[], Result]) -> Result | CmkmsError:
    """Return what `call` returns, or a displayable version of what it raises. A broken invariant is still raised."""
    try:
        return call()
    except BrokenInvariantError:
        raise
    except Exception as error:  # noqa: BLE001 - see the module docstring
        return _presentable(error)


class ChainErrors(dict[KeyId, CmkmsError]):
    """The errors that prevented keys from loading, by key ID."""

    @contextmanager
    def catching(self, key_id: KeyId) -> Iterator[None]:
        """Record a key's first error instead of raising it. The block must close anything it has opened."""
        try:
            yield
        except BrokenInvariantError:
            raise
        except Exception as error:  # noqa: BLE001 - see the module docstring
            self.setdefault(key_id, _presentable(error))


class Faults:
    """A running replica's recent errors, by subject (a chain or a component of the process).

    `fatal` is the callback that terminates the process.
    """

    def __init__(self, log: Log, fatal: Callable[[BaseException], None]) -> None:
        self._log = log
        self._fatal = fatal
        self._recent: dict[str, tuple[Problem, float]] = {}
        self._repeats: dict[str, RepeatFilter] = {}

    def report(self, subject: str, error: BaseException) -> CmkmsError:
        """Log an error and show it in the status, or terminate the process if safety is at stake.

        Returns:
            A version of the error that is safe to display.
        """
        displayable = _presentable(error)
        reason = problem_of(displayable)
        now = time.monotonic()
        if isinstance(error, BrokenInvariantError | GuardBugError):
            self._fatal(error)
            return displayable
        self._recent[subject] = reason, now
        if self._repeats.setdefault(subject, RepeatFilter()).should_log(reason, now):
            self._log.error("unexpected error; the replica keeps running", subject=subject, exc_info=error)
        return displayable

    def reporter(self, subject: str) -> Callable[[BaseException], None]:
        """Return a callback that reports errors for `subject`."""

        def report(error: BaseException) -> None:
            self.report(subject, error)

        return report

    def start(self, subject: str, job: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run a job in the background, and restart it whenever it fails."""

        async def supervise() -> None:
            while True:
                try:
                    return await job()
                except Exception as error:  # noqa: BLE001 - see the module docstring
                    self.report(subject, error)
                await asyncio.sleep(RESTART_SECONDS)

        return asyncio.create_task(supervise(), name=subject)

    @property
    def problems(self) -> list[Problem]:
        shown_since = time.monotonic() - SHOWN_SECONDS
        return [
            JobFailed(subject, reason)
            for subject, (reason, failed_at) in self._recent.items()
            if failed_at > shown_since
        ]
