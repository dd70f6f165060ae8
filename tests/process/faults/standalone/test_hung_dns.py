"""A replica whose resolver never responds."""

import asyncio
import sys

from judge import signer_process
from tests.support.standalone_replica import CHAIN, PATIENCE, UP, signs, vote

WITH_HUNG_RESOLVER = """
import runpy, socket, threading

def getaddrinfo(host, *arguments, real=socket.getaddrinfo, **options):
    if host.endswith(".test"):
        threading.Event().wait()
    return real(host, *arguments, **options)

socket.getaddrinfo = getaddrinfo
runpy.run_module("cmkms", run_name="__main__")
"""
NAMES = 40
"""More than the event loop's thread pool can ever have threads."""


async def test_hung_lookups_delay_no_vote_reload_or_shutdown(replica, node):
    replica.add_chain("named-1", *(f"tcp://node-{number}.test:26659" for number in range(NAMES)))
    arguments = ("start", "--home", str(replica.home), "--never-signed", CHAIN)
    with replica.log_file.open("ab") as log:
        replica.process = signer_process.launch((sys.executable, "-c", WITH_HUNG_RESOLVER), arguments, log, log, {})
    await replica.logged(UP)
    async with asyncio.timeout(PATIENCE):
        for height in range(1, 11):
            assert await signs(node, vote(height))
    replica.add_chain("named-2", "tcp://another.test:26659")
    await replica.logged("config.toml has changed")
    assert await signs(node, vote(11))
    assert await replica.stop() == 0
