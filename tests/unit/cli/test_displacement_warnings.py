"""Every command that sets up a connection to a node warns before cmkms can compete with the node's current signer."""

import re
import shutil

import pytest

from tests.support.guard_records import SIGNERS
from tests.support.operator import replace_in
from tests.unit.cli.samples import NODES

WARNING = "Warning: do not run the replicas while another signer serves the node at"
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
@pytest.mark.parametrize("addr", ["tcp://10.0.0.20:26659", f"tcp://{'a' * 40}@10.0.0.20:1234", "unix:///run/node.sock"])
def test_warning_precedes_the_step_that_starts_the_replicas(operator, tmp_path, command, addr):
    ran = operator.run(*command, str(tmp_path / "new"), "--chain-id", "test-1", "--validator-addr", addr)
    assert ran.out.index(f"{WARNING} {addr}.") < re.search("cmkms start|systemctl enable", ran.out).start()


@pytest.mark.parametrize("command", COMMANDS)
def test_address_that_is_left_for_later_gets_the_warning(operator, tmp_path, command):
    assert f"{WARNING} validator_addr." in operator.run(*command, str(tmp_path / "new"), "--chain-id=test-1").out


@pytest.mark.parametrize("command", COMMANDS)
def test_address_on_the_relay_port_gets_no_warning(operator, tmp_path, command):
    ran = operator.run(*command, str(tmp_path / "new"), "--chain-id=test-1", "--validator-addr=tcp://10.0.0.20:9440")
    assert (ran.code, WARNING in ran.out) == (0, False)


@pytest.mark.parametrize("old_port", [26659, 1234, 9440])
def test_import_warns_about_the_port_of_the_old_signer(operator, tmp_path, old_port):
    old = shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    replace_in(old / "tmkms.toml", "127.0.0.1:26520", f"10.0.0.20:{old_port}")
    ran = operator.run("import", str(old), *NODES, *TTL, "--out", str(tmp_path / "new"))
    assert f"{WARNING} tcp://10.0.0.20:{old_port}." in ran.out


def test_chain_add_warns_and_says_how_to_undo_it(operator, tmp_path):
    home = ("--home", str(tmp_path / "new"))
    operator.run("init", "--standalone", "--chain-id", "test-1", "--validator-addr", "tcp://127.0.0.1:9440", *home)
    ran = operator.run("chain", "add", "test-2", "--generate-key", "--validator-addr", "tcp://127.0.0.1:26659", *home)
    assert ran.code == 0
    assert f"{WARNING} tcp://127.0.0.1:26659." in ran.err
    assert "cmkms chain remove test-2" in ran.err


@pytest.mark.parametrize(
    ("node", "listen", "warning"),
    [
        ("tcp://127.0.0.1:26659", "10.0.0.20:9440", "still serves the node at tcp://127.0.0.1:26659"),
        ("unix:///dev/null", "10.0.0.20:9440", "still serves the node at unix:///dev/null"),
        ("unix:///nonexistent/node.sock", "10.0.0.20:26659", "Use port 9440 in --listen"),
    ],
)
def test_relay_warns_when_it_is_given_an_address_that_the_node_may_use(operator, tmp_path, node, listen, warning):
    save = ("relay", "--save", "--home", str(tmp_path / "relay"), *RELAY)
    ran = operator.run(*save, "--node", node, "--listen", listen)
    assert (ran.code, warning in ran.err) == (0, True)
    updated = operator.run(*save)
    assert (updated.code, updated.err) == (0, "")


def test_relay_on_addresses_of_its_own_gets_no_warning(operator, tmp_path):
    addresses = ("--node", "unix:///nonexistent/node.sock", "--listen", "10.0.0.20:9440")
    ran = operator.run("relay", "--save", "--home", str(tmp_path / "relay"), *RELAY, *addresses)
    assert (ran.code, ran.err) == (0, "")
