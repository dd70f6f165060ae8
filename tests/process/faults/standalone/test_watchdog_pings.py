"""A running replica pings systemd's watchdog from its event loop."""

import asyncio
import socket


async def test_replica_keeps_pinging_the_watchdog_once_it_is_ready(replica):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")
        manager.settimeout(0)
        address = "@" + manager.getsockname()[1:].decode()
        replica.environment.update(NOTIFY_SOCKET=address, WATCHDOG_USEC="4000000")
        await replica.start(never_signed=True)
        received = []
        async with asyncio.timeout(30):
            while received.count(b"WATCHDOG=1") < 3:
                received.append(await asyncio.get_running_loop().sock_recv(manager, 100))
    assert received.index(b"READY=1") < received.index(b"WATCHDOG=1")
