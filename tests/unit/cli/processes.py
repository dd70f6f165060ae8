"""Helpers that run cmkms in a subprocess or as another user."""

import os
import subprocess
import sys
from contextlib import contextmanager


def environment(**more):
    return {name: value for name, value in os.environ.items() if not name.startswith(("CMKMS_", "COMETKMS_"))} | more


def process(*words, **more):
    """Run a command without the fork server, which is slow but includes the interpreter's startup and the imports."""
    command = [sys.executable, "-m", "cmkms", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=environment(**more))


SERVICE = 65534


@contextmanager
def as_service():
    os.seteuid(SERVICE)
    try:
        yield
    finally:
        os.seteuid(0)
