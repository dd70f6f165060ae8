"""Network namespaces for one campaign: a program moves into new ones, and makes another one for each host.

They have no names, so the kernel removes them with all processes, devices and mounts when the program ends. The network
of the machine is never changed.
"""

from __future__ import annotations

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
"""Bare IP packets, without a header for the protocol."""

_libc = ctypes.CDLL(None, use_errno=True)

_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child")
"""Also a process namespace: when its first process ends, the kernel kills all others in it."""
_AS_NOBODY = ("--user", "--map-root-user")
"""With a user namespace, the other ones need no root."""

_PROBE = f"""
import fcntl, os, struct
wire = os.open({str(_TUN)!r}, os.O_RDWR)
fcntl.ioctl(wire, {_TUNSETIFF}, struct.pack("16sH22x", b"{DEVICE}", {_IFF_TUN | _IFF_NO_PI}))
"""


def again_inside(module, arguments):
    """Run `python -m MODULE ARGUMENTS` in new namespaces. Returns its exit code; 2 if this machine has none."""
    for flags in (_AS_NOBODY, ()):
        command = [*_UNSHARE, *flags, sys.executable]
        if _probe(command) is None:
            whole = [*command, "-m", module, *arguments]
            with subprocess.Popen(whole, stdin=subprocess.PIPE, env={**os.environ, _INSIDE: "1"}) as inside:
                return inside.wait()
    print(why_not(sys.executable), file=sys.stderr)  # noqa: T201 - a command speaks
    return 2


def is_inside():
    """Whether `again_inside` started this program. If so, it ends together with the outer one."""
    if not os.environ.get(_INSIDE):
        return False
    threading.Thread(target=_end_with_the_outside, daemon=True).start()
    return True


def _end_with_the_outside():
    while os.read(0, 1):
        pass
    os._exit(3)


def why_not(python):
    """What this machine lacks for separate networks; empty if nothing."""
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
    """Why a program run by `command` could make no wire; None if it could."""
    done = subprocess.run([*command, "-c", _PROBE], capture_output=True, text=True, timeout=_PROBE_SECONDS, check=False)
    return None if done.returncode == 0 else (done.stderr.strip().splitlines() or ["no reason given"])[-1]


@dataclass(frozen=True, slots=True)
class Host:
    """One network namespace with its own addresses. Packets of its kernel leave through `wire`, and arrive there.

    `namespace`: its descriptor. `wire` reads and writes one IP packet at a time, without blocking.
    """

    name: str
    addresses: tuple[str, ...]
    namespace: int
    wire: int

    @classmethod
    def make(cls, name, *addresses):
        """Make a namespace whose only interfaces are the loopback and the wire. Raises OSError, CalledProcessError."""
        with _back_again():
            _checked(_libc.unshare(_CLONE_NEWNET))
            return own_host(name, *addresses)

    @contextlib.contextmanager
    def inside(self):
        """This thread, and processes that it starts, use the network of this host. Never await here."""
        with _back_again():
            _checked(_libc.setns(self.namespace, _CLONE_NEWNET))
            yield

    def close(self):
        """Close its wire, and with it its interface. The namespace ends with its last process."""
        os.close(self.wire)
        os.close(self.namespace)


def own_host(name, *addresses):
    """Make this thread's namespace a host. Raises OSError, CalledProcessError."""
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
    """A descriptor of this thread's network namespace. Each thread has its own."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def _checked(result):
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _ip(*arguments):
    subprocess.run(["ip", *arguments], check=True, capture_output=True)
