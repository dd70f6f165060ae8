"""A replica's memory while its connections keep failing. The soak test has many more faults, but takes an hour."""

import asyncio
import socket

import pytest

from judge import signer_process
from tests.support.fork_server import launch_anew
from tests.support.process_usage import anonymous_megabytes
from tests.support.replica_processes import READY
from tests.support.tcp_reset import reset_on_close

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def reset_connections(address, count):
    """Accept `count` connections and reset each at once, as a load balancer does while its backend is down."""
    host, _, port = address.rpartition(":")
    with socket.create_server((host, int(port))) as listener:
        listener.settimeout(READY)
        for _ in range(count):
            connection, _ = listener.accept()
            with connection:
                reset_on_close(connection)


async def test_memory_stays_flat_while_both_peers_reset_every_connection(unborn, monkeypatch):
    monkeypatch.setattr(signer_process, "launch", launch_anew)  # A fork would copy pages as it touches them.
    replica = unborn.replica("node-0")
    peers = [unborn.replica(member).raft_addr for member in unborn.others("node-0")]
    replica.start()
    await asyncio.to_thread(replica.wait_healthy, READY)
    before = anonymous_megabytes(replica.pid)

    await asyncio.gather(*(asyncio.to_thread(reset_connections, peer, count=400) for peer in peers))

    assert anonymous_megabytes(replica.pid) < before + 2
