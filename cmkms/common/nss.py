"""Tell a name that does not exist from a DNS outage.

`getaddrinfo` normally does so, but glibc reports only the result of the last source in nsswitch.conf(5). With Red Hat's
`hosts: files dns myhostname`, every outage therefore looks like a missing name, and DNS has to be queried separately.
"""

from __future__ import annotations

import ctypes
import re
import socket
from pathlib import Path
from typing import Final

_CONFIG: Final = Path("/etc/nsswitch.conf")
_SOURCE_AFTER_DNS: Final = re.compile(rb"^\s*hosts:[^#\n]*\bdns[ \t]+[^#\s]", re.MULTILINE)
_CLASS_IN: Final = 1
_TYPE_A: Final = 1
_RESPONSE_BYTES: Final = 512
_NEGATIVE: Final = frozenset({1, 4})
"""The `h_errno` values `HOST_NOT_FOUND` and `NO_DATA`."""


def is_missing(name: str, error: OSError) -> bool:
    """Return True if an error from `getaddrinfo` means that the name has no address. May block like a lookup."""
    if error.errno not in {socket.EAI_NONAME, socket.EAI_NODATA}:
        return False
    try:
        # If another source follows DNS, the error is that source's, and may hide a DNS outage.
        may_hide_outage = _SOURCE_AFTER_DNS.search(_CONFIG.read_bytes()) is not None
        return not may_hide_outage or _is_missing_from_dns(name)
    except (OSError, AttributeError):
        return True  # Without that file or glibc, no other source can have replaced the error.


def _is_missing_from_dns(name: str) -> bool:
    """Query DNS directly through glibc's `res_search`, and return True if it responds that the name has no address."""
    library = ctypes.CDLL("libresolv.so.2")
    search = getattr(library, "res_search", None) or library["__res_search"]  # its name before glibc 2.34
    h_errno_location = library["__h_errno_location"]
    h_errno_location.restype = ctypes.POINTER(ctypes.c_int)
    response = ctypes.create_string_buffer(_RESPONSE_BYTES)
    length: int = search(name.encode("idna"), _CLASS_IN, _TYPE_A, response, len(response))
    return length < 0 and h_errno_location().contents.value in _NEGATIVE
