"""No command creates a chain or replica whose ID the commands that it prints would parse as an option."""

import shutil

import pytest

from tests.support.guard_records import GOLDEN_CHAIN, SIGNERS
from tests.support.operator import replace_in

NODE = "--validator-addr=tcp://127.0.0.1:26659"
PEERS = ("--replica=b=127.0.0.1:9431", "--replica=c=127.0.0.1:9432", "--default-ttl=1s")
REFUSAL = "the ID -x starts with a hyphen"


@pytest.mark.parametrize(
    "command",
    [
        ("init", "--standalone", "--chain-id=-x", NODE, "--home"),
        ("init", "--standalone", "--id=-x", "--chain-id=c", NODE, "--home"),
        ("cluster", "init", "--chain-id=-x", NODE, *PEERS, "--replica=a=127.0.0.1:9430", "--out"),
        ("cluster", "init", "--chain-id=c", NODE, *PEERS, "--replica=-x=127.0.0.1:9430", "--out"),
        ("import", str(SIGNERS / "priv_validator_key.json"), "--chain-id=-x", NODE, "--out"),
    ],
)
def test_new_home_is_refused(operator, tmp_path, command):
    ran = operator.run(*command, str(tmp_path / "new"))
    assert (ran.code, REFUSAL in ran.err, (tmp_path / "new").exists()) == (2, True, False)


def test_id_from_another_signers_configuration_is_refused(operator, tmp_path):
    old = shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    replace_in(old / "tmkms.toml", f'"{GOLDEN_CHAIN}"', '"-x"')
    assert REFUSAL in operator.run("import", str(old), "--out", str(tmp_path / "new")).err


def test_added_chain_is_refused(ready):
    assert REFUSAL in ready.run("chain", "add", "--home", str(ready.home), NODE, "--", "-x").err


def test_id_that_is_already_configured_stays_valid(ready, monkeypatch):
    monkeypatch.setenv("CMKMS_CHAIN_ID", "-x")
    assert '"-x"' in ready.at_home("config", "show").out
