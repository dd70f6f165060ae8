"""Unhandled exceptions in event loop callbacks: our own are fatal, while a library's are only logged."""

import os

import pytest

from tests.support.standalone_replica import signs, vote

PLANTED = """
import asyncio, json
from cmkms.daemon import process
from cmkms.cluster.peers.frames import with_length

async def remind(self):
    while not self._can_sign():
        await asyncio.sleep(0.05)
    asyncio.get_running_loop().call_soon({call})
    await asyncio.Future()

process._Daemon._remind = remind
"""
"""Source of a `sitecustomize` module, which Python imports at startup."""


def plant(replica, folder, call):
    """Make the replica's next process schedule a failing call on its event loop."""
    (folder / "sitecustomize.py").write_text(PLANTED.format(call=call))
    path = os.pathsep.join([str(folder), *filter(None, [os.environ.get("PYTHONPATH")])])
    replica.environment["PYTHONPATH"] = path


@pytest.mark.parametrize("level", ["debug", "error"])
async def test_exception_in_our_callback_terminates_the_process(replica, node, tmp_path, level):
    replica.log_level = level
    replica.configure()
    plant(replica, tmp_path, "with_length, None")
    replica.spawn(never_signed=True)
    assert await replica.ended() == 1
    [line] = replica.events("exiting because of a bug; please report it")
    assert (line["level"], "TypeError" in line["exception"]) == ("critical", True)
    assert [text for text in replica.log.splitlines() if not text.startswith("{")] == []
    replica.environment.clear()
    replica.spawn()
    assert await signs(node, vote(1))


@pytest.mark.slow
async def test_exception_in_library_callback_is_logged_and_signing_continues(replica, node, tmp_path):
    plant(replica, tmp_path, "json.loads, ''")
    await replica.start(never_signed=True)
    await replica.logged("unhandled exception in a library")
    assert await signs(node, vote(1))
    assert [text for text in replica.log.splitlines() if not text.startswith("{")] == []
