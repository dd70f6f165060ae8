"""A replica that does not reply is never taken for one that has stopped."""

import socket

import pytest

from cmkms.config.home import Home


@pytest.fixture
def hung(ready, monkeypatch):
    """An operator whose replica accepts connections, but does not read them."""
    monkeypatch.setattr("cmkms.replica.control.client.TIMEOUT_SECONDS", 0.1)
    path = Home(ready.home).control_socket
    path.parent.mkdir(mode=0o700, exist_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        yield ready


def test_command_changes_nothing_without_the_settings_of_the_replica(hung):
    config_file = Home(hung.home).config_file
    before = config_file.read_text()
    ran = hung.at_home("chain", "add", "other-1", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
    assert "did not respond in time" in ran.failed
    assert config_file.read_text() == before


@pytest.mark.parametrize("words", ["status", "status --check", "chain list", "cluster wait --timeout 0"])
def test_query_reports_the_timeout(hung, words):
    assert "did not respond in time" in hung.at_home(*words.split()).failed


def test_local_files_can_still_be_inspected(hung):
    ran = hung.at_home("key", "show")
    assert (ran.code, "did not respond in time" in ran.err) == (0, True)
