"""The control socket of a running replica: one request and one answer, each a line of JSON.

Limited in size, time and number. `replica/commands/dispatch.py` routes the requests to their handlers.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.core.errors import OperatorError
from cmkms.replica.control.codec import decode_request, encode_reply
from cmkms.replica.control.compat import refuse_unknown
from cmkms.replica.control.errors import UnknownRequestError
from cmkms.replica.control.replies import Refusal
from cmkms.replica.control.requests import AnyRequest
from cmkms.replica.control.socket_path import short_name

MAX_LINE_BYTES: Final = 64 * 1024
"""A plan of five members has 2 KiB."""
EXCHANGE_SECONDS: Final = 5.0
"""A command sends its request immediately, and reads the answer immediately."""
MAX_CONNECTIONS: Final = 8
BACKLOG: Final = 8
_UCRED: Final = struct.Struct("iII")
"""struct ucred of unix(7): pid, uid, gid."""


Handle = Callable[[AnyRequest], Struct]
"""Carries out a request without blocking. Raises OperatorError to refuse it."""
ReportFailure = Callable[[AnyRequest, Exception], Exception]
"""Reports an unexpected error in a handler, and returns the form of it that the client may see."""


def respond(line: bytes, handle: Handle, report: ReportFailure) -> bytes:
    """Return the reply to one line from a client. Every error becomes a refusal, so no request can end the process."""
    try:
        request = decode_request(line)
    except OperatorError as error:
        return _refuse(error)
    try:
        return encode_reply(handle(request))
    except OperatorError as error:
        return _refuse(error)
    except Exception as error:  # noqa: BLE001 - a command must not end the process
        return _refuse(report(request, error))


def _refuse(error: Exception) -> bytes:
    return encode_reply(refuse_unknown(str(error)) if isinstance(error, UnknownRequestError) else Refusal(str(error)))


class ControlServer:
    """Listens from `start` to `stop`."""

    def __init__(self, path: Path, handle: Handle, report: ReportFailure) -> None:
        self._path = path
        self._handle = handle
        self._report = report
        self._server: asyncio.Server | None = None
        self._open = 0

    async def start(self) -> None:
        """Start to listen. Replaces a file that an earlier process left, because the home is locked. Raises OSError."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with short_name(self._path) as name:
                self._path.unlink(missing_ok=True)
                sock.bind(name)
            self._path.chmod(0o600)
            os.utime(self._path, (0, 0))  # See `stop`: if this process is killed, nobody is to wait for it.
            sock.listen(BACKLOG)
            sock.setblocking(False)  # noqa: FBT003 - the socket's own interface
            self._server = await asyncio.start_unix_server(self._serve, sock=sock, limit=MAX_LINE_BYTES)
        except BaseException:
            sock.close()
            raise

    async def stop(self, *, is_restarting: bool = False) -> None:
        """Stop listening. A restart within the process leaves a fresh socket file, so that clients wait for it."""
        with contextlib.suppress(OSError):
            if is_restarting:
                os.utime(self._path)
            else:
                self._path.unlink()
        if self._server is not None:
            self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open += 1
        try:
            if self._open <= MAX_CONNECTIONS and _is_owner(writer.get_extra_info("socket")):
                async with asyncio.timeout(EXCHANGE_SECONDS):
                    await self._exchange(reader, writer)
        except (OSError, TimeoutError, ValueError):
            return
        finally:
            self._open -= 1
            writer.close()

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(respond(await reader.readline(), self._handle, self._report))
        await writer.drain()


def _is_owner(sock: socket.socket) -> bool:
    _, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return uid in {0, os.geteuid()}
