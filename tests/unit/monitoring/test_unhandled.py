"""Exceptions that no caller catches: a bug of cmkms ends the process, and other errors are logged."""

import asyncio
import gc
import json

import pytest
import uvloop

from cmkms.cluster.peers.frames import with_length
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.logs import Log
from cmkms.monitoring.unhandled import loop_exception_handler


class Watched:
    """An event loop with our handler, and what came of it."""

    def __init__(self, loop, log_pipe):
        log_pipe.configure("json")
        self.loop = loop
        self.bugs = []
        self._pipe = log_pipe
        loop.set_exception_handler(loop_exception_handler(Log(), self.bugs.append))

    def calls(self, callback, *arguments):
        self.loop.call_soon(callback, *arguments)
        self.loop.run_until_complete(asyncio.sleep(0))

    def lines(self):
        """Level and event of each line."""
        return [(line["level"], line["event"]) for line in self._pipe.objects()]


@pytest.fixture(params=[uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"])
def watched(request, log_pipe):
    loop = request.param()
    yield Watched(loop, log_pipe)
    loop.close()


def test_a_bug_of_cmkms_ends_the_process(watched):
    watched.calls(with_length, None)
    assert [type(bug) for bug in watched.bugs] == [TypeError]
    assert watched.lines() == []


def test_an_exception_in_a_task_is_a_bug(watched):
    async def begun():
        with_length(None)

    task = watched.loop.create_task(begun())
    watched.loop.run_until_complete(asyncio.wait({task}))
    del task
    gc.collect()
    assert [type(bug) for bug in watched.bugs] == [TypeError]


def test_an_error_in_a_library_is_logged_with_its_stack(watched, log_pipe):
    watched.calls(json.loads, "{")
    [line] = log_pipe.objects()
    assert (line["level"], line["event"]) == ("error", "an error in a library")
    assert "JSONDecodeError" in line["exception"]
    assert "loads" in line["source"]
    assert watched.bugs == []


def test_an_error_in_the_http_server_does_not_end_the_process(watched):
    watched.calls(HttpServer.__init__, None, None)
    assert watched.bugs == []
    assert watched.lines() == [("error", "an error in a library")]
