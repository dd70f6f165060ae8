"""`cmkms key`: generating, showing, checking and moving the consensus key."""

import base64
import fcntl
import json
import os
import re

import pytest

from cmkms.core.errors import DiskError
from cmkms.keys.bech32 import bech32
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import encode_key, load_key_file
from cmkms.keys.identity import create_identity, load_identity
from cmkms.privval.noise import parse_peer_id, peer_id
from tests.support import fork_server

BIP_173 = "abcdef1qpzry9x8gf2tvdw0s3jn54khce6mua7lmqqqxw"
"""A bech32 test vector from BIP 173."""


def test_generate_advises_registering_the_key(operator):
    operator.init()
    ran = operator.at_home("key", "generate")
    assert ran.code == 0
    assert load_key_file(operator.key_file).address in ran.out
    assert "Register this new key on the chain" in ran.out


def test_key_is_never_overwritten(ready):
    before = ready.key_file.read_bytes()
    assert "will not be overwritten" in ready.refused("key", "generate")
    assert ready.key_file.read_bytes() == before


def test_public_key_is_shown_in_all_formats(ready):
    key = load_key_file(ready.key_file)
    ran = ready.at_home("key", "show")
    osmosis = ready.at_home("key", "show", "--prefix", "osmo").out
    value = base64.b64encode(key.pub_key).decode()
    genesis = f'{{"type": "tendermint/PubKeyEd25519", "value": "{value}"}}'
    sdk = f'{{"@type": "/cosmos.crypto.ed25519.PubKey", "key": "{value}"}}'
    assert ran.code == 0
    assert bech32("abcdef", bytes.fromhex("00443214c74254b635cf84653a56d7c675be77df")) == BIP_173
    assert f"valcons           {bech32('osmovalcons', bytes.fromhex(key.address))}" in osmosis
    for words in (key.address, key.pub_key.hex(), genesis, sdk, str(ready.key_file)):
        assert words in ran.out


def test_key_is_moved_to_an_encrypted_file(ready):
    key = load_key_file(ready.key_file)
    ready.write_secret("passphrase", "correct horse\n")
    config = ready.config_file
    move = ("key", "move", "--to", "encrypted-file:priv/validator.key")
    assert "[encrypted-file] passphrase is missing" in ready.refused(*move)
    assert ready.key_file.exists()
    for unclear in ("encrypted-file", "encrypted-fil:priv/key"):
        assert (ready.at_home("key", "move", "--to", unclear).code, ready.key_file.exists()) == (2, True)
    ready.append('[encrypted-file]\npassphrase = "file:priv/passphrase"\n')
    before = config.read_text()
    plain = ready.key_file.read_bytes()

    assert ready.at_home(*move).code == 0
    assert not ready.key_file.exists()
    line = f'key = "encrypted-file:priv/validator.key#{key.pub_key.hex()}"'
    assert line in config.read_text()
    assert set(config.read_text().splitlines()) == {*before.splitlines(), line}
    assert ready.loaded().key.sign(b"vote") == key.sign(b"vote")
    assert key.expose_secret() not in (ready.home / "priv" / "validator.key").read_bytes()

    # Simulate a power failure at each step: the key survives, and rerunning the command completes the move.
    for text in (config.read_text(), before):
        config.write_text(text)
        ready.key_file.write_bytes(plain)
        ready.key_file.chmod(0o600)
        assert "is an unused copy" in ready.at_home("key", "check").refused
        assert ready.at_home(*move).code == 0
        assert (ready.key_file.exists(), line in config.read_text()) == (False, True)
        assert ready.at_home("key", "check").code == 0


def test_move_prints_new_setting_if_configuration_is_read_only(ready, monkeypatch):
    """As with a ConfigMap, the operator updates the file and reruns the command to complete the move."""
    ready.write_secret("passphrase", "correct horse\n")
    config = ready.config_file
    ready.append('[encrypted-file]\npassphrase = "file:priv/passphrase"\n')

    def refuse(path, *_):
        raise DiskError(f"{path}: could not be written: Device or resource busy")

    monkeypatch.setattr("cmkms.config.writing.write_durably", refuse)
    move = ("key", "move", "--to", "encrypted-file:priv/validator.key")
    ran = ready.at_home(*move)
    line = next(line for line in ran.err.splitlines() if line.startswith("key = "))
    assert (ran.code, ready.key_file.exists()) == (2, True)
    config.write_text(re.sub(r"(?m)^(# )?key = .*", line, config.read_text(), count=1))
    assert (ready.at_home(*move).code, ready.key_file.exists()) == (0, False)


def test_key_that_does_not_match_pinned_public_key_is_refused(ready):
    ready.prepend(f'key = "priv/priv_validator_key.json#{"ab" * 32}"')
    for command in (("key", "check"), ("config", "check"), ("start",)):
        assert "holds the wrong key" in ready.refused(*command)


def test_move_requires_chain_id_with_several_chains(ready):
    tables = "".join(
        f'[[chain]]\nid = "{chain_id}"\nvalidator_addr = "unix:///{chain_id}"\n' for chain_id in ("one", "two")
    )
    ready.config_file.write_text(f'id = "a"\npeer = "a=10.0.0.10:1"\n{tables}')
    assert "specify the chain: one of one, two" in ready.refused("key", "move", "--to", "file:moved.json")
    assert re.findall("chain (.*)\n", ready.at_home("key", "show").out) == ["one", "two"]
    assert ready.at_home("key", "show", "two").code == 0


def test_move_reports_remaining_copy_of_the_key(ready):
    elsewhere = ready.home.parent / "key.json"
    ready.key_file.rename(elsewhere)
    ready.prepend(f'key = "{elsewhere}"')
    ran = ready.at_home("key", "move", "--to", "priv/priv_validator_key.json")
    assert (ran.code, ran.out.count(f"{elsewhere} still holds the key")) == (0, 1)
    assert 'state = "' in ready.config_file.read_text()


def test_move_never_deletes_the_identity_key(ready):
    identity = ready.home / "priv" / "identity_key.json"
    ready.key_file.write_bytes(encode_key(Ed25519Key(load_identity(identity).seed)))
    assert ready.at_home("key", "check").code == 0
    assert ready.at_home("key", "move", "--to", "priv/elsewhere.json").code == 0
    assert (identity.exists(), ready.key_file.exists()) == (True, False)


def test_generate_supports_secp256k1(operator):
    operator.init()
    assert "expected ed25519 or secp256k1" in operator.at_home("key", "generate", "--type", "sr25519").refused
    assert operator.at_home("key", "generate", "--type", "secp256k1").code == 0
    shown = operator.at_home("key", "show").out
    value = base64.b64encode(load_key_file(operator.key_file).pub_key).decode()
    assert f'{{"type": "tendermint/PubKeySecp256k1", "value": "{value}"}}' in shown
    assert f'{{"@type": "/cosmos.crypto.secp256k1.PubKey", "key": "{value}"}}' in shown


def test_move_completes_despite_closed_pipe(ready):
    reads, writes = os.pipe()
    os.close(reads)
    move = ("key", "move", "--to", "priv/elsewhere.json", "--home", str(ready.home))
    with os.fdopen(writes) as nobody:
        fork_server.run(*move, stdout=nobody)
    assert (ready.key_file.exists(), ready.at_home("key", "check").code) == (False, 0)


def test_concurrent_moves_are_refused(ready):
    other = os.open(ready.home, os.O_RDONLY)
    fcntl.flock(other, fcntl.LOCK_EX)
    ran = ready.at_home("key", "move", "--to", "priv/elsewhere.json")
    assert (ran.code, "another command is moving a key" in ran.err, ready.key_file.exists()) == (1, True, True)
    os.close(other)


def test_noise_id_is_derived_from_key_unless_a_noise_key_exists(ready):
    def noise_id():
        return json.loads(ready.at_home("key", "show", "--output", "json").out)["noise_id"]

    derived = noise_id()
    files = ready.loaded().files
    assert parse_peer_id(derived) == derived != peer_id(files.pub_key)
    file = files.home.noise_key_file(files.key_id)
    file.parent.mkdir()
    assert peer_id(create_identity(file).public_key) == noise_id() != derived


@pytest.mark.parametrize("mode", [0o600, 0o400], ids=oct)
def test_moved_key_is_overwritten(ready, mode):
    ready.key_file.chmod(mode)
    with ready.key_file.open("rb") as blocks:
        assert ready.at_home("key", "move", "--to", "priv/elsewhere.json").code == 0
        assert set(blocks.read()) == {0}


def test_hard_link_to_a_moved_key_stays_intact(ready, tmp_path):
    content = ready.key_file.read_bytes()
    (backup := tmp_path / "backup.json").hardlink_to(ready.key_file)
    assert ready.at_home("key", "move", "--to", "priv/elsewhere.json").code == 0
    assert (ready.key_file.exists(), backup.read_bytes()) == (False, content)


@pytest.mark.parametrize("empty", [{"address": ""}, {"address": None}, {"address": "", "pub_key": None}], ids=str)
def test_key_file_may_leave_empty_what_cometbft_derives(ready, empty):
    document = json.loads(ready.key_file.read_text())
    ready.key_file.write_text(json.dumps(document | empty))
    assert document["address"] in ready.at_home("key", "show").out
