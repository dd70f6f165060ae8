"""Query all key servers concurrently, retrying with backoff until enough of them have responded."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import chain, repeat
from typing import Final, Protocol

from cmkms.core.errors import CmkmsError, PeerError, UnavailableError
from cmkms.secrets.http_client import BusyError

_PAUSES: Final = (1.0, 1.0, 2.0)
_LONG_PAUSE: Final = 4.0
"""The delay before every retry after those in `_PAUSES`. A busy server specifies its own delay."""


class _Answer(Protocol):
    @property
    def common(self) -> object:
        """The fields on which all servers should agree."""


class Polling[T: _Answer]:
    """One query to all key servers.

    `ask` sends the request to one URL. It raises `UnavailableError` if a retry may help, or another `CmkmsError`.
    """

    def __init__(self, urls: Iterable[str], ask: Callable[[str], Awaitable[T]], timeout: float) -> None:
        """Initialize the query. `timeout` is the overall time limit in seconds."""
        self._urls = [*urls]
        self._ask = ask
        self._timeout = timeout
        self.answers: dict[str, T] = {}
        self.errors: dict[str, CmkmsError] = {}
        """The last error from each failing server, by URL."""

    async def until[R](self, decide: Callable[[Mapping[str, T]], R | None]) -> R | None:
        """Query the servers until `decide` returns a result for the responses so far, and return it.

        The result is None after a timeout, or once retries cannot change anything.
        """
        tasks = [asyncio.create_task(self._keep_asking(url, decide)) for url in self._urls]
        try:
            for next_finished in asyncio.as_completed(tasks, timeout=self._timeout):
                result = await next_finished
                if result or self._is_settled():
                    return result
        except TimeoutError:
            silent_urls = {*self._urls} - {*self.answers, *self.errors}
            reason = f"no response within {self._timeout:g} s"
            self.errors |= {url: UnavailableError(f"{url}: {reason}") for url in silent_urls}
            return decide(self.answers)  # The last response may have only just arrived.
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return None

    async def _keep_asking[R](self, url: str, decide: Callable[[Mapping[str, T]], R | None]) -> R | None:
        """Query one server and call `decide`, repeating both until there is a result or retries cannot help."""
        pauses = chain(_PAUSES, repeat(_LONG_PAUSE))
        while not self._is_settled():
            try:
                self.answers[url] = await self._ask(url)
                self.errors.pop(url, None)
            except BusyError as error:
                self.errors[url] = error
                # Add jitter to spread out the retries of applications that started together.
                await asyncio.sleep(error.seconds * random.uniform(1, 2))  # noqa: S311
                continue
            except CmkmsError as error:
                self.answers.pop(url, None)
                self.errors[url] = error
                if isinstance(error, PeerError):
                    break  # A retry cannot fix an invalid or unauthenticated response.
            if result := decide(self.answers):
                return result
            if not self._is_settled():
                await asyncio.sleep(next(pauses))
        return None

    def _is_settled(self) -> bool:
        """Return True if every server has responded or failed, and retries cannot change the outcome."""
        if len(self.answers) + len(self.errors) != len(self._urls):
            return False
        outages = [error for error in self.errors.values() if isinstance(error, UnavailableError)]
        refusals = [error for error in self.errors.values() if not isinstance(error, UnavailableError | PeerError)]
        if not self.answers:
            return not outages  # A refusal by every server is final.
        # Servers differ briefly during a resharing or a configuration rollout, so retry while some refuse or disagree.
        if outages or refusals:
            return False
        first, *others = (answer.common for answer in self.answers.values())
        return all(other == first for other in others)
