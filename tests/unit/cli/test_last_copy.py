"""No command erases the last copy from which an ordinary signer could load the key, unless it has a backup."""

import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import load_key_file, write_key_file
from cmkms.replica.home import key_deletion
from tests.support.platforms import needs_mounts


@pytest.fixture
def memory():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


def assert_kept_until_backed_up(operator, target, reason):
    content = operator.key_file.read_bytes()
    for _ in range(2):
        ran = operator.at_home("key", "move", "--to", target)
        assert (ran.code, operator.key_file.read_bytes()) == (0, content)
        assert reason in ran.out
    assert "it may be the last" in operator.refused("key", "check")
    assert operator.at_home("key", "move", "--to", target, "--backed-up").code == 0
    assert not operator.key_file.exists()


def test_copy_in_memory_does_not_count(ready, memory):
    assert_kept_until_backed_up(ready, f"{memory}/key.json", "an in-memory file system")


def test_link_to_a_directory_in_memory_does_not_count(ready, memory):
    (ready.home / "elsewhere").symlink_to(memory)
    (memory / "keys").mkdir(0o700)
    assert_kept_until_backed_up(ready, "elsewhere/keys/key.json", "an in-memory file system")


def test_copy_whose_passphrase_is_in_memory_does_not_count(ready, memory):
    (memory / "passphrase").touch(0o600)
    (memory / "passphrase").write_text("correct horse")
    ready.append(f'[encrypted-file]\npassphrase = "file:{memory}/passphrase"\n')
    assert_kept_until_backed_up(ready, "encrypted-file:priv/key.sealed", "passphrase may not last")


def test_copy_in_a_temporary_directory_does_not_count(ready, tmp_path, monkeypatch):
    monkeypatch.setattr(key_deletion, "_TEMPORARY_DIRECTORIES", [tmp_path / "scratch"])  # The home itself is in /tmp.
    assert_kept_until_backed_up(ready, f"{tmp_path}/scratch/key.json", "a directory that the system cleans up")


def test_copy_without_the_seed_does_not_count(ready):
    reconstructed = Ed25519ScalarKey(load_key_file(ready.key_file).scalar() + bytes(32))
    write_key_file(ready.home / "priv/reconstructed.json", reconstructed)
    assert_kept_until_backed_up(ready, "priv/reconstructed.json", "without its seed")


def test_source_outside_the_home_is_not_recommended_for_deletion(ready, memory, tmp_path):
    ready.prepend(f'key = "{ready.key_file.rename(tmp_path / "key.json")}"')
    assert "It may be the last copy" in ready.at_home("key", "move", "--to", f"{memory}/key.json").out


@needs_mounts
@pytest.mark.parametrize("options", [(), ("--backed-up",)], ids=str)
def test_same_file_through_a_second_mount_is_not_erased(ready, tmp_path, options):
    (alias := tmp_path / "alias").mkdir(0o700)
    content = ready.key_file.read_bytes()
    mount = ["mount", "--bind", str(ready.key_file.parent), str(alias)]
    move = [sys.executable, "-m", "cmkms", "key", "move", f"--to={alias / ready.key_file.name}", f"--home={ready.home}"]
    script = f"{shlex.join(mount)}; {shlex.join([*move, *options])}"
    output = subprocess.check_output(["unshare", "--mount", "sh", "-ec", script], text=True)
    assert f"the same file as {ready.key_file}" in output
    assert ready.key_file.read_bytes() == content
