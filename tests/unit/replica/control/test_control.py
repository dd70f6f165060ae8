"""The control socket: one line asked, one line answered, for the home's owner only; real sockets."""

import asyncio
import os
import socket
import stat

import pytest

from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control import UNKNOWN_REQUEST
from cmkms.replica.control.client import control
from cmkms.replica.control.server import ControlServer


class Served:
    """A server that answers with what it was asked."""

    def __init__(self, path):
        self.path = path
        self.asked = []
        self.bugs = []
        self.server = ControlServer(path, self.answer, self.failed)

    def failed(self, request, error):
        self.bugs.append((request, str(error)))
        return "internal error"

    def answer(self, request):
        self.asked.append(request)
        if request.get("do") == "fail":
            raise ValueError("a bug")
        if request.get("do") == "machines":
            return {"ok": False, "why": '"machines" is nothing that this release does'}
        if request.get("do") == "fly":
            return {"ok": False, "code": UNKNOWN_REQUEST, "why": "whatever its words"}
        return {"ok": request.get("do") != "refuse", "why": "because", "asked": request}

    async def ask(self, request):
        return await asyncio.to_thread(control, self.path, request)


@pytest.fixture
async def served(tmp_path):
    served = Served(tmp_path / "@control")
    await served.server.start()
    yield served
    await served.server.stop()


async def test_a_request_is_answered(served):
    answer = await served.ask({"do": "it", "members": ["a", "ü"]})
    assert answer["asked"] == {"do": "it", "members": ["a", "ü"]}


async def test_a_missing_field_of_another_release_is_a_clear_error(served):
    answer = await served.ask({"do": "it"})
    with pytest.raises(UnavailableError, match="of another release, and does not report 'generation'"):
        answer["generation"]


async def test_a_command_unknown_to_an_older_release_is_a_clear_error(served):
    for unknown in ("machines", "fly"):
        with pytest.raises(OperatorError, match="another release, and does not know this command"):
            await served.ask({"do": unknown})


async def test_only_the_owner_can_use_the_socket(served):
    assert stat.S_IMODE(served.path.stat().st_mode) == 0o600


async def test_a_path_longer_than_a_socket_address_holds(tmp_path):
    folder = tmp_path / ("x" * 120)
    folder.mkdir()
    served = Served(folder / "@control")
    await served.server.start()
    assert (await served.ask({}))["ok"] is True
    await served.server.stop()


async def test_error_in_a_command_is_reported_and_the_next_command_is_served(served):
    with pytest.raises(OperatorError, match="internal error"):
        await served.ask({"do": "fail"})
    assert served.bugs == [({"do": "fail"}, "a bug")]
    assert (await served.ask({"do": "it"}))["ok"]


async def test_without_a_running_replica_the_error_says_that(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.replica.control.client.TIMEOUT_SECONDS", 0.3)
    with pytest.raises(UnavailableError, match="no replica is running in this home"):
        control(tmp_path / "@control", {})
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / "@control"))
    with pytest.raises(UnavailableError, match="no replica is running in this home"):
        control(tmp_path / "@control", {})


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
async def test_another_user_is_not_answered(served):
    served.path.chmod(0o666)
    pid = os.fork()
    if pid == 0:
        os.setuid(65534)
        with socket.socket(socket.AF_UNIX) as sock:
            try:
                sock.connect(str(served.path))
                sock.sendall(b"{}\n")
                got = sock.recv(100)
            except OSError:
                got = b""
        os._exit(1 if got else 0)
    _, status = await asyncio.to_thread(os.waitpid, pid, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    assert served.asked == []


async def test_a_request_waits_for_a_restart_within_the_process(served):
    await served.server.stop(is_restarting=True)
    answer = asyncio.create_task(served.ask({"do": "it"}))
    await asyncio.sleep(0.2)
    await served.server.start()
    assert (await answer)["asked"] == {"do": "it"}
