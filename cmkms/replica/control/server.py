"""The control socket of a running replica: one request and one answer, each a line of JSON.

Limited in size, time and number. `replica/commands/dispatch.py` handles the requests.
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

from cmkms.replica.control import Fields, encode_line, parse_line, short_name

MAX_LINE_BYTES: Final = 64 * 1024
"""A plan of five members has 2 KiB."""
EXCHANGE_SECONDS: Final = 5.0
"""A command sends its request immediately, and reads the answer immediately."""
MAX_CONNECTIONS: Final = 8
BACKLOG: Final = 8
_UCRED: Final = struct.Struct("iII")
"""struct ucred of unix(7): pid, uid, gid."""


class ControlServer:
    """Listens from `start` to `stop`."""

    def __init__(
        self, path: Path, answer: Callable[[Fields], Fields], failed: Callable[[Fields, Exception], str]
    ) -> None:
        """`answer` must not block. If it raises, `failed` reports the error and returns the text for the client."""
        self._path = path
        self._answer = answer
        self._failed = failed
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
        writer.write(self._respond(parse_line(await reader.readline())))
        await writer.drain()

    def _respond(self, request: Fields | None) -> bytes:
        if request is None:
            return encode_line({"ok": False, "why": "expected one JSON object on one line"})
        try:
            return encode_line(self._answer(request))
        except Exception as error:  # noqa: BLE001 - a command must not end the process
            return encode_line({"ok": False, "why": self._failed(request, error)})


def _is_owner(sock: socket.socket) -> bool:
    _, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return uid in {0, os.geteuid()}
