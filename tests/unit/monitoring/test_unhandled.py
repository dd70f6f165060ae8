"""Unhandled exceptions on the event loop: a bug in cmkms is fatal, while other errors are only logged."""

import asyncio
import gc
import json

import pytest
import uvloop

from cmkms.cluster.peers.frames import with_length
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.logs import Log
from cmkms.monitoring.unhandled import loop_exception_handler


class MonitoredLoop:
    """An event loop with our exception handler, which records fatal errors and log output."""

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
        """Return the level and event of each log line."""
        return [(line["level"], line["event"]) for line in self._pipe.objects()]


@pytest.fixture(params=[uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"])
def watched(request, log_pipe):
    loop = request.param()
    yield MonitoredLoop(loop, log_pipe)
    loop.close()


def test_bug_in_cmkms_is_fatal(watched):
    watched.calls(with_length, None)
    assert [type(bug) for bug in watched.bugs] == [TypeError]
    assert watched.lines() == []


def test_unhandled_exception_in_a_task_is_fatal(watched):
    async def begun():
        with_length(None)

    task = watched.loop.create_task(begun())
    watched.loop.run_until_complete(asyncio.wait({task}))
    del task
    gc.collect()
    assert [type(bug) for bug in watched.bugs] == [TypeError]


def test_library_error_is_logged_with_its_traceback(watched, log_pipe):
    watched.calls(json.loads, "{")
    [line] = log_pipe.objects()
    assert (line["level"], line["event"]) == ("error", "unhandled exception in a library")
    assert "JSONDecodeError" in line["exception"]
    assert "loads" in line["source"]
    assert watched.bugs == []


def test_http_server_error_is_not_fatal(watched):
    watched.calls(HttpServer.__init__, None, None)
    assert watched.bugs == []
    assert watched.lines() == [("error", "unhandled exception in a library")]
