"""A stand-in for the system's resolver, which can answer, fail or hang without sending a query."""

import socket
import threading
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

_UNIQUE = count()


@contextmanager
def fake_dns(*addresses):
    """Resolve a new `name` to `answer`, which is None for an outage and empty if the name does not exist.

    Lookups hang while `is_responding` is clear.
    """
    dns = SimpleNamespace(name=f"host-{next(_UNIQUE)}.test", answer=addresses, asked=0, is_responding=threading.Event())
    real = socket.getaddrinfo

    def getaddrinfo(host, port, *arguments, **options):
        if host != dns.name:
            return real(host, port, *arguments, **options)
        dns.asked += 1
        dns.is_responding.wait()
        if dns.answer is None:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if not dns.answer:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [
            (socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port))
            for ip in dns.answer
        ]

    dns.is_responding.set()
    with patch("socket.getaddrinfo", getaddrinfo):
        try:
            yield dns
        finally:
            dns.is_responding.set()
