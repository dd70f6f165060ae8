"""No key server command leaves files that the service cannot read, even when it is run with sudo."""

import os
from contextlib import chdir

import pytest

from cmkms.secrets.encoding import to_base64
from cmkms.secrets.server.home import open_home
from tests.support import fork_server
from tests.support.command_tree import tree

COMMANDS = {
    "": "--config kms.toml --home home --host 127.0.0.1",
    "entry": "--url http://127.0.0.1:1 --home home",
    "accept-developer": "shop --config kms.toml --home home",
    "dev": "--home home",
    "recover": "home --node-id 1 --recovery recovery.key --out homes",
}


def test_every_command_that_takes_a_home_is_covered():
    commands = {name.removeprefix("kms-server ") for name, _, _ in tree() if name.startswith("kms-server ")}
    assert commands - COMMANDS.keys() == {"check", "doctor", "status", "wait"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
@pytest.mark.parametrize("command", COMMANDS)
def test_root_is_told_to_run_the_command_as_the_owner(tmp_path, command):
    (tmp_path / "kms.toml").write_text(f'[developers]\nshop = "{to_base64(bytes(32))}"')
    (tmp_path / ".env").write_text("A=1")
    home = open_home(tmp_path / "home").path
    for path in (before := {home, *home.rglob("*")}):
        os.chown(path, 65534, 65534)
    words = f"kms-server {command} {COMMANDS[command]}".split()
    with chdir(tmp_path):
        done = fork_server.run(*words)
    assert (done.returncode, f"sudo -u nobody cmkms {' '.join(words)}" in done.stderr) == (2, True), done.stderr
    assert {path: path.stat().st_uid for path in (home, *home.rglob("*"))} == dict.fromkeys(before, 65534)
