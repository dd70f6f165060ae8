"""Free ports on the loopback interface."""

from collections import deque

from judge.signer_process import reserved_port

_reserved = deque()
_MOST = 64
"""How many ports are reserved at once: more than any test needs."""


def free_port():
    """Return a port of 127.0.0.1 that stays reserved while a test runs.

    Without a reservation, the kernel may give a free port to an outgoing connection before the test uses it.
    """
    sock = reserved_port()
    _reserved.append(sock)
    if len(_reserved) > _MOST:
        _reserved.popleft().close()
    return sock.getsockname()[1]
