"""Every command that sets up a connection to a node warns before cmkms can compete with the node's current signer."""

import re

import pytest

from tests.support.guard_records import SIGNERS
from tests.unit.cli.samples import NODES

WARNING = "Warning: do not let the replicas dial an address at which another signer serves the node"
KEY = str(SIGNERS / "priv_validator_key.json")
LOCAL_NODES = ("--replica", "a=127.0.0.1:9430", "--replica", "b=127.0.0.1:9431", "--replica", "c=127.0.0.1:9432")
# With a lease duration, the commands do not measure the round-trip time to the replicas.
TTL = ("--default-ttl", "1s")
RELAY = ("--pub-key", "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=", "--replica", "a" * 64)
SHARES = ("--shares", "--public-key", "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a")
COMMANDS = [
    ("init", "--standalone", "--home"),
    ("init", *SHARES, "--id", "a", "--peer", "a=10.0.0.10:9430", "--peer", "b=10.0.0.11:9430", "--home"),
    ("cluster", "init", "--generate-key", *NODES, *TTL, "--out"),
    ("cluster", "init", "--generate-key", *LOCAL_NODES, *TTL, "--out"),
    ("import", KEY, *NODES, *TTL, "--out"),
]


@pytest.mark.parametrize("command", COMMANDS)
def test_warning_precedes_the_step_that_starts_the_replicas(operator, tmp_path, command):
    ran = operator.run(*command, str(tmp_path / "new"), "--chain-id=test-1", "--validator-addr=tcp://10.0.0.20:26659")
    assert ran.out.index(WARNING) < re.search("cmkms start|systemctl enable", ran.out).start()


def test_chain_add_warns_and_says_how_to_undo_it(operator, tmp_path):
    home = ("--home", str(tmp_path / "new"))
    operator.run("init", "--standalone", "--chain-id", "test-1", "--validator-addr", "tcp://127.0.0.1:9440", *home)
    ran = operator.run("chain", "add", "test-2", "--generate-key", "--validator-addr", "tcp://127.0.0.1:26659", *home)
    assert ran.code == 0
    assert WARNING in ran.err
    assert "cmkms chain remove test-2" in ran.err


def test_relay_warns_when_its_addresses_are_set(operator, tmp_path):
    save = ("relay", "--save", "--home", str(tmp_path / "relay"), *RELAY)
    ran = operator.run(*save, "--node", "tcp://127.0.0.1:26659", "--listen", "10.0.0.20:9440")
    assert (ran.code, "if another signer still serves the node" in ran.err) == (0, True)
    updated = operator.run(*save)
    assert (updated.code, updated.err) == (0, "")
