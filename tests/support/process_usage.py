"""Read the resources that a running process uses from /proc."""

import os
from pathlib import Path


def cpu_seconds(*pids):
    """Return the total CPU time of the processes' live threads, which the scheduler counts in nanoseconds."""
    stats = (stat for pid in pids for stat in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(stat.read_text().split()[0]) for stat in stats) / 1e9


def resident_megabytes(pid):
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def count_descriptors(pid):
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


def count_threads(pid):
    return sum(1 for _ in Path(f"/proc/{pid}/task").iterdir())
