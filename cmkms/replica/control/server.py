"""Server side of the control socket. Each connection carries one JSON request and one JSON reply.

The size of a request, the time that a client may take and the number of connections are all bounded. Requests for the
status, which is expensive, wait their turn without holding up any others. `replica/commands/dispatch.py` routes
requests to their handlers.
"""

import asyncio
import contextlib
import os
import select
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.common.pacer import paced
from cmkms.common.report_queue import ReportQueue
from cmkms.common.steps import Steps, as_steps
from cmkms.core.errors import OperatorError, TryAgainError
from cmkms.replica.control.codec import UnknownRequestError, decode_request, encode_reply, encode_request
from cmkms.replica.control.replies import BUSY, TRY_AGAIN, UNKNOWN_REQUEST, Refusal
from cmkms.replica.control.requests import AnyRequest, GetStatus
from cmkms.replica.control.socket_path import short_name

MAX_LINE_BYTES: Final = 64 * 1024
"""Upper bound on a request. A plan for five members takes 2 KiB."""
CLIENT_SECONDS: Final = 5.0
"""How long a client may take to send its request, and again to read the reply."""
MAX_CONNECTIONS: Final = 64
"""Upper bound on open connections, so that clients cannot use up our file descriptors. Any more are told to wait."""
BACKLOG: Final = 128
_BUSY_REPLY: Final = encode_reply(Refusal("the replica is busy with too many other commands; try again", BUSY))
_STATUS_REQUEST: Final = encode_request(GetStatus())
_UCRED: Final = struct.Struct("iII")
"""`struct ucred` from unix(7): pid, uid, gid."""


Handle = Callable[[AnyRequest], Struct | Steps[Struct]]
"""Executes a request without blocking, and in steps if that can take long, or raises `OperatorError` to refuse it."""
ReportFailure = Callable[[AnyRequest, Exception], Exception]
"""Reports an unexpected handler error, and returns a version of it that is safe to show the client."""


def respond(line: bytes, handle: Handle, report: ReportFailure) -> Steps[bytes]:
    """Return the reply to a request line. Every error becomes a refusal, so no request can crash the process."""
    try:
        request = decode_request(line)
    except UnknownRequestError as error:
        return encode_reply(Refusal(str(error), UNKNOWN_REQUEST))
    except OperatorError as error:
        return encode_reply(Refusal(str(error)))
    try:
        reply = yield from as_steps(handle(request))
        return encode_reply(reply)
    except TryAgainError as error:
        return encode_reply(Refusal(str(error), TRY_AGAIN))
    except OperatorError as error:
        return encode_reply(Refusal(str(error)))
    except Exception as error:  # noqa: BLE001 - a command must not crash the process
        return encode_reply(Refusal(str(report(request, error))))


class ControlServer:
    """Serves the control socket between `start` and `stop`."""

    def __init__(self, path: Path, handle: Handle, report: ReportFailure) -> None:
        self._path = path
        self._handle = handle
        self._report = report
        self._server: asyncio.Server | None = None
        self._connection_count = 0
        self._statuses = ReportQueue[bytes | None]()

    async def start(self) -> None:
        """Start listening. We hold the home directory's lock, so any existing socket file is stale and is replaced.

        Raises:
            OSError: If the socket cannot be created.
        """
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with short_name(self._path) as name:
                self._path.unlink(missing_ok=True)
                sock.bind(name)
            self._path.chmod(0o600)
            # Clients take a recent modification time to mean a restart, and would wait for us even if we were killed.
            os.utime(self._path, (0, 0))
            sock.listen(BACKLOG)
            sock.setblocking(False)  # noqa: FBT003 - the socket API takes it positionally
            # The loop must not look up the socket's name, whose descriptor may belong to another file by now.
            self._server = await asyncio.start_unix_server(
                self._serve, sock=sock, limit=MAX_LINE_BYTES, backlog=BACKLOG, cleanup_socket=False
            )
        except BaseException:
            sock.close()
            raise

    async def stop(self, *, is_restarting: bool = False) -> None:
        """Stop listening. For an in-process restart, touch the socket file so that clients wait for us."""
        with contextlib.suppress(OSError):
            if is_restarting:
                os.utime(self._path)
            else:
                self._path.unlink()
        if self._server is not None:
            self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connection_count += 1
        try:
            if not _is_owner_or_root(writer.get_extra_info("socket")):
                return
            if self._connection_count > MAX_CONNECTIONS:
                writer.write(_BUSY_REPLY)
            else:
                await self._exchange(reader, writer)
        except OSError, TimeoutError, ValueError:
            writer.transport.abort()  # Closing would wait for a client that does not read.
        finally:
            self._connection_count -= 1
            writer.close()

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(CLIENT_SECONDS):
            line = await reader.readline()
        steps = respond(line, self._handle, self._report)
        if line == _STATUS_REQUEST:
            reply = await self._statuses.build(line, _unless_left(writer, steps))
        else:
            reply = await paced(steps)
        if reply is not None and not writer.is_closing():
            writer.write(reply)
            async with asyncio.timeout(CLIENT_SECONDS):
                await writer.drain()


def _unless_left(writer: asyncio.StreamWriter, steps: Steps[bytes]) -> Steps[bytes | None]:
    """Build a reply, or return None if its client has left by the time of the first step."""
    if _has_left(writer):
        return None
    return (yield from steps)


def _has_left(writer: asyncio.StreamWriter) -> bool:
    """Return True if a client has closed its socket. End-of-file may only mean that it has finished sending."""
    if writer.is_closing():
        return True
    poll = select.poll()
    poll.register(writer.get_extra_info("socket").fileno(), select.POLLHUP)
    return bool(poll.poll(0))


def _is_owner_or_root(sock: socket.socket) -> bool:
    _, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return uid in {0, os.geteuid()}
