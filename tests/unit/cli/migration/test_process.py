"""What /proc shows about real processes."""

import os
import socket
import subprocess

import pytest
from msgspec.structs import replace

from cmkms.cli.migration.process import Process, is_observable, is_running, visible_processes


@pytest.fixture
def this():
    return Process(os.getpid())


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_tcp_listener_is_attributed_only_to_its_own_process(this, family, host):
    try:
        server = socket.create_server((host, 0), family=family)
    except OSError:
        pytest.skip(f"this host has no {host}")
    with server, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        address = f"tcp://0.0.0.0:{server.getsockname()[1]}"
        assert this.listens_at(address)
        assert not Process(other.pid).listens_at(address)
    assert not this.listens_at(address)


def test_unix_listener_is_found_by_its_path_but_not_by_an_empty_address(this, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX):
        server.bind("my node.sock")
        server.listen()
        assert this.listens_at("unix://my node.sock")
        assert not this.listens_at("")


@pytest.mark.parametrize(("mode", "is_held"), [("r+", True), ("r", False)])
def test_lock_file_counts_only_if_it_is_this_one_and_open_for_writing(this, tmp_path, mode, is_held):
    ours, theirs = (tmp_path / home / "state.db" / "LOCK" for home in ("ours", "theirs"))
    for lock in (ours, theirs):
        lock.parent.mkdir(parents=True)
        lock.touch()
    with ours.open(mode):
        assert this.has_open([ours]) is is_held
        assert not this.has_open([theirs])


def test_process_has_exited_even_before_its_parent_notices():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        seen = Process(child.pid).id
        assert is_running(seen)
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert not is_running(seen)
        assert child.pid not in [process.pid for process in visible_processes()]


def test_reused_pid_is_another_process_and_another_boot_or_namespace_is_unobservable(this):
    assert is_observable(this.id)
    assert not is_running(replace(this.id, start_time=this.id.start_time - 1))
    assert not is_observable(replace(this.id, boot_id="earlier"))
    assert not is_observable(replace(this.id, namespace="pid:[1]"))
