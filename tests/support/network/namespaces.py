"""Network namespaces for a test campaign: the program re-executes in new ones, then creates one for each host.

The namespaces are anonymous, so the kernel removes them, with all their processes, devices and mounts, when the program
exits. The real host's network is never modified.
"""

import contextlib
import ctypes
import fcntl
import os
import shutil
import struct
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path

_TUN = Path("/dev/net/tun")
DEVICE = "wire0"
_NETWORK_BITS = 24
_PROBE_SECONDS = 10.0

_INSIDE = "TEST_NAMESPACES_INSIDE"

_CLONE_NEWNET = 0x40000000
_TUNSETIFF = 0x400454CA
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000
"""Exchange bare IP packets, without the packet information header."""

_libc = ctypes.CDLL(None, use_errno=True)

_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child")
"""The `unshare` command. It adds a PID namespace, so the kernel kills every process in it when the first exits."""
_AS_NOBODY = ("--user", "--map-root-user")
"""Flags for a user namespace, which allows creating the other namespaces without root."""

_PROBE = f"""
import fcntl, os, struct
wire = os.open({str(_TUN)!r}, os.O_RDWR)
fcntl.ioctl(wire, {_TUNSETIFF}, struct.pack("16sH22x", b"{DEVICE}", {_IFF_TUN | _IFF_NO_PI}))
"""


def again_inside(module, arguments):
    """Run `python -m MODULE ARGUMENTS` in new namespaces and return its exit code, or 2 if they are unavailable."""
    for flags in (_AS_NOBODY, ()):
        command = [*_UNSHARE, *flags, sys.executable]
        if _probe(command) is None:
            whole = [*command, "-m", module, *arguments]
            with subprocess.Popen(whole, stdin=subprocess.PIPE, env={**os.environ, _INSIDE: "1"}) as inside:
                return inside.wait()
    print(why_not(sys.executable), file=sys.stderr)  # noqa: T201 - command-line output
    return 2


def is_inside():
    """Return True if `again_inside` started this program, and if so, arrange to exit when the parent does."""
    if not os.environ.get(_INSIDE):
        return False
    threading.Thread(target=_end_with_the_outside, daemon=True).start()
    return True


def _end_with_the_outside():
    while os.read(0, 1):
        pass
    os._exit(3)


def why_not(python):
    """Return the reason that network namespaces are unavailable, or an empty string if they work."""
    for program in ("unshare", "ip"):
        if shutil.which(program) is None:
            return f"needs the program `{program}` (util-linux, iproute2)"
    if not _TUN.exists():
        return f"needs {_TUN} (kernel option TUN): the wires between the namespaces end there"
    failures = [_probe([*_UNSHARE, *flags, python]) for flags in (_AS_NOBODY, ())]
    if None in failures:
        return ""
    return (
        f"needs user namespaces with {_TUN} open to this user ({failures[0]}), "
        f"or CAP_SYS_ADMIN and CAP_NET_ADMIN ({failures[1]})"
    )


def _probe(command):
    """Return the reason that a program run by `command` cannot create a TUN device, or None if it can."""
    done = subprocess.run([*command, "-c", _PROBE], capture_output=True, text=True, timeout=_PROBE_SECONDS, check=False)
    return None if done.returncode == 0 else (done.stderr.strip().splitlines() or ["no reason given"])[-1]


@dataclass(frozen=True, slots=True)
class Host:
    """A network namespace with its own addresses, connected through a TUN device.

    `namespace` is the namespace's file descriptor. `wire` is the device's non-blocking descriptor, which reads and
    writes one IP packet at a time.
    """

    name: str
    addresses: tuple[str, ...]
    namespace: int
    wire: int

    @classmethod
    def make(cls, name, *addresses):
        """Create a namespace with only a loopback and a TUN interface.

        Raises:
            OSError, CalledProcessError: If the namespace or its interfaces cannot be set up.
        """
        with _back_again():
            _checked(_libc.unshare(_CLONE_NEWNET))
            return own_host(name, *addresses)

    @contextlib.contextmanager
    def inside(self):
        """Move this thread, and any processes that it starts, into the host's network. Never await inside this."""
        with _back_again():
            _checked(_libc.setns(self.namespace, _CLONE_NEWNET))
            yield

    def close(self):
        """Close the TUN device, which removes the interface. The namespace goes away with its last process."""
        os.close(self.wire)
        os.close(self.namespace)


def own_host(name, *addresses):
    """Set up this thread's current namespace as a host. Raises `OSError` or `CalledProcessError` on failure."""
    wire = os.open(_TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    fcntl.ioctl(wire, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
    _ip("link", "set", "lo", "up")
    for address in addresses:
        _ip("address", "add", f"{address}/{_NETWORK_BITS}", "dev", DEVICE)
    _ip("link", "set", DEVICE, "up")
    return Host(name, addresses, _current(), wire)


@contextlib.contextmanager
def _back_again():
    before = _current()
    try:
        yield
    finally:
        try:
            _checked(_libc.setns(before, _CLONE_NEWNET))
        finally:
            os.close(before)


def _current():
    """Open this thread's network namespace, which may differ from that of other threads."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def _checked(result):
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _ip(*arguments):
    subprocess.run(["ip", *arguments], check=True, capture_output=True)
