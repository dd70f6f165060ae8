"""Read the resources that a running process uses from /proc."""

import re
from pathlib import Path


def cpu_seconds(*pids):
    """Return the total CPU time of the processes' live threads, which the scheduler counts in nanoseconds."""
    stats = (stat for pid in pids for stat in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(stat.read_text().split()[0]) for stat in stats) / 1e9


def resident_megabytes(pid):
    return _megabytes(pid, "VmRSS")


def anonymous_megabytes(pid):
    """Return the resident memory that no file backs. The kernel may evict the rest, which could hide a leak."""
    return _megabytes(pid, "RssAnon")


def _megabytes(pid, field):
    kibibytes = re.search(rf"(?m)^{field}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]
    return int(kibibytes) * 1024 / 1e6


def count_descriptors(pid):
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


def count_threads(pid):
    return sum(1 for _ in Path(f"/proc/{pid}/task").iterdir())
