"""The control socket, over real sockets: line-based requests and replies, error handling and owner-only access."""

import asyncio
import os
import socket
import stat
import sys
from contextlib import ExitStack, contextmanager

import pytest

from cmkms.common.steps import finish
from cmkms.config.home import Home, HomeLock
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control import server
from cmkms.replica.control.client import NoReplyError, NotRunningError, call
from cmkms.replica.control.codec import decode_reply, encode_request, parse_line
from cmkms.replica.control.replies import Done, StatusReply
from cmkms.replica.control.requests import GetStatus, HandOver, Reopen
from cmkms.replica.control.server import ControlServer, respond
from cmkms.replica.control.socket_path import short_name
from tests.support.timeouts import eventually

BRIEF_SECONDS = 0.2
"""The deadline for a request that is expected to fail."""


class RecordingServer:
    """A server that records its requests, and fails or refuses if the chain is named "fail" or "refuse"."""

    def __init__(self, path):
        self.path = path
        self.asked = []
        self.bugs = []
        self.server = ControlServer(path, self.answer, self.failed)

    def failed(self, request, error):
        self.bugs.append((request, str(error)))
        return RuntimeError("internal error")

    def answer(self, request):
        self.asked.append(request)
        if request.chain == "fail":
            raise ValueError("a bug")
        if request.chain == "refuse":
            raise OperatorError("because")
        return Done()

    async def ask(self, request):
        return await asyncio.to_thread(call, self.path, request)


@pytest.fixture
async def served(tmp_path):
    served = RecordingServer(tmp_path / "@control")
    await served.server.start()
    yield served
    await served.server.stop()


@pytest.mark.parametrize("name", ["ü", "\udcff"], ids=["unicode", "undecodable argument"])
async def test_request_is_answered(served, name):
    assert await served.ask(HandOver(to=name)) == Done()
    assert served.asked == [HandOver(to=name)]


async def test_server_starts_if_another_thread_takes_the_descriptor_in_its_name(tmp_path, monkeypatch):
    served = RecordingServer(tmp_path / "@control")
    with ExitStack() as files:

        @contextmanager
        def reused_name(path):
            with short_name(path) as name:
                yield name
            files.enter_context((tmp_path / "module.pyc").open("wb"))  # This gets the lowest free descriptor.

        monkeypatch.setattr(server, "short_name", reused_name)
        await served.server.start()
    assert await served.ask(HandOver(to="b")) == Done()
    await served.server.stop()


async def test_field_missing_from_another_release_is_a_clear_error(served):
    with pytest.raises(UnavailableError, match="use the release that started the replica"):
        await served.ask(GetStatus())


async def test_refusal_reaches_the_client_and_is_not_reported_as_a_bug(served):
    with pytest.raises(OperatorError, match="because"):
        await served.ask(Reopen(chain="refuse"))
    assert served.bugs == []


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"[]", "a JSON object on a single line"),
        (b'{"do": 1}', "must be strings"),
        (b'{"do": "open"}', "`height`"),
        (b'{"do": "plan", "members": "a"}', "$.members"),
    ],
)
def test_malformed_request_is_refused_before_any_handler_runs(line, reason):
    reply = parse_line(finish(respond(line, pytest.fail, pytest.fail)))
    assert (reply["ok"], reason in reply["why"]) == (False, True)


def test_unknown_request_tells_the_operator_to_restart_the_replica():
    with pytest.raises(OperatorError, match=r"from a different release .* restart it"):
        decode_reply(finish(respond(b'{"do": "fly"}', pytest.fail, pytest.fail)), Done)


async def test_only_the_owner_can_use_the_socket(served):
    assert stat.S_IMODE(served.path.stat().st_mode) == 0o600


async def test_path_longer_than_the_socket_address_limit_works(tmp_path):
    folder = tmp_path / ("x" * 120)
    folder.mkdir()
    served = RecordingServer(folder / "@control")
    await served.server.start()
    assert await served.ask(Reopen()) == Done()
    await served.server.stop()


async def test_error_in_a_command_is_reported_and_the_next_command_is_served(served):
    with pytest.raises(OperatorError, match="internal error"):
        await served.ask(Reopen(chain="fail"))
    assert served.bugs == [(Reopen(chain="fail"), "a bug")]
    assert await served.ask(Reopen()) == Done()


def test_missing_socket_reports_that_no_replica_is_running(tmp_path):
    with pytest.raises(NotRunningError, match="does not exist"):
        call(tmp_path / "@control", Reopen())


def test_stale_socket_reports_that_no_replica_is_running(tmp_path):
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / "@control"))
    os.utime(tmp_path / "@control", (0, 0))
    with pytest.raises(NotRunningError, match="nothing is listening"):
        call(tmp_path / "@control", Reopen())


def test_replica_without_a_socket_counts_as_running_until_it_releases_its_home(tmp_path):
    home = Home(tmp_path)
    with HomeLock(home, "cmkms start --id a"), pytest.raises(NoReplyError, match="the replica is running"):
        call(home.control_socket, Reopen(), BRIEF_SECONDS)
    with pytest.raises(NotRunningError):
        call(home.control_socket, Reopen())


@pytest.mark.parametrize(
    ("sent", "reason"), [(b"", "closed the connection without a reply"), (b'{"ok"', "without a complete reply")]
)
async def test_closed_connection_is_not_reported_as_another_release(tmp_path, sent, reason):
    async def hang_up(reader, writer):
        await reader.readline()
        writer.write(sent)
        writer.close()

    async with await asyncio.start_unix_server(hang_up, tmp_path / "@control"):
        with pytest.raises(NoReplyError, match=f"{reason}; the command may still have taken effect"):
            await asyncio.to_thread(call, tmp_path / "@control", Reopen())


def test_silence_and_then_a_full_backlog_are_reported_as_such(tmp_path):
    with socket.socket(socket.AF_UNIX) as hung:
        hung.bind(str(tmp_path / "@control"))
        hung.listen(0)  # This leaves room for one connection.
        for reason in ("did not respond in time", "queue of connections is full"):
            with pytest.raises(NoReplyError, match=reason):
                call(tmp_path / "@control", Reopen(), BRIEF_SECONDS)


async def test_command_waits_its_turn_on_a_busy_socket_and_runs_once(served):
    others = [await asyncio.open_unix_connection(served.path) for _ in range(server.MAX_CONNECTIONS + 1)]
    assert b"busy" in await others[-1][0].readline()
    with pytest.raises(NoReplyError):
        await asyncio.to_thread(call, served.path, Reopen(), BRIEF_SECONDS)

    answer = asyncio.create_task(served.ask(Reopen()))
    for _, writer in others:
        writer.close()
    assert (await answer, served.asked) == (Done(), [Reopen()])


async def test_waiting_clients_share_a_status_without_delaying_other_commands(tmp_path):
    builds = []
    is_released = False

    def build_status():
        builds.append(None)
        while not is_released:
            yield
        return StatusReply(str(len(builds)))

    async def request_status():
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(encode_request(GetStatus()))
        return reader, writer

    path = tmp_path / "@control"
    control = ControlServer(path, lambda request: build_status() if request == GetStatus() else Done(), pytest.fail)
    await control.start()
    clients = [await request_status()]
    await eventually(lambda: builds)
    clients += [await request_status() for _ in range(20)]
    assert await asyncio.to_thread(call, path, Reopen()) == Done()

    is_released = True
    documents = [decode_reply(await reader.readline(), StatusReply).document for reader, _ in clients]
    for _, writer in clients:
        writer.close()
    await control.stop()
    assert documents == ["1", *["2"] * 20]


ASK_AS_NOBODY = """
import contextlib, os, socket, sys
os.chdir(os.path.dirname(sys.argv[1]))
os.chmod(".", 0o711)
os.setuid(65534)
with socket.socket(socket.AF_UNIX) as sock:
    sock.connect(os.path.basename(sys.argv[1]))
    with contextlib.suppress(ConnectionError):
        sock.sendall(b"{}\\n")
        assert not sock.recv(100)
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
async def test_another_user_is_not_answered(served):
    served.path.chmod(0o666)
    asking = await asyncio.create_subprocess_exec(sys.executable, "-c", ASK_AS_NOBODY, served.path)
    assert await asking.wait() == 0
    assert served.asked == []


async def test_request_waits_through_an_in_process_restart(served):
    await served.server.stop(is_restarting=True)
    answer = asyncio.create_task(served.ask(Reopen()))
    await asyncio.sleep(0.2)
    await served.server.start()
    assert await answer == Done()
