"""The log: one line for each event on standard error, as text on a terminal, and else as JSON.

Logging never raises and never blocks, even if the disk is full or nobody reads the output.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import select
import threading
import time
import traceback
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from cmkms.monitoring.compat import FORMER_EVENTS

_STDERR_FD: Final = 2

_LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40, "critical": 50, "none": 50}
"""`none`: only errors that end signing."""

_COLOURS: Final = {"debug": "2", "info": "32", "warning": "33", "error": "1;31", "critical": "1;31"}
"""ECMA-48, Select Graphic Rendition."""

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
"""Characters that could start a new line or control a terminal. Some texts come from other machines."""

_CONTROL_IN_TRACEBACK: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")

_VOTE_FIELDS: Final = frozenset({"type", "hrs", "height", "round", "step"})
"""Fields for programs. People see them as one: `signed prevote 1234567/0`."""

# json.dumps with options builds an encoder at each call; this one is built once (hot path).
_as_json: Final = json.JSONEncoder(separators=(",", ":"), default=str).encode

_SECRET_NAME: Final = re.compile("private|secret|seed|priv_?key|passw|passphrase|mnemonic|token", re.IGNORECASE)

_SHOWN_BYTES: Final = 4
"""Bytes of a value that are shown: enough to compare two hashes, and useless for an attack on a 32-byte key."""

_PIECE_BYTES: Final = 4096
"""The largest write. After poll(), Linux accepts PIPE_BUF (4096) bytes in a pipe or stream socket without blocking."""

_MAX_BUFFER_BYTES: Final = 128 * 1024
"""Bytes that are kept for a slow reader."""

_MAX_LINE_CHARS: Final = 16 * 1024
"""Longer lines are cut. The longest normal line is a traceback of a few KiB."""


class _Sink:
    """The output of the log, its format and its level.

    Nothing waits for a reader (a stalled collector, a terminal stopped by ^S, a full disk), because the signer must
    continue. Lines that do not fit are lost, and a later line counts them.
    """

    def __init__(self, level: str, log_format: str, fd: int) -> None:
        self.level = _LEVELS[level]
        if log_format == "auto":
            log_format = "console" if os.isatty(fd) else "json"
        self._json, self._colours = log_format == "json", log_format == "console"
        self._fd = fd
        self._buffer = b""
        self._lost = 0
        # Re-entrant: a signal handler that logs may interrupt a write of its own thread.
        self._lock = threading.RLock()
        self._poll = select.poll()
        self._poll.register(fd, select.POLLOUT)
        self._second = -1
        self._time_prefix = ""

    def write(self, level: str, event: str, fields: dict[str, object]) -> None:
        """Write one line. Never raises."""
        try:
            line = self._line(level, event, fields)
        except Exception as error:  # noqa: BLE001 - any object may be in an event, and its __str__ may do anything
            line = self._line("error", "a log line could not be rendered", {"error": type(error).__name__})
        with self._lock:
            self._flush()
            if self._lost:
                line = f"{self._line('warning', 'log lines were lost', {'lost': self._lost})}\n{line}"
            data = line[:_MAX_LINE_CHARS].encode("utf-8", "backslashreplace") + b"\n"
            if len(self._buffer) + len(data) > _MAX_BUFFER_BYTES:
                self._lost += 1
            else:
                self._buffer, self._lost = self._buffer + data, 0
            self._flush()

    def render(self, level: str, event: str, fields: dict[str, object]) -> str:
        """Return a line of JSON; empty if the log has another format."""
        return self._line(level, event, fields) if self._json else ""

    def _flush(self) -> None:
        """Write as much as the reader accepts without blocking."""
        try:
            while self._buffer and self._poll.poll(0):
                self._buffer = self._buffer[os.write(self._fd, self._buffer[:_PIECE_BYTES]) :]
        except (OSError, RuntimeError):
            # The reader is gone, the disk is full, the descriptor is closed, or a signal handler polls, too
            # (RuntimeError).
            self._lost += self._buffer.count(b"\n")
            self._buffer = b""

    def _line(self, level: str, event: str, fields: dict[str, object]) -> str:
        cause = fields.pop("exc_info", None)
        redacted = {name: _redact(name, value) for name, value in fields.items()}
        if isinstance(cause, BaseException):
            # Without local variables, which may contain a key.
            redacted["exception"] = "".join(traceback.format_exception(cause)).rstrip()
        if self._json:
            return _as_json({"ts": self._now(), "level": level, "event": event} | redacted)
        return self._as_text(level, event, redacted)

    def _as_text(self, level: str, event: str, fields: dict[str, object]) -> str:
        stack = fields.pop("exception", None)
        hidden = _VOTE_FIELDS if fields.keys() >= _VOTE_FIELDS else ()
        if hidden:
            event = f"{event} {fields['type']} {fields['height']}/{fields['round']}"
        shown = [f"{key}={_quoted(_escape(str(value)))}" for key, value in fields.items() if key not in hidden]
        name, event = f"[{level:8}]", _escape(event)
        if self._colours:
            name, event = f"\x1b[{_COLOURS[level]}m{name}\x1b[0m", f"\x1b[1m{event}\x1b[0m"
        line = " ".join([self._now(), name, event, *shown])
        return line if stack is None else f"{line}\n{_CONTROL_IN_TRACEBACK.sub('?', str(stack))}"

    def _now(self) -> str:
        """Return the time, RFC 3339 in UTC. The part up to the second is made once a second (hot path)."""
        second, ns = divmod(time.time_ns(), 1_000_000_000)
        if second != self._second:
            self._time_prefix = time.strftime("%Y-%m-%dT%H:%M:%S.", time.gmtime(second))
            self._second = second
        return f"{self._time_prefix}{ns // 1_000_000:03d}Z"


@lru_cache(maxsize=1024)
def _is_secret_name(name: str) -> bool:
    return _SECRET_NAME.search(name) is not None


def _redact(name: str, value: Any) -> Any:
    """Remove secrets that should never have been logged. It does not recognise a text under a harmless name."""
    if _is_secret_name(name):
        return "[redacted]"
    match value:
        case str() | int() | float() | None:
            return value
        case bytes() | bytearray() | memoryview():
            return f"{bytes(value[:_SHOWN_BYTES]).hex().upper()}... ({len(value)} bytes)"
        case Mapping():
            return {str(key): _redact(str(key), one) for key, one in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_redact(name, one) for one in value]
        case _:
            return value


def _escape(text: str) -> str:
    return _CONTROL.sub(lambda found: f"\\x{ord(found[0]):02x}", text)


def _quoted(text: str) -> str:
    return repr(text) if " " in text or not text else text


_sink = _Sink("info", "auto", _STDERR_FD)


class Log:
    """Logs events. `exc_info`: an error whose stack belongs to the event."""

    def debug(self, event: str, /, **fields: object) -> None:
        self._log("debug", event, fields)

    def info(self, event: str, /, **fields: object) -> None:
        self._log("info", event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        """Log what may cost a vote."""
        self._log("warning", event, fields)

    def error(self, event: str, /, **fields: object) -> None:
        """Log what an operator must check."""
        self._log("error", event, fields)

    def critical(self, event: str, /, **fields: object) -> None:
        """Log what ends signing, here or in the cluster."""
        self._log("critical", event, fields)

    def _log(self, level: str, event: str, fields: dict[str, object]) -> None:
        if _LEVELS[level] >= _sink.level:
            _sink.write(level, event, fields | {"formerly": FORMER_EVENTS[event]} if event in FORMER_EVENTS else fields)


class ChainsLog(Log):
    """Merges the same event of several chains, within one turn of the event loop, into one line."""

    def __init__(self) -> None:
        self._events: dict[tuple[str, str, str], tuple[list[str], dict[str, object]]] = {}

    def _log(self, level: str, event: str, fields: dict[str, object]) -> None:
        chain, others = fields.get("chain"), {name: value for name, value in fields.items() if name != "chain"}
        if not isinstance(chain, str) or _LEVELS[level] > _LEVELS["warning"]:
            super()._log(level, event, fields)
            return
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            super()._log(level, event, fields)
            return
        if not self._events:
            loop.call_soon(self._write)
        self._events.setdefault((level, event, repr(others)), ([], fields))[0].append(chain)

    def _write(self) -> None:
        events, self._events = self._events, {}
        for (level, event, _), (chains, fields) in events.items():
            super()._log(level, event, fields | {"chain": ", ".join(chains)})


def last_line(reason: str) -> str:
    """Return the line with the reason why this process ends, for a JSON log; else empty."""
    return _sink.render("critical", "cmkms ends", {"reason": reason})


def configure_logging(level: str, log_format: str, *, fd: int = _STDERR_FD) -> None:
    """Send all logs of this process and its libraries to `fd`. The last call wins.

    `level` and `log_format` are as in `cmkms.config.settings`.
    """
    global _sink  # noqa: PLW0603 - a process has one log
    _sink = _Sink(level, log_format, fd)
    root = logging.getLogger()
    if not any(isinstance(handler, _LibraryHandler) for handler in root.handlers):
        root.addHandler(_LibraryHandler())
    root.setLevel(logging.WARNING)
    logging.captureWarnings(capture=True)


class _LibraryHandler(logging.Handler):
    """Receives records of the standard library's logging (asyncio, warnings)."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = record.getMessage()
        except Exception as error:  # noqa: BLE001 - a record's arguments may not fit its text
            text = f"a log record could not be formatted: {type(error).__name__}"
        fields: dict[str, object] = {"logger": record.name}
        if record.exc_info:
            fields["exc_info"] = record.exc_info[1]
        Log()._log(record.levelname.lower(), text, fields)  # noqa: SLF001 - the level is known by name only
