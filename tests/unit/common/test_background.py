"""Blocking calls on background threads."""

import re
import threading
from pathlib import Path

from cmkms.common.background import in_background
from tests.support.timeouts import within

CALLS = 100
STACK_KB = 8192


def address_space_kb():
    return int(re.search(r"VmSize:\s*(\d+)", Path("/proc/self/status").read_text())[1])


def fail():
    raise OSError


def test_failed_call_does_not_keep_its_stack():
    previous_size = threading.stack_size(STACK_KB * 1024)
    try:
        before = address_space_kb()
        errors = [in_background("test", fail).exception(within(5)) for _ in range(CALLS)]
    finally:
        threading.stack_size(previous_size)
    assert all(isinstance(error, OSError) for error in errors)
    # The allocator may reserve 64 MB for each of the few threads that overlap.
    assert address_space_kb() - before < CALLS * STACK_KB * 0.75
