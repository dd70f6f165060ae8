"""Choose the ports for a new service. A node, or another replica on the same host, often has the default ones."""

import asyncio
import socket
from contextlib import suppress
from typing import Final

from cmkms.common.tcp import listen
from cmkms.config.model import HostPort
from cmkms.config.settings import HTTP_ADDR
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError, UnavailableError

_PORTS_TO_TRY: Final = 20


def free_http_addr(flags: Flags) -> str:
    """Return a free address for the status page, which is the one in `flags` if there is any."""
    if flags.http_addr is None:
        return str(first_free(parse_listen_addr(HTTP_ADDR.default or "")))
    try:
        asyncio.run(listen(parse_listen_addr(flags.http_addr))).close()
    except UnavailableError as error:
        raise OperatorError(f"--http-addr: {error}. Nothing was written") from None
    return flags.http_addr


def first_free(preferred: HostPort) -> HostPort:
    family = socket.AF_INET6 if ":" in preferred.host else socket.AF_INET
    for port in range(preferred.port, preferred.port + _PORTS_TO_TRY):
        with suppress(OSError, OverflowError), socket.create_server((preferred.host, port), family=family):
            return HostPort(preferred.host, port)
    raise OperatorError(f"{preferred} and the ports after it are in use; free one, or pass another address")
