"""Sends a request to the running replica of a home, through its control socket. Limited in size and time."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path
from typing import Final, NoReturn

from cmkms.common.systemd import start_command
from cmkms.config.home import as_user
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control import UNKNOWN_BEFORE, UNKNOWN_REQUEST, Fields, encode_line, parse_line, short_name

TIMEOUT_SECONDS: Final = 5.0
"""A replica answers within milliseconds, unless its disk hangs."""
MAX_ANSWER_BYTES: Final = 4 * 1024 * 1024
"""A status of a thousand chains has about 2 MiB."""
_CHUNK: Final = 65536
_RETRY_SECONDS: Final = 0.05
_OTHER_RELEASE: Final = "the running replica is of another release, and"
_REMEDY: Final = "Use the cmkms that started it, or restart it with this one"


class NotRunningError(UnavailableError):
    """No replica listens on the control socket, as opposed to one that does not respond."""


class UnknownRequestError(OperatorError):
    """The running replica is of a release that does not know the request."""


class _Answer(Fields):
    """The answer of a replica. One of another release may lack fields that a command needs."""

    def __missing__(self, name: str) -> NoReturn:
        raise UnavailableError(f"{_OTHER_RELEASE} does not report {name!r}. {_REMEDY}")


def _connect(sock: socket.socket, name: str) -> None:
    """Connect to the socket file, and wait for a replica that is restarting within its process. Raises OSError."""
    try:
        sock.connect(name)
    except ConnectionRefusedError:
        if not 0 <= time.time() - Path(name).stat().st_mtime < TIMEOUT_SECONDS:
            raise
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while sock.connect_ex(name):
            if time.monotonic() > deadline:
                raise
            time.sleep(_RETRY_SECONDS)


def _exchange(path: Path, request: Fields) -> bytes:
    answer = b""
    with short_name(path) as name, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(TIMEOUT_SECONDS)
        _connect(sock, name)
        sock.sendall(encode_line(request))
        while len(answer) <= MAX_ANSWER_BYTES and (more := sock.recv(_CHUNK)):
            answer += more
    return answer


def control(path: Path, request: Fields) -> Fields:
    """Send a request and return the answer. Raises UnavailableError if no replica answers, OperatorError if it
    refuses.
    """
    try:
        try:
            answer = _exchange(path, request)
        except (ConnectionResetError, BrokenPipeError):
            answer = _exchange(path, request)  # The replica closed the socket without reading, as when it restarts.
    except (FileNotFoundError, ConnectionRefusedError):
        raise NotRunningError(
            f"no replica is running in this home directory, or its release is too old ({path} does not answer). Run "
            f"`{start_command(path.parent.parent)}`, or give the right --home"
        ) from None
    except PermissionError:
        raise OperatorError(
            f"{path}: permission denied for user {os.geteuid()}. Run {as_user(path.parent.stat().st_uid)}"
        ) from None
    except OSError as error:
        raise UnavailableError(
            f"{path}: the replica did not answer ({error.strerror or error}). Check its log, then run the "
            f"command again. It may have worked already"
        ) from None
    fields = parse_line(answer)
    if fields is None:
        raise UnavailableError(
            f"{path}: the answer is not from a cmkms of this release. Use the cmkms that started the replica"
        )
    if fields.get("ok") is not True:
        why = str(fields.get("why", "the replica refused, and gave no reason"))
        if fields.get("code") == UNKNOWN_REQUEST or why.endswith(UNKNOWN_BEFORE):
            raise UnknownRequestError(f"{_OTHER_RELEASE} does not know this command. {_REMEDY}")
        raise OperatorError(why)
    return _Answer(fields)
