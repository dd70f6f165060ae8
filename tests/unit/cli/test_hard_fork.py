"""`cmkms chain add` with another chain's node gives the new chain that chain's key and settings."""

import pytest

from cmkms.config.home import Home
from cmkms.config.rotated_keys import RotatedKey, write_rotated_key
from cmkms.core.guard.disk_operations import Disk
from cmkms.keys.derived_identities import settle_noise_identity, stored_noise_identity
from cmkms.keys.file import generate_key, write_key_file
from cmkms.keys.identity import Identity
from cmkms.replica.home.key_loading import load_key, open_shares
from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.support.guard_homes import open_alone
from tests.support.operator import CHAIN, Operator
from tests.unit.cli.samples import NODES

FORK = "testnet-2"
NODE = "tcp://127.0.0.1:26659"


def add(operator, *words, chain=FORK):
    return operator.at_home("chain", "add", chain, "--validator-addr", NODE, *words)


def keys(operator):
    config = operator.config()
    return [load_key(config, key) for key in config.chains]


def prepare_rotation(operator):
    write_key_file(operator.home / "priv" / "next.json", generate_key())
    write_rotated_key(Home(operator.home), f"{CHAIN}#2", RotatedKey("priv/next.json"))


def test_fork_inherits_the_settings_and_leaves_the_old_guard_alone(ready):
    ready.prepend('rpc = ["http://127.0.0.1:1", "http://127.0.0.1:2"]\nraw_bytes = "celestia"\non_outage = "refuse"')
    settle_noise_identity(Home(ready.home), CHAIN, noise := Identity.from_seed(b"n" * 32))
    guard = ready.activate().files.path
    before = guard.read_bytes()
    ran = add(ready)
    assert (ran.code, ran.err, guard.read_bytes()) == (0, "", before)
    old, new = ((key.key.pub_key, key.config.rpc, key.config.raw_bytes, key.config.on_outage) for key in keys(ready))
    assert new == old
    assert stored_noise_identity(Home(ready.home), FORK).public_key == noise.public_key


def test_encrypted_key_stays_encrypted(ready):
    ready.write_secret("passphrase", "correct horse battery staple")
    ready.append('[encrypted-file]\npassphrase = "file:priv/passphrase"\n')
    assert ready.at_home("key", "move", "--to", "encrypted-file:priv/validator.key").code == 0
    assert add(ready).code == 0
    old, new = keys(ready)
    assert (new.config.key.store, new.key.pub_key) == ("encrypted-file", old.key.pub_key)
    assert b"priv_key" not in new.config.key.path.read_bytes()


@pytest.fixture
def host(ready, tmp_path):
    """One of three hosts with key shares."""
    flags = f"--chain-id={CHAIN}", f"--validator-addr={NODE}", f"--key={ready.key_file}", f"--out={tmp_path}/homes"
    assert ready.run("cluster", "init", "--shares", *NODES, *flags).code == 0
    return Operator(min(path for path in (tmp_path / "homes").iterdir() if path.is_dir()))


def test_both_chains_have_the_share(host):
    assert add(host).code == 0
    old, new = (open_shares(host.config(), chain) for chain in (CHAIN, FORK))
    assert (new.epochs, new.marker, len(old.epochs), new.staged) == (old.epochs, old.marker, 1, set())
    assert "shred" not in host.at_home("chain", "remove", CHAIN, "--yes").out, "the fork is not active yet"


def test_shares_of_another_key_are_never_replaced(host):
    write_key_marker(Home(host.home), FORK, KeyMarker(generate_key().pub_key))
    assert "shares of another key" in add(host).refused


@pytest.mark.parametrize("option", ["--generate-key", "--key"])
def test_another_key_at_the_same_node_is_refused(ready, tmp_path, option):
    write_key_file(other := tmp_path / "other.json", generate_key())
    assert "but not the key" in add(ready, option, *[str(other)] * (option == "--key")).refused
    assert ready.config().chain_ids == (CHAIN,)


def test_pending_rotation_has_to_be_settled_first(ready):
    prepare_rotation(ready)
    assert "has a pending key" in add(ready).refused


def test_fork_is_prepared_again_after_a_rotation(ready):
    assert add(ready).code == 0
    old, new = keys(ready)
    open_alone(new.files, Disk(), never_signed=True).close()
    prepare_rotation(ready)
    write_rotated_key(Home(ready.home), CHAIN, RotatedKey(pub_key=old.key.pub_key.hex(), last_height=3))
    assert ready.at_home("chain", "remove", FORK, "--yes").code == 0
    assert f"add it as '{FORK}#2'" in add(ready).refused
    assert add(ready, chain=f"{FORK}#2").code == 0
    rotated, again = keys(ready)
    assert again.key.pub_key == rotated.key.pub_key != old.key.pub_key


def test_removing_the_only_chain_names_the_procedure(ready):
    assert "`cmkms chain add CHAIN --validator-addr ADDR" in ready.refused("chain", "remove", CHAIN, "--yes")


@pytest.mark.parametrize("has_own_key", [True, False], ids=["another key", "the same key"])
def test_addresses_of_unrelated_chains_are_refused(ready, has_own_key):
    other_node = "--validator-addr", "tcp://127.0.0.1:26660"
    key = ["--generate-key"] if has_own_key else ["--key", str(ready.key_file)]
    assert ready.at_home("chain", "add", "other-1", *other_node, *key).code == 0
    assert f"cannot tell which of {CHAIN}, other-1" in add(ready, *other_node).refused
    assert not Home(ready.home).chain_key_file(FORK).exists()


def test_second_fork_is_refused_only_if_the_earlier_chains_have_different_keys(ready):
    assert add(ready).code == 0
    assert add(ready, chain="testnet-3").code == 0
    key_file = Home(ready.home).chain_key_file(FORK)
    key_file.unlink()
    write_key_file(key_file, generate_key())
    assert "their keys differ" in add(ready, chain="testnet-4").refused
