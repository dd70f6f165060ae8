"""Hold a command to its timeout, and tell the operator what it is doing or waiting for."""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Final

import typer

from cmkms.cli.terminal import CommandClock, printable
from cmkms.core.errors import UnavailableError

_FIRST_STEP_SECONDS: Final = 0.01
"""The first polling interval. Many waits are only for a message to the peers and their response."""
_STEP_SECONDS: Final = 0.1
"""The polling interval of a longer wait. Most requests take about a millisecond."""
_MAX_STEP_SECONDS: Final = 1.0

REPORT_AFTER_SECONDS: Final = 1.0
"""Delay before the first progress message, and between messages. Most waits finish sooner."""

_MIN_REQUEST_SECONDS: Final = 2.0
"""How long a request may take even if the deadline is closer, so that the last attempt can still succeed."""
_waiting: Final = ContextVar["Deadline | None"]("waiting", default=None)


class NotYetError(UnavailableError):
    """The replica is responding, but the awaited condition does not hold yet."""


class WaitAbortedError(UnavailableError):
    """The awaited condition can no longer be met, so `Deadline.wait_for` should stop retrying."""


class _CutShortError(UnavailableError):
    """The deadline passed partway through a list. The message says how far the command got."""


def request_seconds() -> float:
    """Return how long a request may wait for the replica, which is unlimited outside `Deadline.wait_for`."""
    deadline = _waiting.get()
    return math.inf if deadline is None else max(deadline.remaining, _MIN_REQUEST_SECONDS)


class _Pauses:
    """The pauses between the attempts of one wait, which start short and double."""

    def __init__(self) -> None:
        self._seconds = _FIRST_STEP_SECONDS

    def take(self, longest: float = _STEP_SECONDS) -> None:
        seconds = min(self._seconds, longest)
        time.sleep(seconds)
        self._seconds = 2 * seconds


def settled[Result](query: Callable[[], Result], is_changing: Callable[[Result], bool], seconds: float) -> Result:
    """Repeat `query` silently while its result is still changing, for up to `seconds`, and return the last result."""
    deadline = time.monotonic() + seconds
    pauses = _Pauses()
    while is_changing(result := query()) and time.monotonic() < deadline:
        pauses.take()
    return result


class Deadline:
    """The time limit for a whole command, not counting the time that the operator takes to answer its prompts."""

    def __init__(self, seconds: float) -> None:
        self._timeout_seconds = seconds
        self._expires_at = CommandClock.now() + seconds
        self._last_report = ""
        self._next_report_at = CommandClock.now() + REPORT_AFTER_SECONDS

    @property
    def remaining(self) -> float:
        return max(0.0, self._expires_at - CommandClock.now())

    def wait_for[Result](self, attempt: Callable[[], Result], on_timeout: str = "") -> Result:
        """Call `attempt` until it stops raising UnavailableError, and return its result. It is called at least once.

        An unresponsive replica is retried too, because it may be starting.

        Args:
            attempt: Raises UnavailableError, usually NotYetError, with the reason to show the operator.
            on_timeout: Advice that is appended to the timeout message and printed after Ctrl-C.

        Raises:
            UnavailableError: On timeout, or if `attempt` raises WaitAbortedError.
        """
        reason = ""
        pauses = _Pauses()
        quiet_until = CommandClock.now() + REPORT_AFTER_SECONDS
        try:
            while True:
                started_at = CommandClock.now()
                try:
                    # A timeout of 0 asks for one complete attempt.
                    with _waiting.set(self if self._timeout_seconds else None):
                        return attempt()
                except WaitAbortedError:
                    raise
                except _CutShortError as error:
                    reason = reason or str(error)  # Prefer the reason from an earlier, complete attempt.
                except UnavailableError as error:
                    reason = str(error)
                if not self.remaining:
                    advice = f". {on_timeout}" if on_timeout else ""
                    raise UnavailableError(f"timed out after {self._timeout_seconds:g} s: {reason}{advice}")
                if CommandClock.now() >= quiet_until:
                    self._report(reason)
                # Polling hundreds of chains keeps the replica busy, so pause for up to as long as the attempt took.
                pause = min(CommandClock.now() - started_at, _MAX_STEP_SECONDS, self.remaining)
                pauses.take(max(_STEP_SECONDS, pause))
        except KeyboardInterrupt:
            typer.echo(f"\n{on_timeout}", err=True)
            raise

    def each_chain[Item](self, chains: Sequence[Item], progress_verb: str) -> Iterator[Item]:
        """Iterate over the chains within `wait_for`, and report the progress if that takes long.

        The first chain is yielded even after the deadline.

        Raises:
            UnavailableError: If the deadline passes before the last chain. A timeout of 0 allows one complete pass.
        """
        quiet_until = CommandClock.now() + REPORT_AFTER_SECONDS
        for index, chain in enumerate(chains):
            progress = f"{progress_verb} chain {index + 1} of {len(chains)}"
            has_expired = self._timeout_seconds != 0 and not self.remaining
            if index > 0 and has_expired:
                raise _CutShortError(progress)
            if CommandClock.now() >= quiet_until:
                self._report(progress)
            yield chain

    def _report(self, text: str) -> None:
        if text != self._last_report and CommandClock.now() >= self._next_report_at:
            typer.echo(printable(text), err=True)
            self._last_report = text
            self._next_report_at = CommandClock.now() + REPORT_AFTER_SECONDS
