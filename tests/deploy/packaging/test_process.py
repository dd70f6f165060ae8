"""Process behavior in deployment: running as PID 1 in a container, and surviving an in-place package upgrade."""

import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

import cmkms
from tests.support.ports import free_port
from tests.support.timeouts import wait_until, within

can_be_first = os.geteuid() == 0 and shutil.which("unshare") is not None


@pytest.mark.skipif(not can_be_first, reason="a process is the first of its own namespace only by root's unshare")
def test_pid_1_exits_on_sigterm(tmp_path):
    waits = (sys.executable, "-m", "cmkms", "cluster", "wait", "--timeout", "600", "--http-addr", "127.0.0.1:1")
    with subprocess.Popen(["unshare", "--pid", "--fork", *waits], stderr=subprocess.DEVNULL) as outer:
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children")
        wait_until(children.read_text)
        first = int(children.read_text())
        caught = Path(f"/proc/{first}/status")
        wait_until(lambda: int(caught.read_text().partition("SigCgt:")[2].split()[0], 16) & 1 << signal.SIGTERM - 1)
        os.kill(first, signal.SIGTERM)
        assert outer.wait(within(30)) == 128 + signal.SIGTERM


def test_replica_keeps_serving_after_its_package_is_deleted(tmp_path):
    package = tmp_path / "cmkms"
    shutil.copytree(Path(cmkms.__file__).parent, package)
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(tmp_path), "CMKMS_HOME": str(tmp_path / "home")}
    port = free_port()
    program = (sys.executable, "-m", "cmkms")
    how = {"env": environment, "cwd": tmp_path, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    node = ("--chain-id", "test-1", "--validator-addr", f"tcp://127.0.0.1:{free_port()}")
    subprocess.run([*program, "init", "--standalone", "--http-addr", f"127.0.0.1:{port}", *node], check=True, **how)
    subprocess.run([*program, "key", "generate"], check=True, **how)
    with subprocess.Popen([*program, "start", "--allow-unsafe-disk"], **how) as replica:
        try:
            wait_until(lambda: is_there(f"http://127.0.0.1:{port}/healthz"))
            shutil.rmtree(package)
            assert all(is_there(f"http://127.0.0.1:{port}/{path}") for path in ("", "status", "metrics"))
        finally:
            replica.terminate()
        assert replica.wait(within(30)) == 0


def is_there(url):
    try:
        with urllib.request.urlopen(url, timeout=within(5)) as answer:  # noqa: S310 - a loopback URL
            return answer.status == 200
    except OSError:
        return False
