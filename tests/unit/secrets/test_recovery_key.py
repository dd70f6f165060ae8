"""`kms-server entry` gives a key server its own recovery key, but only if the private half is safely stored."""

import stat
import tempfile
import tomllib
from pathlib import Path

import pytest

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.config.home import Home
from cmkms.replica.home.file_system import untrusted_file_system
from cmkms.secrets.server.home import open_home
from cmkms.secrets.server.recovery_key import read_own_recovery_key
from cmkms.signing.shares.store import read_recovery_key
from tests.support.secrets.operated import run

MEMORY = Path("/dev/shm")  # noqa: S108


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CMKMS_ALLOW_UNSAFE_DISK", "true")
    return Home(tmp_path / "home")


@pytest.fixture
def key_file(tmp_path):
    return tmp_path / "recovery-2.key"


def enter(home, *options):
    """Run the command, check that its output is the entry even if both streams are mixed, and return the advice."""
    result = run(kms_server, "entry", "--home", home.path, "--node-id", 2, "--url", "http://127.0.0.1:1", *options)
    assert (result.exit_code, len(result.stdout.splitlines())) == (0, 4)
    assert tomllib.loads(result.output) == tomllib.loads(result.stdout)
    return result.stderr


def test_private_half_goes_to_the_working_directory_and_nowhere_else(home, key_file):
    advice = enter(home)
    assert f"{key_file}. Move that file offline" in advice
    assert read_own_recovery_key(home) == bytes(read_recovery_key(key_file).public_key)
    assert stat.S_IMODE(key_file.stat().st_mode) == 0o600
    in_home = [path.read_text() for path in home.path.rglob("*") if path.is_file()]
    assert key_file.read_text().strip() not in "".join([advice, *in_home])


def test_key_that_was_moved_offline_is_not_replaced(home, key_file):
    enter(home)
    public_half = read_own_recovery_key(home)
    key_file.unlink()
    assert "already has a recovery key" in enter(home)
    assert (read_own_recovery_key(home), key_file.exists()) == (public_half, False)


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("12ab")], ids=["interrupted", "corrupt"])
def test_missing_public_half_is_restored_from_the_file(home, key_file, damage):
    enter(home)
    halves = key_file.read_text(), read_own_recovery_key(home)
    damage(home.priv_dir / "recovery.pub")
    assert "the existing one" in enter(home)
    assert (key_file.read_text(), read_own_recovery_key(home)) == halves


@pytest.mark.parametrize(("text", "mode"), [("something else", 0o600), ("09" * 32, 0o644)])
def test_unsuitable_file_is_neither_used_nor_overwritten(home, key_file, text, mode):
    key_file.write_text(text)
    key_file.chmod(mode)
    assert "has no recovery key of its own" in enter(home)
    assert (key_file.read_text(), read_own_recovery_key(home)) == (text, b"")


def test_no_key_is_created_inside_the_home(home, monkeypatch):
    monkeypatch.chdir(open_home(home.path).priv_dir)
    assert "is inside the server's home" in enter(home)
    assert [*home.path.rglob("recovery*")] == []


def test_no_key_is_recorded_if_its_file_cannot_be_written(home, tmp_path, monkeypatch):
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    assert "has no recovery key of its own" in enter(home)
    assert read_own_recovery_key(home) == b""


def test_no_key_is_created_in_memory(home, monkeypatch):
    if not untrusted_file_system(MEMORY):
        pytest.skip(f"{MEMORY} is not in memory")
    monkeypatch.delenv("CMKMS_ALLOW_UNSAFE_DISK")
    with tempfile.TemporaryDirectory(dir=MEMORY) as directory:
        monkeypatch.chdir(directory)
        assert "erased on reboot" in enter(home)
        assert ([*Path(directory).iterdir()], read_own_recovery_key(home)) == ([], b"")


def test_development_chain_needs_no_key(home, key_file):
    assert (enter(home, "--chain-id", 31337), key_file.exists()) == ("", False)
