"""Reserve free ports on the loopback interface."""

import atexit
from collections import deque

from judge.signer_process import reserved_port

_reserved = deque()
_MOST = 64
"""The number of ports that stay reserved, which is more than any one test needs."""


def free_port():
    """Return a port on 127.0.0.1 that stays reserved while the test runs.

    Without a reservation, the kernel could assign the port to an outgoing connection before the test uses it.
    """
    sock = reserved_port()
    _reserved.append(sock)
    if len(_reserved) > _MOST:
        _reserved.popleft().close()
    return sock.getsockname()[1]


@atexit.register
def _release_ports():
    for sock in _reserved:
        sock.close()
