"""Simulated hosts with non-loopback addresses, built from anonymous network namespaces on one bridge.

A namespace disappears when the process that holds it exits. The real host's network is never modified.
"""

import contextlib
import ctypes
import os
import shutil
import subprocess
from pathlib import Path

_HOLD = ("unshare", "--net", "sh", "-c", "echo up; exec sleep 600")
_CLONE_NEWNET = 0x40000000


def why_none():
    """Return the reason that network namespaces are unavailable, or an empty string if they work."""
    missing = [program for program in ("unshare", "nsenter", "ip") if shutil.which(program) is None]
    if missing:
        return f"needs {', '.join(missing)}"
    if os.geteuid() != 0 or subprocess.run(["unshare", "--net", "true"], check=False, capture_output=True).returncode:
        return "needs root with CAP_NET_ADMIN, for network namespaces"
    return ""


def inside(machine, *command):
    """Return a command line that runs `command` on a simulated host."""
    return ["nsenter", f"--net=/proc/{machine}/ns/net", *command]


@contextlib.contextmanager
def machines(addresses):
    """Create a host for each address in one /24 and yield the PIDs that identify them. The first holds the bridge."""
    with contextlib.ExitStack() as stack:
        found = []
        for _ in addresses:
            holder = stack.enter_context(subprocess.Popen(_HOLD, stdout=subprocess.PIPE, text=True))
            stack.callback(holder.kill)
            assert holder.stdout.readline() == "up\n"
            found.append(holder.pid)
        _ip(found[0], "link", "add", "switch", "type", "bridge")
        for number, (machine, address) in enumerate(zip(found, addresses, strict=True)):
            device = "switch" if number == 0 else "eth0"
            if number:
                _ip(found[0], "link", "add", f"port{number}", "type", "veth", "peer", "eth0", "netns", str(machine))
                _ip(found[0], "link", "set", f"port{number}", "master", "switch", "up")
            _ip(machine, "address", "add", f"{address}/24", "dev", device)
            _ip(machine, "link", "set", device, "up")
            _ip(machine, "link", "set", "lo", "up")
        yield found


@contextlib.contextmanager
def on(machine):
    """Move this thread into a host's namespace, so that new sockets and processes belong to that host."""
    libc = ctypes.CDLL(None, use_errno=True)
    with contextlib.ExitStack() as files:
        here, there = (
            files.enter_context(Path(f"/proc/{process}/ns/net").open()) for process in ("thread-self", machine)
        )
        assert libc.setns(there.fileno(), _CLONE_NEWNET) == 0, ctypes.get_errno()
        try:
            yield
        finally:
            assert libc.setns(here.fileno(), _CLONE_NEWNET) == 0, ctypes.get_errno()


def _ip(machine, *arguments):
    subprocess.run(inside(machine, "ip", *arguments), check=True, timeout=10)
