"""An append-only JSON Lines log of sign requests and replies, which several processes can write at once.

Each line is a single `O_APPEND` write, so lines never interleave and are not lost if the writer is killed. The
recorder does not validate observations, and it never drops data silently: a short write or failed sync raises an error.
"""

import json
import os
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from judge.observation import Observation
from judge.replies import describe

__all__ = ["LINE_LIMIT_BYTES", "Recorder", "Recording", "read_observations", "read_recording"]

LINE_LIMIT_BYTES: Final = 1 << 20
"""Maximum line length. Even two hex copies of the largest vote extension that a node sends are far shorter."""

_VERSION: Final = 1
_SYNC_SECONDS: Final = 0.5
"""The sync interval, which bounds the data lost in a power failure. Killing the process loses nothing."""

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class Recorder:
    """A callable that appends observations to a file. Close it, or use it as a context manager.

    It first writes a header line that identifies its clock by the host's boot ID, because `CLOCK_MONOTONIC` times are
    comparable only within one boot of one host. A background thread syncs the file twice a second.
    """

    def __init__(self, path: Path) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._closed = threading.Event()
        self._unsynced = False
        self._sync_error: OSError | None = None
        size = os.fstat(self._fd).st_size
        if size and os.pread(self._fd, 1, size - 1) != b"\n":
            self._write(b"\n")  # terminate the torn line of a writer that was killed
        header = {"recording": _VERSION, "clock": _clock_name(), "pid": os.getpid(), "wall_clock": time.time()}
        self._write(_encode_line(header))
        self._sync_thread = threading.Thread(target=self._sync_periodically, name="recorder", daemon=True)
        self._sync_thread.start()

    def __call__(self, observation: Observation) -> None:
        """Append an observation.

        Raises:
            ValueError: If the line would exceed `LINE_LIMIT_BYTES`.
            OSError: If the write is incomplete or an earlier sync failed.
        """
        line = _encode_line(observation.fields() | describe(observation))
        if len(line) > LINE_LIMIT_BYTES:
            raise ValueError(f"observation is too long ({len(line)} > {LINE_LIMIT_BYTES} bytes)")
        if self._sync_error is not None:
            raise self._sync_error
        self._write(line)

    def close(self) -> None:
        """Sync and close the file, raising `OSError` if a sync failed. This is idempotent."""
        if self._closed.is_set():
            return
        self._closed.set()
        self._sync_thread.join()
        try:
            os.fsync(self._fd)
        finally:
            os.close(self._fd)
        if self._sync_error is not None:
            raise self._sync_error

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _write(self, line: bytes) -> None:
        written = os.write(self._fd, line)
        self._unsynced = True
        if written != len(line):
            raise OSError(f"recorder wrote {written} of {len(line)} bytes: the recording is incomplete")

    def _sync_periodically(self) -> None:
        while not self._closed.wait(_SYNC_SECONDS):
            if self._unsynced:
                self._unsynced = False
                try:
                    os.fsync(self._fd)
                except OSError as error:
                    self._sync_error = error
                    return


@dataclass(frozen=True, slots=True)
class Recording:
    """The contents of a recording.

    `torn` counts the lines that killed writers left unfinished, and `clocks` names the clocks of the observations.
    """

    observations: tuple[Observation, ...]
    torn: int
    clocks: frozenset[str]


def read_recording(path: Path) -> Recording:
    """Read an entire recording. Errors are the same as for `read_observations`."""
    reader = _RecordingReader(path)
    observations = tuple(reader.observations())
    clocks = frozenset(observation.clock for observation in observations)
    return Recording(observations, reader.torn, clocks)


def read_observations(path: Path) -> Iterator[Observation]:
    """Yield the observations of a recording in the order they were written.

    A torn line at the end of the file or just before a header was left by a killed writer, and is skipped.

    Raises:
        ValueError: If any other line is not an observation. The message includes the line number.
    """
    return _RecordingReader(path).observations()


class _RecordingReader:
    """A line-by-line reader that counts torn lines."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._clock = ""
        self.torn = 0

    def observations(self) -> Iterator[Observation]:
        # A malformed line is an error unless a header follows it, which shows that its writer was killed.
        pending_error: ValueError | None = None
        with self._path.open("rb") as file:
            read_line = partial(file.readline, LINE_LIMIT_BYTES + 1)
            for number, line in enumerate(iter(read_line, b""), start=1):
                if not line.endswith(b"\n"):
                    if len(line) > LINE_LIMIT_BYTES:
                        raise ValueError(f"{self._path}, line {number}: longer than {LINE_LIMIT_BYTES} bytes")
                    self.torn += 1
                    return
                if self._consume_header(line):
                    if pending_error is not None:
                        self.torn += 1
                        pending_error = None
                    continue
                if pending_error is not None:
                    raise pending_error
                try:
                    yield Observation.from_json(line.decode()).with_clock(self._clock)
                except (ValueError, KeyError, TypeError, AttributeError) as error:
                    pending_error = ValueError(f"{self._path}, line {number}: invalid observation: {error}")
        if pending_error is not None:
            raise pending_error

    def _consume_header(self, line: bytes) -> bool:
        """Return True if `line` is a recorder's header, and use its clock for the lines that follow."""
        if not line.startswith(b'{"recording":'):
            return False
        try:
            header = json.loads(line)
            version = header["recording"]
            self._clock = str(header["clock"])
        except ValueError, KeyError:
            return False
        if version != _VERSION:
            raise ValueError(f"{self._path}: unsupported recording version {version}, expected {_VERSION}")
        return True


def _encode_line(fields: Mapping[str, object]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _clock_name() -> str:
    return f"CLOCK_MONOTONIC of boot {_BOOT_ID.read_text().strip()}"
