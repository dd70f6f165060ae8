"""Error hints that name the systemd, container or ulimit restriction behind an OS error."""

import errno
import os

import pytest

from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core import sandbox_hints
from cmkms.core.files import why_denied
from cmkms.nodes.connection_errors import from_os_error

SERVICE = {"INVOCATION_ID": "1"}
POD = {"KUBERNETES_SERVICE_HOST": "10.0.0.1"}
CAUSES = [
    (errno.EROFS, SERVICE, "ReadWritePaths="),
    (errno.EROFS, POD, "mount one at that path"),
    (errno.EROFS, {}, "dmesg"),
    (errno.EMFILE, SERVICE, "LimitNOFILE="),
    (errno.EMFILE, {}, "`ulimit -n 4096`"),
    (errno.ENOSPC, SERVICE, ""),
]


@pytest.fixture(autouse=True)
def _nowhere(monkeypatch):
    """Make the process appear to run outside any service or container."""
    monkeypatch.setattr(sandbox_hints, "_CONTAINER_MARKERS", ())
    for name in (*SERVICE, *POD, "STATE_DIRECTORY"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize(("code", "environment", "lifted_by"), CAUSES)
def test_limit_is_reported_with_its_remedy(monkeypatch, code, environment, lifted_by):
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    said = why_denied(OSError(code, os.strerror(code), "/srv/kms/data"))
    assert lifted_by in said
    assert (said == f": {os.strerror(code)}") is not bool(lifted_by)


@pytest.mark.parametrize(
    ("host", "told"), [("127.0.0.1", True), ("::1", True), ("localhost", True), ("10.0.0.2", False)]
)
def test_refused_loopback_connection_in_a_container_gets_a_hint(monkeypatch, host, told):
    node = ValidatorAddress(Scheme.TCP, host, 26659)
    assert "itself" not in from_os_error(ConnectionRefusedError(), node).detail
    monkeypatch.setenv(*next(iter(POD.items())))
    assert (f"{host} is the container itself" in from_os_error(ConnectionRefusedError(), node).detail) is told


@pytest.mark.parametrize(
    ("path", "unit_is_suspect"),
    [("/var/lib/kms-server/share", False), (None, False), ("/var/lib/kms-server-2/share", True)],
)
def test_read_only_error_blames_the_unit_only_where_it_forbids_writing(monkeypatch, path, unit_is_suspect):
    monkeypatch.setenv("INVOCATION_ID", "1")
    monkeypatch.setenv("STATE_DIRECTORY", "/var/lib/kms-server")
    said = why_denied(OSError(errno.EROFS, "Read-only file system", path))
    assert "dmesg" in said
    assert ("`sudo systemctl edit kms-server`" in said) is unit_is_suspect


def test_missing_file_in_a_visible_directory_is_not_blamed_on_the_unit(monkeypatch):
    monkeypatch.setenv("INVOCATION_ID", "1")
    assert sandbox_hints.hint_if_hidden("/dev/fd/no-such-key") == ""
    assert "ProtectHome" in sandbox_hints.hint_if_hidden("/home/no-such-user/key")


def test_denied_socket_in_a_hidden_directory_names_the_unit(monkeypatch):
    node = ValidatorAddress(Scheme.UNIX, path="/home/no-such-user/privval.sock")
    assert "write permission" in from_os_error(PermissionError(), node).detail
    monkeypatch.setenv("INVOCATION_ID", "1")
    assert "ProtectHome" in from_os_error(PermissionError(), node).detail


@pytest.mark.parametrize(("path", "advice"), [("/home/no-such-user/key", "ProtectHome"), ("/srv/key", "needs access")])
def test_denied_file_blames_the_unit_only_in_a_hidden_directory(monkeypatch, path, advice):
    error = OSError(errno.EACCES, "Permission denied", path)
    assert "needs access" in why_denied(error)
    monkeypatch.setenv("INVOCATION_ID", "1")
    assert advice in why_denied(error)


@pytest.mark.parametrize(
    ("path", "is_inside"), [("home", True), ("home/data/guard", True), ("key", False), ("home/../key", False)]
)
def test_chown_is_advised_only_inside_a_home(tmp_path, path, is_inside):
    (tmp_path / "home/priv").mkdir(parents=True)
    assert ("chown" in why_denied(OSError(errno.EACCES, "Permission denied", tmp_path / path))) == is_inside
