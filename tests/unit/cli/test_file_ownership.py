"""Wrong file ownership and symlinks in a home: a restart cannot fix these, so the exit code is 2."""

import os

import pytest

from tests.support import fork_server
from tests.support.operator import CHAIN
from tests.unit.cli.processes import SERVICE, as_service

COMMAND = ("state", "export", CHAIN, "--above", "500")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize(
    "roots", ["data", "data/@lock", f"data/{CHAIN}", f"data/{CHAIN}/guard", "priv", "priv/priv_validator_key.json"]
)
def test_root_owned_file_exits_with_code_2(ready, roots):
    ready.activate()
    # Import what both code paths need now, because the other user may not be able to read the modules.
    assert (ready.at_home(*COMMAND).code, ready.at_home("state", "export", "other").code) == (0, 2)
    for parent in list(ready.home.parents)[:4]:
        parent.chmod(parent.stat().st_mode | 0o055)
    for path in (ready.home, *ready.home.rglob("*")):
        os.chown(path, SERVICE, -1)
    with as_service():
        assert ready.at_home(*COMMAND).code == 0
    os.chown(ready.home / roots, 0, 0)
    with as_service():
        ran = ready.at_home(*COMMAND)
    assert (ran.code, ran.err.count("\n")) == (2, 1)
    assert str(ready.home / roots) in ran.err
    assert "own" in ran.err.replace(str(ready.home), "")


def test_symlinked_guard_exits_with_code_2(ready):
    guard = ready.activate().files.path
    guard.rename(guard.with_name("elsewhere"))
    guard.symlink_to(guard.with_name("elsewhere"))
    ran = fork_server.run("start", "--home", str(ready.home), "--allow-unsafe-disk")
    assert (ran.returncode, "symbolic link" in ran.stderr) == (2, True)


def test_replica_refuses_a_directory_that_others_can_write(ready):
    ready.activate()
    (ready.home / "data").chmod(0o777)
    ran = fork_server.run("start", "--home", ready.home, "--allow-unsafe-disk")
    assert (ran.returncode, f"chmod go-w {ready.home / 'data'}" in ran.stderr) == (2, True)
