"""Client for a running replica's control socket, with a deadline and a limit on the reply size.

A request waits for a replica that is busy, starting or restarting, and is repeated only if the replica has certainly
not read it. Only `NotRunningError` says that the replica is stopped. Any other failure leaves that open.
"""

import math
import os
import socket
import time
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.common.systemd import how_to_start
from cmkms.config.home import Home, as_user
from cmkms.config.invitation import pending_join
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control.codec import BusyError, decode_reply, encode_request
from cmkms.replica.control.replica_process import find_replica_process
from cmkms.replica.control.requests import AnyRequest, GetSettings, GetStatus, Request
from cmkms.replica.control.socket_path import short_name

TIMEOUT_SECONDS: Final = 15.0
"""The longest that a request waits in all. The status of thousands of chains takes seconds on a loaded host."""
MAX_ANSWER_BYTES: Final = 16 * 1024 * 1024
"""Upper bound on a reply. The status of 2,048 chains, the most that a replica serves, takes 7 to 8 MB."""
_RESTART_SECONDS: Final = 5.0
"""How long an in-process restart may leave the socket closed."""
_CHUNK: Final = 65536
_RETRY_SECONDS: Final = 0.05


class NotRunningError(UnavailableError):
    """No replica is running in the home."""


class NoReplyError(UnavailableError):
    """A replica is running, or may be, but has not replied."""


class _NotReadError(NoReplyError):
    """The replica has not read the request, and may soon be able to."""


def call[Reply: Struct](path: Path, request: Request[Reply], seconds: float = math.inf) -> Reply:
    """Send a request to the socket at `path`, and return the reply. `seconds` can shorten `TIMEOUT_SECONDS`.

    Raises:
        OperatorError: If the replica refuses the request.
        NotRunningError: If the replica is stopped.
        NoReplyError: If it does not reply in time.
        UnavailableError: If the reply is unusable.
    """
    deadline = time.monotonic() + min(seconds, TIMEOUT_SECONDS)
    while True:
        try:
            return _decode(path, _attempt(path, request, deadline), request.reply_type())
        except _NotReadError:
            time.sleep(_RETRY_SECONDS)
            if time.monotonic() + _RETRY_SECONDS >= deadline:
                raise


def _attempt(path: Path, request: AnyRequest, deadline: float) -> bytes:
    """Send a request once, and return the reply's line. Raises the error that describes any failure."""
    try:
        line = _exchange(path, request, deadline)
    except FileNotFoundError:
        raise _explain_absence(path, "it does not exist") from None
    except ConnectionRefusedError:
        raise _explain_absence(path, "nothing is listening on it") from None
    except PermissionError:
        raise OperatorError(
            f"{path}: permission denied for user {os.geteuid()}; run {as_user(path.parent.stat().st_uid)}"
        ) from None
    except BlockingIOError:
        raise _NotReadError(
            f"{path}: the replica is busy or hung, and its queue of connections is full; try again"
        ) from None
    except ConnectionResetError, BrokenPipeError:  # A Unix socket is reset only if it is closed with unread data.
        raise _NotReadError(
            f"{path}: the replica closed the connection without reading the request; try again"
        ) from None
    except TimeoutError:
        raise NoReplyError(
            f"{path}: the replica did not respond in time, so it is overloaded or hung; {_advice(request)}"
        ) from None
    except OSError as error:
        raise NoReplyError(f"{path}: cannot reach the replica: {error.strerror or error}") from None
    if len(line) > MAX_ANSWER_BYTES:
        raise UnavailableError(f"{path}: the reply is larger than {MAX_ANSWER_BYTES // 2**20} MiB")
    if not line.endswith(b"\n"):
        missing = "a complete reply" if line else "a reply"
        raise NoReplyError(f"{path}: the replica closed the connection without {missing}; {_advice(request)}")
    return line


def _advice(request: AnyRequest) -> str:
    """Return what to do about a request that the replica may have read."""
    if isinstance(request, GetStatus | GetSettings):
        return "check its log"
    return "the command may still have taken effect, so check the replica's log before retrying"


def _exchange(path: Path, request: AnyRequest, deadline: float) -> bytes:
    with short_name(path) as name, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(_time_left(deadline))
        sock.connect(name)
        sock.sendall(encode_request(request))
        return _read_line(sock, deadline)


def _read_line(sock: socket.socket, deadline: float) -> bytes:
    """Read up to a newline, or until the connection is closed or the size limit is exceeded."""
    line = bytearray()
    while not line.endswith(b"\n") and len(line) <= MAX_ANSWER_BYTES:
        sock.settimeout(_time_left(deadline))
        chunk = sock.recv(_CHUNK)
        if not chunk:
            break
        line += chunk
    return bytes(line)


def _time_left(deadline: float) -> float:
    seconds = deadline - time.monotonic()
    if seconds <= 0:
        raise TimeoutError
    return seconds


def _decode[Reply: Struct](path: Path, line: bytes, reply_type: type[Reply]) -> Reply:
    try:
        return decode_reply(line, reply_type)
    except BusyError as error:
        raise _NotReadError(f"{path}: {error}") from None
    except ValueError:
        raise UnavailableError(
            f"{path}: the reply is not compatible with this release of cmkms; use the release that started the replica"
        ) from None


def _explain_absence(path: Path, reason: str) -> UnavailableError:
    """Return the error for a socket that takes no connections. The replica is not necessarily stopped."""
    home = Home(path.parent.parent)
    if (pid := find_replica_process(home)) is not None:
        if joining := pending_join(home):
            return UnavailableError(joining.problem)
        return _NotReadError(
            f"the replica is running (process {pid}), but takes no commands at {path}: {reason}. It may still be "
            "loading its keys; check its log"
        )
    if _is_restarting(path):
        return _NotReadError(f"{path}: the replica is restarting; try again")
    return NotRunningError(
        f"no replica is running in this home directory (cannot connect to {path}: {reason}); "
        f"{how_to_start(home.path)}, or pass the correct --home"
    )


def _is_restarting(path: Path) -> bool:
    """Return True if the socket file was touched just now, as it is before a restart. This works across containers."""
    try:
        return 0 <= time.time() - path.stat().st_mtime < _RESTART_SECONDS
    except OSError:
        return False
