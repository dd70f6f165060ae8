"""Home directory detection: every command classifies its directory before it does anything else."""

import os
import shutil

import pytest

from cmkms.config.directory_kind import DirectoryKind, classify_directory
from cmkms.config.home import Home
from cmkms.secrets.server.key_server import Options, entry
from tests.support.guard_records import SIGNERS
from tests.unit.cli.processes import SERVICE, as_service

PIN = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
RELAY = ("--node", "unix:///n.sock", "--listen", "127.0.0.1:1", "--replica", PIN)


@pytest.mark.parametrize(
    ("source", "kind", "signer"),
    [
        ("tmkms", DirectoryKind.OTHER_SIGNER, "tmkms"),
        ("cosmos-kms", DirectoryKind.OTHER_SIGNER, "cosmos/kms"),
        ("horcrux-single", DirectoryKind.OTHER_SIGNER, "Horcrux"),
        ("cometkms/node-1", DirectoryKind.GO_COMETKMS, ""),
        ("cometkms", DirectoryKind.HOMES, ""),
        ("priv_val_server", DirectoryKind.OTHER, ""),
        ("tmkms/tmkms.toml", DirectoryKind.OTHER, ""),
        ("tmkms/tmkms.toml/home", DirectoryKind.MISSING, ""),
        ("none", DirectoryKind.MISSING, ""),
    ],
)
def test_homes_of_other_signers_are_recognized(source, kind, signer):
    found = classify_directory(SIGNERS / source)
    assert (found.kind, found.signer) == (kind, signer)


def test_directory_with_only_lost_and_found_is_empty(tmp_path):
    (tmp_path / "lost+found").mkdir()
    assert classify_directory(tmp_path).kind is DirectoryKind.EMPTY


def test_home_with_invalid_configuration_is_recognized(ready):
    config = Home(ready.home).config_file
    for content in ("id = ", "```toml\nid = 1", b"\xff\xfe".decode("latin-1"), ""):
        config.write_text(content)
        assert classify_directory(ready.home).kind is DirectoryKind.REPLICA
    config.unlink()
    assert classify_directory(ready.home).kind is DirectoryKind.REPLICA


def test_relay_or_key_server_home_is_refused(operator, tmp_path):
    key = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
    assert operator.at_home("relay", *RELAY, "--pub-key", key, "--save").code == 0
    entry(Options(1, 1, tmp_path / "keys"), "http://127.0.0.1:1")
    assert classify_directory(operator.home).kind is DirectoryKind.RELAY
    assert classify_directory(tmp_path / "keys").kind is DirectoryKind.KEY_SERVER
    for words in (["key", "generate"], ["init"], ["start"], ["doctor"], ["identity", "show"]):
        for home, what in ((operator.home, "relay"), (tmp_path / "keys", "key server")):
            ran = operator.run(*words, "--home", str(home))
            assert (ran.code, f"is a {what}'s home" in ran.err, ran.out) == (2, True, "")


def test_import_refuses_cmkms_homes(ready, tmp_path):
    """Importing a cluster's homes would create new ones with no record of what has been signed."""
    shutil.copytree(ready.home, tmp_path / "homes" / "a")
    for path in (ready.home, tmp_path / "homes"):
        ran = ready.run("import", str(path), "--out", str(tmp_path / "new"))
        assert (ran.code, "is a cmkms replica's home" in ran.err) == (2, True)
    assert not (tmp_path / "new").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_home_of_another_user_is_recognized(ready):
    for parent in list(ready.home.parents)[:4]:
        parent.chmod(parent.stat().st_mode | 0o055)
    os.chown(ready.home, SERVICE + 1, -1)
    with as_service():
        found = classify_directory(ready.home)
        ran = ready.at_home("history")
    assert (found.kind, found.owner) == (DirectoryKind.UNREADABLE, SERVICE + 1)
    assert (ran.code, f"Run `sudo -u '#{SERVICE + 1}' cmkms " in ran.err) == (2, True)


def test_path_inside_a_home_is_refused_and_names_the_home(ready, tmp_path):
    """A subdirectory or file of a home must not be mistaken for a separate home or for another signer's."""
    for part in ("priv", "data", "config.toml", "data/testnet-1", "homes"):
        path = str(ready.home / part)
        for words in (("status",), ("key", "generate"), ("relay",), ("init",)):
            ran = ready.run(*words, "--home", path)
            assert (ran.code, f"is inside the home {ready.home}" in ran.err) == (2, True), (words, ran)
    for part in ("priv", "config.toml"):
        assert ready.run("import", str(ready.home / part), "--out", str(tmp_path / "new")).code == 2
    assert not (tmp_path / "new").exists()
