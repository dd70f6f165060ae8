"""systemd notifications (sd_notify) over a real datagram socket."""

import socket

import pytest

from cmkms.common.systemd import notify


def test_nothing_is_sent_without_notify_socket():
    assert not notify("READY=1", {})
    assert not notify("READY=1", {"NOTIFY_SOCKET": ""})


@pytest.mark.parametrize("address", ["vsock:2:1234", "relative/path"])
def test_unsupported_address_is_ignored(address):
    assert not notify("READY=1", {"NOTIFY_SOCKET": address})


def test_notification_reaches_file_system_socket(tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        assert notify("READY=1", {"NOTIFY_SOCKET": str(tmp_path / "notify")})
        assert manager.recv(100) == b"READY=1"


def test_notification_reaches_abstract_socket(tmp_path):
    name = f"cmkms-test-{tmp_path.name}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        assert notify("STOPPING=1", {"NOTIFY_SOCKET": f"@{name}"})
        assert manager.recv(100) == b"STOPPING=1"


def test_missing_socket_is_not_an_error(tmp_path):
    assert not notify("READY=1", {"NOTIFY_SOCKET": str(tmp_path / "gone")})
