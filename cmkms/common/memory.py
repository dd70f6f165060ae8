"""Keep a daemon's memory flat, however many connections come and go.

Python and the C library each keep memory that is no longer in use:

- The garbage collector counts objects rather than bytes. When a TLS handshake fails or an HTTP request is malformed,
  our libraries leave a buffer of up to 256 kB in a reference cycle of only a dozen objects.
- glibc shrinks its heap only from the top. Each TLS connection gets such a buffer in another place, and every page that
  was ever touched stays resident.

Having glibc map large buffers separately would not do, because reading a peer's message allocates one too.
"""

import ctypes
import gc
import mmap
import sys
from pathlib import Path
from typing import Final

from cmkms.common.timer import Timer

RELEASE_SECONDS: Final = 30.0
"""The interval at which unused memory is returned to the kernel, which takes less than a millisecond."""
_GROWTH_BYTES: Final = 1024 * 1024
"""The growth in used memory that justifies the pause of a full collection."""
_MAX_NEW_OBJECTS: Final = 50_000
"""With more objects created since startup, as with hundreds of chains, that pause would delay votes too long."""
_GC_THRESHOLDS: Final = (200, 10, 100)
"""A tenth of Python's threshold for young objects, offset by ten times its threshold for the slow, full collections."""

_malloc_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)
"""Only glibc has this function. musl returns free pages unasked."""


def keep_memory_flat(call_later: Timer) -> None:
    """Release unused memory for as long as the event loop behind `call_later` runs. Call this once startup is over."""
    # The objects so far live until exit, so freeze them to keep garbage collection pauses from delaying votes. Votes
    # are already being signed, so do not collect first: that takes tens of milliseconds, and finds next to nothing.
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)
    gc.enable()

    def release(smallest_size: int) -> None:
        """`smallest_size` is the least that the process has used since the last full collection."""
        size = _trim_heap()
        is_collection_quick = sys.getallocatedblocks() < objects_at_start + _MAX_NEW_OBJECTS
        if size > smallest_size + _GROWTH_BYTES and is_collection_quick:
            gc.collect()
            smallest_size = size = _trim_heap()
        call_later(RELEASE_SECONDS, lambda: release(min(size, smallest_size)))

    objects_at_start = sys.getallocatedblocks()
    size_at_start = _resident_bytes()
    call_later(RELEASE_SECONDS, lambda: release(size_at_start))


def _trim_heap() -> int:
    """Return the heap's free pages to the kernel, and return the process's size."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
    return _resident_bytes()


def _resident_bytes() -> int:
    """Return the resident memory that no file backs, or 0 if it cannot be read, as when descriptors have run out."""
    try:
        _, resident, shared, *_ = Path("/proc/self/statm").read_bytes().split()
    except OSError:
        return 0
    return (int(resident) - int(shared)) * mmap.PAGESIZE
