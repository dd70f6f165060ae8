"""Structured logging to standard error: one line per event, as text on a terminal and as JSON otherwise.

Logging never raises or blocks, even if the disk is full or nobody is reading the output.
"""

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

from cmkms.common.systemd import is_journal, with_priority
from cmkms.config.model import LogFormat
from cmkms.config.shortening import shorten

_STDERR_FD: Final = 2

_LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40, "critical": 50, "none": 50}
"""Numeric log levels. Even "none" still logs the critical errors that stop signing."""

_COLORS: Final = {"debug": "2", "info": "32", "warning": "33", "error": "1;31", "critical": "1;31"}
"""ANSI color codes (ECMA-48 Select Graphic Rendition), by level."""

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
"""Characters that could inject a log line or control a terminal. Some logged text comes from other hosts."""

_CONTROL_IN_TRACEBACK: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")

_VOTE_FIELDS: Final = frozenset({"type", "hrs", "height", "round", "step"})
"""Machine-readable vote fields. The text format merges them into the event, as in `signed prevote 1234567/0`."""

# `json.dumps` with options builds a new encoder on every call, so build one up front for this hot path.
_as_json: Final = json.JSONEncoder(separators=(",", ":"), default=str).encode

_SECRET_NAME: Final = re.compile("private|secret|seed|priv_?key|passw|passphrase|mnemonic|token", re.IGNORECASE)

_SHOWN_BYTES: Final = 4
"""Leading bytes shown of a binary value: enough to compare two hashes, but useless for attacking a 32-byte key."""

_PIECE_BYTES: Final = 4096
"""Maximum size of one write. After `poll`, Linux accepts `PIPE_BUF` bytes on a pipe or socket without blocking."""

_MAX_BUFFER_BYTES: Final = 128 * 1024
"""Maximum number of bytes buffered for a slow reader."""

_MAX_LINE_CHARS: Final = 16 * 1024
"""Longer lines are truncated. The longest normal line is a traceback of a few KiB."""


class _Sink:
    """The log's destination, format and level.

    We never wait for the reader, because signing must continue despite a stalled collector, a terminal paused with
    Ctrl-S or a full disk. Lines that do not fit in the buffer are dropped, and a later line reports how many.
    """

    def __init__(self, level: str, log_format: str, fd: int) -> None:
        self.level = _LEVELS[level]
        if log_format == LogFormat.AUTO:
            log_format = LogFormat.CONSOLE if os.isatty(fd) else LogFormat.JSON
        self._json = log_format == LogFormat.JSON
        self._colors = log_format == LogFormat.CONSOLE
        self._fd = fd
        self._is_journal = is_journal(fd)
        self._buffer = b""
        self._lost_lines = 0
        # Reentrant, because a signal handler that logs may interrupt a write on the same thread.
        self._lock = threading.RLock()
        self._poll = select.poll()
        self._poll.register(fd, select.POLLOUT)
        self._second = -1
        self._time_prefix = ""

    def write(self, level: str, event: str, fields: dict[str, object]) -> None:
        """Write one line. Never raises."""
        try:
            line = self._line(level, event, fields)
        except Exception as error:  # noqa: BLE001 - a field's `__str__` may raise anything
            level = "error"
            line = self._line(level, "a log line could not be rendered", {"error": type(error).__name__})
        with self._lock:
            self._flush()
            data = self._encode(level, line)
            if self._lost_lines:
                notice = self._line("warning", "log lines were lost", {"lost": self._lost_lines})
                data = self._encode("warning", notice) + data
            if len(self._buffer) + len(data) > _MAX_BUFFER_BYTES:
                self._lost_lines += 1
            else:
                self._buffer += data
                self._lost_lines = 0
            self._flush()

    def render(self, level: str, event: str, fields: dict[str, object]) -> str:
        """Return the event as a line of JSON, or an empty string if the log uses another format."""
        return self._line(level, event, fields) if self._json else ""

    def _encode(self, level: str, line: str) -> bytes:
        text = f"{line[:_MAX_LINE_CHARS]}\n"
        return (with_priority(level, text) if self._is_journal else text).encode("utf-8", "backslashreplace")

    def _flush(self) -> None:
        """Write as much as the reader will accept without blocking."""
        try:
            while self._buffer and self._poll.poll(0):
                written = os.write(self._fd, self._buffer[:_PIECE_BYTES])
                self._buffer = self._buffer[written:]
        except OSError, RuntimeError:
            # The reader is gone, the disk is full, the descriptor is closed, or a signal handler is polling
            # concurrently (`RuntimeError`).
            self._lost_lines += self._buffer.count(b"\n")
            self._buffer = b""

    def _line(self, level: str, event: str, fields: dict[str, object]) -> str:
        cause = fields.pop("exc_info", None)
        redacted = {name: _redact(name, value) for name, value in fields.items()}
        if isinstance(cause, BaseException):
            # Omit local variables, which may hold a key.
            redacted["exception"] = "".join(traceback.format_exception(cause)).rstrip()
        if self._json:
            return _as_json({"ts": self._now(), "level": level, "event": shorten(event), **redacted})
        return self._as_text(level, event, redacted)

    def _as_text(self, level: str, event: str, fields: dict[str, object]) -> str:
        stack = fields.pop("exception", None)
        is_vote = fields.keys() >= _VOTE_FIELDS
        hidden = _VOTE_FIELDS if is_vote else ()
        if is_vote:
            event = f"{event} {fields['type']} {fields['height']}/{fields['round']}"
        pairs = [f"{key}={_quoted(_escape(str(value)))}" for key, value in fields.items() if key not in hidden]
        level_tag = f"[{level:8}]"
        event = _escape(shorten(event))
        if self._colors:
            level_tag = f"\x1b[{_COLORS[level]}m{level_tag}\x1b[0m"
            event = f"\x1b[1m{event}\x1b[0m"
        line = " ".join([self._now(), level_tag, event, *pairs])
        return line if stack is None else f"{line}\n{_CONTROL_IN_TRACEBACK.sub('?', str(stack))}"

    def _now(self) -> str:
        """Return the current time in RFC 3339 UTC. This is a hot path, so the prefix is cached for each second."""
        second, ns = divmod(time.time_ns(), 1_000_000_000)
        if second != self._second:
            self._time_prefix = time.strftime("%Y-%m-%dT%H:%M:%S.", time.gmtime(second))
            self._second = second
        return f"{self._time_prefix}{ns // 1_000_000:03d}Z"


@lru_cache(maxsize=1024)
def _is_secret_name(name: str) -> bool:
    return _SECRET_NAME.search(name) is not None


def _redact(name: str, value: Any) -> Any:
    """Redact secrets that were logged by mistake. A secret string under an innocent field name is not caught."""
    if _is_secret_name(name):
        return "[redacted]"
    match value:
        case str():
            return shorten(value)
        case int() | float() | None:
            return value
        case bytes() | bytearray() | memoryview():
            return f"{bytes(value[:_SHOWN_BYTES]).hex().upper()}... ({len(value)} bytes)"
        case Mapping():
            return {str(key): _redact(str(key), item) for key, item in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_redact(name, item) for item in value]
        case _:
            return value


def _escape(text: str) -> str:
    return _CONTROL.sub(lambda found: f"\\x{ord(found[0]):02x}", text)


def _quoted(text: str) -> str:
    return repr(text) if " " in text or not text else text


_sink = _Sink("info", "auto", _STDERR_FD)


class Log:
    """A structured logger. Pass an exception as `exc_info` to attach its traceback to the event."""

    def debug(self, event: str, /, **fields: object) -> None:
        self._log("debug", event, fields)

    def info(self, event: str, /, **fields: object) -> None:
        self._log("info", event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        """Log a problem that may cause a missed vote."""
        self._log("warning", event, fields)

    def error(self, event: str, /, **fields: object) -> None:
        """Log a problem that an operator must investigate."""
        self._log("error", event, fields)

    def critical(self, event: str, /, **fields: object) -> None:
        """Log a problem that stops signing, on this replica or in the whole cluster."""
        self._log("critical", event, fields)

    def _log(self, level: str, event: str, fields: dict[str, object]) -> None:
        if _LEVELS[level] >= _sink.level:
            _sink.write(level, event, fields)


class ChainsLog(Log):
    """A `Log` that merges identical events from several chains, within one event loop iteration, into one line."""

    def __init__(self) -> None:
        self._events: dict[tuple[str, str, str], tuple[list[str], dict[str, object]]] = {}
        """The chains and fields of each unwritten event, by its level, text and fields other than the chain."""

    def _log(self, level: str, event: str, fields: dict[str, object]) -> None:
        """Defer the event to the end of this loop iteration. Errors and events without a chain are written at once."""
        chain = fields.get("chain")
        if not isinstance(chain, str) or _LEVELS[level] > _LEVELS["warning"]:
            super()._log(level, event, fields)
            return
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # This is a worker thread, or the loop has ended.
            super()._log(level, event, fields)
            return
        if not self._events:
            loop.call_soon(self._write)
        other_fields = {name: value for name, value in fields.items() if name != "chain"}
        identity = level, event, repr(other_fields)
        chains, _ = self._events.setdefault(identity, ([], fields))
        chains.append(chain)

    def _write(self) -> None:
        events = self._events
        self._events = {}
        for (level, event, _), (chains, fields) in events.items():
            super()._log(level, event, fields | {"chain": ", ".join(chains)})


def last_line(reason: str) -> str:
    """Return the final log line that explains why the process is exiting. Empty unless the log format is JSON."""
    return _sink.render("critical", "cmkms is exiting", {"reason": reason})


def configure_logging(level: str, log_format: str, *, fd: int = _STDERR_FD) -> None:
    """Send all logs from this process and its libraries to `fd`. The last call wins.

    `level` and `log_format` take the values described in `cmkms.config.settings`.
    """
    global _sink  # noqa: PLW0603 - there is one log per process
    _sink = _Sink(level, log_format, fd)
    root = logging.getLogger()
    if not any(isinstance(handler, _LibraryHandler) for handler in root.handlers):
        root.addHandler(_LibraryHandler())
    root.setLevel(logging.WARNING)
    logging.captureWarnings(capture=True)


class _LibraryHandler(logging.Handler):
    """Forwards records from the standard `logging` module, such as those from asyncio and `warnings`."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = record.getMessage()
        except Exception as error:  # noqa: BLE001 - the arguments may not match the format string
            text = f"a log record could not be formatted: {type(error).__name__}"
        fields: dict[str, object] = {"logger": record.name}
        if record.exc_info:
            fields["exc_info"] = record.exc_info[1]
        Log()._log(record.levelname.lower(), text, fields)  # noqa: SLF001 - we have only the level's name
