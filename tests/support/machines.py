"""Machines for a test: network namespaces without a name, on one switch, with addresses that are not loopback.

They are gone as soon as the processes that hold them are. The network of this machine is never touched.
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
    """What this machine lacks for them; empty if nothing."""
    missing = [program for program in ("unshare", "nsenter", "ip") if shutil.which(program) is None]
    if missing:
        return f"needs {', '.join(missing)}"
    if os.geteuid() != 0 or subprocess.run(["unshare", "--net", "true"], check=False, capture_output=True).returncode:
        return "needs root with CAP_NET_ADMIN, for network namespaces"
    return ""


def inside(machine, *command):
    """The command line that runs a command on a machine."""
    return ["nsenter", f"--net=/proc/{machine}/ns/net", *command]


@contextlib.contextmanager
def machines(addresses):
    """Make a machine for each address of one /24; each is named by a process id. The first one holds the switch."""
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
    """Whatever this thread opens or starts meanwhile is on that machine."""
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
