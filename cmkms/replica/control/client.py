"""Client for a running replica's control socket, with a timeout and a limit on the reply size."""

import os
import socket
import time
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.common.systemd import how_to_start
from cmkms.config.home import as_user
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control.codec import decode_reply, encode_request
from cmkms.replica.control.requests import AnyRequest, Request
from cmkms.replica.control.socket_path import short_name

TIMEOUT_SECONDS: Final = 5.0
"""Socket timeout. A replica replies within milliseconds unless its disk hangs."""
MAX_ANSWER_BYTES: Final = 16 * 1024 * 1024
"""Upper bound on a reply. The status of 2,048 chains, the most that a replica serves, takes 7 to 8 MB."""
_CHUNK: Final = 65536
_RETRY_SECONDS: Final = 0.05


class NotRunningError(UnavailableError):
    """Nothing is listening on the control socket, as opposed to a replica that is unresponsive."""


def _connect(sock: socket.socket, name: str) -> None:
    """Connect to the socket file, retrying during an in-process restart of the replica.

    Raises:
        OSError: If the connection fails.
    """
    try:
        sock.connect(name)
    except ConnectionRefusedError:
        # A replica touches the file just before it restarts, so a recent modification time means that it will be back.
        seconds_since_touch = time.time() - Path(name).stat().st_mtime
        if not 0 <= seconds_since_touch < TIMEOUT_SECONDS:
            raise
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while sock.connect_ex(name) != 0:
            if time.monotonic() > deadline:
                raise
            time.sleep(_RETRY_SECONDS)


def _exchange(path: Path, request: AnyRequest) -> bytes:
    reply = b""
    with short_name(path) as name, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(TIMEOUT_SECONDS)
        _connect(sock, name)
        sock.sendall(encode_request(request))
        while len(reply) <= MAX_ANSWER_BYTES and (chunk := sock.recv(_CHUNK)):
            reply += chunk
    return reply


def call[Reply: Struct](path: Path, request: Request[Reply]) -> Reply:
    """Send a request to the socket at `path` and return the reply.

    Raises:
        OperatorError: If the replica refuses the request.
        UnavailableError: If no replica responds, or the reply is unusable.
    """
    try:
        try:
            reply = _exchange(path, request)
        except ConnectionResetError, BrokenPipeError:
            reply = _exchange(path, request)  # The replica hung up without reading, as in a restart.
    except FileNotFoundError, ConnectionRefusedError:
        raise NotRunningError(
            f"no replica is running in this home directory (cannot connect to {path}); "
            f"{how_to_start(path.parent.parent)}, or pass the correct --home"
        ) from None
    except PermissionError:
        raise OperatorError(
            f"{path}: permission denied for user {os.geteuid()}; run {as_user(path.parent.stat().st_uid)}"
        ) from None
    except OSError as error:
        raise UnavailableError(
            f"{path}: the replica did not respond ({error.strerror or error}); the command may still have taken "
            "effect, so check the replica's log before retrying"
        ) from None
    try:
        return decode_reply(reply, request.reply_type())
    except ValueError:
        raise UnavailableError(
            f"{path}: the reply is not compatible with this release of cmkms; use the release that started the replica"
        ) from None
