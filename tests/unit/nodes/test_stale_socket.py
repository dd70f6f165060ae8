"""A node's stale Unix socket is removed, and nothing else ever is."""

import socket
import tempfile
from pathlib import Path

import pytest

from cmkms.config.syntax import parse_validator_addr
from cmkms.nodes import link as link_module
from cmkms.nodes.stale_socket import remove_if_stale
from tests.support.timeouts import eventually


@pytest.fixture
def path():
    with tempfile.TemporaryDirectory() as directory:  # A socket's path has to be short.
        yield Path(directory, "privval.sock")


@pytest.fixture
def bound(path):
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(str(path))
        yield sock


def test_socket_is_kept_until_its_node_has_exited(path, bound):
    remove_if_stale(str(path))
    assert path.exists(), "a starting node has yet to listen"
    bound.listen()
    remove_if_stale(str(path))
    bound.settimeout(0)
    with pytest.raises(BlockingIOError):  # The node would take the probe for a signer.
        bound.accept()
    assert path.exists()
    bound.close()
    remove_if_stale(str(path))
    assert not [*path.parent.iterdir()]


def test_socket_of_a_node_that_restarts_just_after_the_probe_is_kept(path, bound, monkeypatch):
    connect_ex = socket.socket.connect_ex

    def probe_then_restart(probe, address):
        result = connect_ex(probe, address)
        path.unlink()
        node.bind(str(path))
        node.listen()
        return result

    monkeypatch.setattr(socket.socket, "connect_ex", probe_then_restart)
    bound.close()
    with socket.socket(socket.AF_UNIX) as node, socket.socket(socket.AF_UNIX) as signer:
        remove_if_stale(str(path))
        assert [*path.parent.iterdir()] == [path]
        signer.connect(str(path))


def test_other_files_are_kept(path, bound):
    bound.close()
    (link := path.with_name("link")).symlink_to(path)
    (file := path.with_name("file")).touch()
    for other in (link, file, path.parent, path.with_name("missing")):
        remove_if_stale(str(other))
    assert {*path.parent.iterdir()} == {path, link, file}


async def test_socket_is_removed_without_waiting_for_the_next_dial(seat, path, bound, monkeypatch):
    monkeypatch.setattr(link_module, "REDIAL_SECONDS", (600, 601))
    bound.listen()
    async with seat.dialling(parse_validator_addr(f"unix://{path}")) as link:
        await eventually(lambda: link.status().state == "waiting")
        bound.close()
        await eventually(lambda: not path.exists())


async def test_socket_that_was_stale_at_startup_is_removed(seat, path, bound):
    bound.close()
    async with seat.dialling(parse_validator_addr(f"unix://{path}")):
        await eventually(lambda: not path.exists())


async def test_stale_socket_that_cannot_be_removed_is_reported_as_refusing(seat, path, bound, monkeypatch):
    def deny(*_paths):
        raise PermissionError

    monkeypatch.setattr(Path, "rename", deny)
    bound.close()
    async with seat.dialling(parse_validator_addr(f"unix://{path}")) as link:
        await eventually(lambda: link.status().detail)
        assert link.status().reason == "refused"
