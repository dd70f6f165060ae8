"""Replica startup: behavior before activation, startup errors and exit codes, and systemd integration."""

import asyncio
import re
import socket
import tempfile
from pathlib import Path

import pytest

from cmkms.core.files import make_private_dir, write_durably
from cmkms.replica.home.file_system import untrusted_file_system
from judge.wire import PingReply, PingRequest, PubKeyReply, PubKeyRequest, SignVoteRequest
from tests.support.standalone_replica import CHAIN, KEY, OTHER, Replica, signs, vote
from tests.support.timeouts import within

OPERATOR_ERROR = 2
"""The exit code for errors that the operator must fix."""
MAY_PASS = 1
"""The exit code for errors that may be transient."""
MEMORY = Path("/dev/shm")  # noqa: S108 - tmpfs is the subject of a test
NEEDLESS = ("judge", "demo", "httpx", "tests")
"""Modules that a replica must never import: the judge, the demo, the tests and their dependencies."""


class TestBeforeActivation:
    """Until the key is activated, votes are held and the reason is reported."""

    async def test_pings_and_public_key_requests_are_answered_but_votes_are_held(self, replica, listener):
        await replica.start()
        peer = await listener.meet()
        await peer.ask(PingRequest())
        assert await peer.answer() == PingReply()
        await peer.ask(PubKeyRequest(CHAIN))
        assert isinstance(reply := await peer.answer(), PubKeyReply)
        assert reply.pub_key == KEY.pub_key
        await peer.ask(SignVoteRequest(CHAIN, vote(1)))
        assert not await peer.has_answer(3.5)

    async def test_log_and_status_show_the_activation_command(self, replica):
        await replica.start()
        await replica.logged("waiting for activation")
        (line,) = replica.events("waiting for activation")
        assert f"cmkms cluster activate {CHAIN}" in line["waiting_for"]
        status = await replica.chain_status()
        assert status["guard"]["state"] == "unborn"
        assert f"cmkms cluster activate {CHAIN}" in status["waiting_for"]


async def test_temporary_files_of_a_killed_process_are_removed(replica, monkeypatch):
    target = replica.home / "data" / CHAIN / "last_released.json"
    make_private_dir(target.parent)
    with monkeypatch.context() as killed:
        killed.setattr(Path, "rename", lambda *_: None)
        write_durably(target, b"{}")
    (leftover,) = target.parent.iterdir()
    unrelated = replica.home / "data" / ".notes.tmp"
    unrelated.touch(0o600)
    await replica.start()
    assert (leftover.exists(), unrelated.exists()) == (False, True)


class TestSeveralChains:
    """A broken chain does not stop another one."""

    async def test_other_chains_are_served(self, replica, node, other):
        replica.add_chain(OTHER, other.address)
        replica.key_file(OTHER).unlink()
        await replica.start(never_signed=True)
        assert await signs(node, vote(1))
        (line,) = replica.events("cannot load this chain, so this replica does not sign for it")
        assert line["chain"] == OTHER
        assert str(replica.key_file(OTHER).parent) in line["reason"]

    @pytest.mark.slow
    async def test_startup_fails_if_no_chain_can_be_loaded(self, replica):
        replica.key_file(CHAIN).unlink()
        replica.spawn()
        assert await replica.ended() == OPERATOR_ERROR
        assert str(replica.key_file(CHAIN)) in replica.log


class TestStartupErrors:
    """Each error gives the service manager an exit code and the operator a remedy."""

    async def test_second_process_on_the_same_home_is_refused(self, replica, node):
        await replica.start(never_signed=True)
        second = Replica(replica.folder, replica.chains)
        first_pid = replica.process.pid
        second.spawn()
        assert await second.ended() == MAY_PASS
        assert f"process {first_pid}" in second.log
        assert "stop it first" in second.log
        assert await signs(node, vote(1))

    @pytest.mark.slow
    async def test_home_on_tmpfs_requires_allow_unsafe_disk(self, replica):
        if not untrusted_file_system(MEMORY):
            pytest.skip(f"{MEMORY} is no memory file system here")
        with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
            on_memory = Replica(Path(folder), replica.chains)
            on_memory.make()
            on_memory.spawn(never_signed=True)
            assert await on_memory.ended() == OPERATOR_ERROR
            assert "tmpfs" in on_memory.log
            assert "--allow-unsafe-disk" in on_memory.log
            on_memory.spawn("--allow-unsafe", never_signed=True)  # The Go CometKMS's flag is unrelated.
            assert await on_memory.ended() == OPERATOR_ERROR
            await on_memory.start("--allow-unsafe-disk", never_signed=True)
            assert on_memory.log.count("Never use this for a real validator") == 1
            assert await on_memory.stop() == 0

    async def test_lost_guard_prevents_startup(self, replica):
        await replica.start(never_signed=True)
        await replica.stop()
        (replica.home / "data" / CHAIN / "guard").unlink()
        replica.spawn(never_signed=True)
        assert await replica.ended() == OPERATOR_ERROR
        assert "cmkms guard replace" in replica.log


class TestService:
    """The process as seen by a service manager and an operator."""

    async def test_http_port_in_use_does_not_prevent_signing(self, replica, node):
        with socket.create_server(("127.0.0.1", 0)) as taken:
            address = f"127.0.0.1:{taken.getsockname()[1]}"
            await replica.start("--http-addr", address, never_signed=True)
            assert await signs(node, vote(1))
            (trouble,) = replica.events("cannot serve the status page and metrics; retrying every few seconds")
        assert address in trouble["reason"]
        assert "Traceback" not in replica.log
        assert await replica.stop() == 0

    async def test_systemd_is_notified_of_start_and_stop(self, replica, tmp_path):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.bind(str(tmp_path / "notify"))
            manager.settimeout(0)
            replica.environment["NOTIFY_SOCKET"] = str(tmp_path / "notify")
            await replica.start(never_signed=True)
            for _step in ("loading the key", "opening the guard"):
                assert await _datagram(manager) == b"EXTEND_TIMEOUT_USEC=30000000"
            assert await _datagram(manager) == b"READY=1"
            await replica.stop()
            assert await _datagram(manager) == b"STOPPING=1"

    @pytest.mark.slow
    async def test_core_dumps_are_disabled(self, replica):
        await replica.start(never_signed=True)
        limits = Path(f"/proc/{replica.process.pid}/limits").read_text(encoding="ascii")  # noqa: ASYNC240
        (core,) = [line.split() for line in limits.splitlines() if line.startswith("Max core file size")]
        assert core[4:6] == ["0", "0"]

    @pytest.mark.slow
    async def test_created_files_are_accessible_only_to_the_owner(self, replica, node):
        await replica.start(never_signed=True)
        await node.sign_vote(vote(1))
        await replica.stop()
        made = [path for path in replica.home.rglob("*") if path.name != "config.toml"]
        assert len(made) > 5
        assert [path for path in made if path.stat().st_mode & 0o077] == []

    @pytest.mark.slow
    async def test_unneeded_modules_are_not_imported(self, replica):
        """Imports dominate startup time. benchmarks/startup.py measures them."""
        replica.environment["PYTHONPROFILEIMPORTTIME"] = "1"
        await replica.start(never_signed=True)
        loaded = set(re.findall(r"^import time: .*\| *([\w.]+)$", replica.log, re.MULTILINE))
        assert {"cmkms.daemon.process", "cmkms.monitoring.http", "pysyncobj"} <= loaded
        assert {name for name in loaded if name.startswith(NEEDLESS)} == set()

    async def test_serving_a_page_imports_nothing(self, replica):
        """Pages are rendered on the event loop, where an import would delay votes."""
        replica.environment["PYTHONPROFILEIMPORTTIME"] = "1"
        await replica.start(never_signed=True)
        before = len(replica.log)
        for path in ("/", "/status", "/metrics", "/readyz", "/healthz"):
            await replica.get(path)
        assert re.findall(r"^import time: .*", replica.log[before:], re.MULTILINE) == []

    async def test_signer_connects_before_a_waiting_node_times_out(self, replica, node):
        replica.spawn(never_signed=True)
        # A real node waits this long for its signer.
        await node.endpoint.wait_served(within(3.0))
        assert await node.boot() == KEY.pub_key


async def _datagram(manager):
    async with asyncio.timeout(5):
        while True:
            try:
                return manager.recv(100)
            except BlockingIOError:
                await asyncio.sleep(0.01)
