"""Every command refuses a directory that belongs to another service or user, or that is inside a home."""

import os
import shutil

import pytest

from cmkms.secrets.server.key_server import Options, entry
from tests.unit.cli.processes import SERVICE, as_service

PIN = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
PUB_KEY = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
RELAY = ("--node", "unix:///n.sock", "--listen", "127.0.0.1:1", "--replica", PIN)


def test_relay_can_fill_an_empty_config_file(operator):
    """A container's bind mount needs a file that exists."""
    operator.home.mkdir(mode=0o700)
    operator.config_file.touch()
    assert operator.at_home("relay", *RELAY, "--pub-key", PUB_KEY, "--save").code == 0


def test_init_leaves_another_programs_home_alone(operator):
    operator.home.mkdir(mode=0o700)
    operator.config_file.write_text('priv_validator_laddr = ""\n')
    assert "priv_validator_laddr: unknown key" in operator.refused("init")
    assert [*operator.home.iterdir()] == [operator.config_file]


@pytest.mark.parametrize("command", [("relay", *RELAY, "--save"), ("kms-server", "entry", "--url", "http://[::1]:1")])
def test_other_services_refuse_a_replicas_home(ready, command):
    assert "is a replica's home" in ready.refused(*command)


def test_relay_or_key_server_home_is_refused(operator, tmp_path):
    assert operator.at_home("relay", *RELAY, "--pub-key", PUB_KEY, "--save").code == 0
    entry(Options(node_id=1, chain_id=1, home=tmp_path / "keys"), "http://127.0.0.1:1")
    for words in (["key", "generate"], ["init"], ["start"], ["history"], ["identity", "show"]):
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
        ran = ready.at_home("history")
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
