"""Diagnose the host: disk write latency, clock synchronization (NTP) and the Python build."""

import ctypes
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from statistics import median
from typing import Final

from cmkms.config.files import is_missing
from cmkms.config.model import NodeConfig
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.recent_writes import SLOW_SYNC_SECONDS
from cmkms.monitoring.times import short_duration
from cmkms.monitoring.verdict import Severity
from cmkms.problems.host import ClockUnsynchronized, DiskUnwritable, PythonTooNew, PythonUnoptimized, WritesSlow

_WRITES: Final = 25
_MAX_SECONDS: Final = 2.0
"""Time limit for all test writes. On a slower disk, fewer samples are enough."""
_RECORD_BYTES: Final = 512
"""The size of a guard record."""

_TIMEX_BYTES: Final = 512
"""Buffer size for `struct timex`, which is 208 bytes on 64-bit hosts. Passing all zeros changes nothing."""
_TIME_ERROR: Final = 5
"""`TIME_ERROR` from <sys/timex.h>, which means that the clock is not synchronized."""

NEWEST_PYTHON: Final = (3, 15)
"""The newest Python version for which releases include packages; see `release/build.sh`."""
_APT_SECONDS: Final = 5.0


def diagnose_machine(config: NodeConfig) -> Iterator[Finding]:
    """Check disk latency, the Python build and clock synchronization. The disk test takes up to two seconds."""
    yield _diagnose_disk(config)
    if not _is_optimized():
        yield Finding.of(Severity.WARNING, "python", PythonUnoptimized())
    yield from _diagnose_next_python()
    if ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES)) == _TIME_ERROR:
        yield Finding.of(Severity.WARNING, "clock", ClockUnsynchronized())
    else:
        yield Finding(Severity.GOOD, "clock", "synchronized")


def _is_optimized() -> bool:
    """Return True if this Python was built with profile-guided optimization, as distribution packages are."""
    arguments: str = sysconfig.get_config_var("CONFIG_ARGS") or ""
    return "--enable-optimizations" in arguments or "'--prefix=/usr'" in arguments


def _diagnose_next_python() -> Iterator[Finding]:
    """Warn if the next system upgrade would install a Python that this release cannot run on."""
    if sys.base_prefix != "/usr":  # This is not the system's Python, so an upgrade leaves it alone.
        return
    try:
        ran = subprocess.run(
            ["apt-cache", "policy", "python3"],  # noqa: S607 - found through PATH, if installed
            capture_output=True,
            text=True,
            timeout=_APT_SECONDS,
            check=False,
            env={**os.environ, "LC_ALL": "C"},
        )
    except OSError, subprocess.TimeoutExpired:
        return
    found = re.search(r"Candidate: (\d+)\.(\d+)", ran.stdout)
    if found and (int(found[1]), int(found[2])) > NEWEST_PYTHON:
        yield Finding.of(Severity.WARNING, "python", PythonTooNew(f"{found[1]}.{found[2]}"))


def _diagnose_disk(config: NodeConfig) -> Finding:
    folder = config.home.path if is_missing(config.home.data_dir) else config.home.data_dir
    times: list[float] = []
    try:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            os.pwrite(file.fileno(), bytes(_RECORD_BYTES), 0)
            os.fsync(file.fileno())
            while len(times) < _WRITES and sum(times) < _MAX_SECONDS:
                started = time.perf_counter()
                os.pwrite(file.fileno(), os.urandom(_RECORD_BYTES), 0)
                os.fdatasync(file.fileno())
                times.append(time.perf_counter() - started)
    except OSError as error:
        return Finding.of(Severity.ERROR, "disk", DiskUnwritable(folder, str(error.strerror)))
    usual = short_duration(median(times))
    longest = short_duration(max(times))
    if median(times) < SLOW_SYNC_SECONDS:
        return Finding(Severity.GOOD, "disk", f"median write latency is {usual} (maximum {longest})")
    return Finding.of(Severity.WARNING, "disk", WritesSlow(usual, longest))
