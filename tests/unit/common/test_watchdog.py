"""systemd's watchdog is pinged only by a running event loop, in the process that it was set up for."""

import os
import socket
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio
from cmkms.common.systemd import notify, start_watchdog, suspend_watchdog

async def serve():
    start_watchdog(asyncio.get_running_loop().call_later)
    await asyncio.sleep(0.3)

asyncio.run(serve())
suspend_watchdog()
asyncio.run(serve())
notify("STOPPING=1")
"""


def notifications(**variables):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")
        manager.settimeout(30)
        variables["NOTIFY_SOCKET"] = "@" + manager.getsockname()[1:].decode()
        with subprocess.Popen([sys.executable, "-c", PROGRAM], env=os.environ | variables):
            return list(iter(lambda: manager.recv(100).decode(), "STOPPING=1"))


def test_watchdog_is_pinged_repeatedly_and_suspended_between_event_loops():
    sent = notifications(WATCHDOG_USEC="200000")
    assert [state for state in sent if state != "WATCHDOG=1"] == [f"WATCHDOG_USEC={n}" for n in (200000, 0, 200000)]
    assert sent.count("WATCHDOG=1") >= 4


@pytest.mark.parametrize("variables", [{}, {"WATCHDOG_USEC": "soon"}, {"WATCHDOG_USEC": "200000", "WATCHDOG_PID": "1"}])
def test_nothing_is_sent_unless_the_watchdog_is_meant_for_this_process(variables):
    assert notifications(**variables) == []
