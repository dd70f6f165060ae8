"""Client retries: which errors are retried, and what is reported when the client gives up."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from cmkms.core.errors import OperatorError, PeerError, UnavailableError
from cmkms.secrets.polling import Polling

URLS = ("http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3")
ANSWER = SimpleNamespace(common="the new file")


def ask(answers, patience, needed=2):
    """Poll fake servers. `answers` maps each URL to its successive responses, the last of which repeats."""

    async def one(url):
        left = answers[url]
        answer = left.pop(0) if len(left) > 1 else left[0]
        if answer is None:
            await asyncio.Event().wait()
        if isinstance(answer, Exception):
            raise answer
        return answer

    polling = Polling(URLS, one, patience)
    decide = lambda reported: "found" if len(reported) >= needed else None  # noqa: E731
    return asyncio.run(polling.until(decide)), polling


def each(*answers):
    return dict(zip(URLS, map(list, answers), strict=True))


def test_refusal_by_some_servers_is_retried():
    refusals = [OperatorError("no such release"), ANSWER]
    assert ask(each([ANSWER], refusals, refusals), patience=60)[0] == "found"


@pytest.mark.parametrize("error", [OperatorError("no"), PeerError("no key server")])
def test_refusal_by_all_servers_is_final(error):
    begun = time.monotonic()
    found, polling = ask(each([error], [error], [error]), patience=600)
    assert (found, time.monotonic() - begun < 300) == (None, True)
    assert {str(failure) for failure in polling.errors.values()} == {str(error)}


def test_unresponsive_servers_are_reported():
    found, polling = ask(each([ANSWER], [None], [None]), patience=0.2)
    assert found is None
    assert {*polling.errors} == {*URLS[1:]}
    assert all(isinstance(failure, UnavailableError) and url in str(failure) for url, failure in polling.errors.items())
