"""Ambiguous input to `cmkms import` and `cluster activate --from`: neither silently picks a key or state."""

import json
import shlex
from base64 import b64encode

import pytest

from cmkms.cli.migration.states import read_last_signature
from cmkms.core.errors import OperatorError
from cmkms.keys.ed25519 import Ed25519Key
from tests.support.operator import config_of

FIRST = Ed25519Key(b"1" * 32)
SECOND = Ed25519Key(b"2" * 32)
NODES = [f"--replica=kms-{number}=127.0.0.1:{9430 + number}" for number in range(3)]


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def softsign(path, key):
    return write(path, b64encode(key.expose_secret()[:32]).decode())


def state(path, height):
    return write(path, json.dumps({"height": str(height), "round": "0", "step": 2, "block_id": None}))


def chain(name, provider, state_file="state.json", more=""):
    port = 26000 + sum(name.encode())
    return (
        f'[[chain]]\nid = "{name}"\nstate_file = "{state_file}"\n{more}\n{provider}\n'
        f'[[validator]]\nchain_id = "{name}"\naddr = "tcp://127.0.0.1:{port}"\n'
    )


def in_file(name, path):
    return f'[[providers.softsign]]\nchain_ids = ["{name}"]\npath = "{path}"\n'


def in_yubihsm(name, device="", kind="consensus"):
    return f'[[providers.yubihsm]]\n{device}\nkeys = [{{key = 1, type = "{kind}", chain_ids = ["{name}"]}}]\n'


@pytest.fixture
def container(tmp_path):
    """A tmkms.toml with container paths that, on this host, lead to an unrelated key and state."""
    host = tmp_path / "host"
    volume = tmp_path / "volume"
    softsign(host / "secrets" / "key", SECOND)
    state(host / "state" / "state.json", 7000)
    softsign(volume / "secrets" / "key", FIRST)
    state(volume / "state" / "state.json", 900)
    return write(volume / "tmkms.toml", chain("a-1", in_file("a-1", host / "secrets/key"), host / "state/state.json"))


def test_two_candidate_keys_are_both_reported_and_nothing_is_written(operator, container, tmp_path):
    refusal = operator.run("import", str(container), "--out", str(tmp_path / "homes")).refused
    for folder, key in (("host", SECOND), ("volume", FIRST)):
        assert f"{tmp_path / folder}/secrets/key (validator {key.address})" in refusal
    assert not (tmp_path / "homes").exists()


@pytest.mark.parametrize(("folder", "key", "height"), [("volume", FIRST, 900), ("host", SECOND, 7000)])
def test_explicit_key_wins_and_selects_the_adjacent_state(operator, container, tmp_path, folder, key, height):
    named = tmp_path / folder / "secrets" / "key"
    shown = operator.run("import", str(container), str(named)).out
    assert f"validator    {key.address}\nkey from     {named}\n" in shown
    assert f"precommit at {height}/0" in shown
    assert read_last_signature([container], "a-1", key.pub_key).state.hrs.height == height


def test_two_states_for_one_key_require_an_explicit_choice(container, tmp_path):
    (tmp_path / "host" / "secrets" / "key").unlink()
    with pytest.raises(OperatorError, match=r"host/state/state\.json and .*volume/state/state\.json differ"):
        read_last_signature([container], "a-1", FIRST.pub_key)
    named = tmp_path / "volume" / "state" / "state.json"
    assert read_last_signature([container, named], "a-1", FIRST.pub_key).state.hrs.height == 900


def test_higher_state_wins_between_copies_with_the_same_key(container, tmp_path):
    softsign(tmp_path / "host" / "secrets" / "key", FIRST)
    assert read_last_signature([container], "a-1", FIRST.pub_key).state.hrs.height == 7000


def test_explicit_key_overrides_configured_key_and_ignores_its_state(operator, tmp_path):
    softsign(tmp_path / "old" / "key", FIRST)
    state(tmp_path / "old" / "state.json", 900)
    config = write(tmp_path / "old" / "tmkms.toml", chain("a-1", in_file("a-1", "key")))
    named = softsign(tmp_path / "named", SECOND)
    shown = operator.run("import", str(config), str(named), "--out", str(tmp_path / "homes")).out
    assert f"validator    {SECOND.address}" in shown
    assert f"(validator {FIRST.address}) and its state, because a different key was specified" in shown
    assert ("900" in shown.replace(str(tmp_path), ""), "--from STATE_FILE" in shown) == (False, True)


COSMOS_SLOT = '{backend: pkcs11, module: m.so, key_label: v, slot: %d, chain_ids: ["%s"]}'
AMBIGUOUS = {
    "two softsign keys": ("tmkms.toml", chain("a-1", in_file("a-1", "1") + in_file("a-1", "2")), "different keys"),
    "a file and a device": ("tmkms.toml", chain("a-1", in_file("a-1", "1") + in_yubihsm("a-1")), "different keys"),
    "a file and a Ledger": (
        "tmkms.toml",
        chain("a-1", in_file("a-1", "1") + '[[providers.ledgertm]]\nchain_ids = ["a-1"]'),
        "its key is in ledgertm",
    ),
    "an account key in a device": ("tmkms.toml", chain("a-1", in_yubihsm("a-1", kind="account")), "no key is config"),
    "two serial numbers": (
        "tmkms.toml",
        "".join(chain(f"a-{n}", in_yubihsm(f"a-{n}", f'serial_number = "000765432{n}"')) for n in (1, 2)),
        "a-1 in pkcs11:id=%00%01 (serial 07654321); a-2 in pkcs11:id=%00%01 (serial 07654322)",
    ),
    "two connectors": (
        "tmkms.toml",
        "".join(chain(f"a-{n}", in_yubihsm(f"a-{n}", f'adapter.addr = "tcp://10.0.0.{n}:12345"')) for n in (1, 2)),
        "different [pkcs11] settings",
    ),
    "two slots": (
        "kms.yaml",
        f"chains: [{{id: a}}, {{id: b}}]\nkeys: [{COSMOS_SLOT % (0, 'a')}, {COSMOS_SLOT % (1, 'b')}]",
        "different [pkcs11] settings",
    ),
    "two keys of cosmos/kms": (
        "kms.yaml",
        "chains: [{id: a}]\nkeys: [{chain_ids: [a], key_file: '1'}, {chain_ids: [a], key_file: '2'}]",
        "different keys",
    ),
}


@pytest.mark.parametrize(("name", "content", "expected"), AMBIGUOUS.values(), ids=AMBIGUOUS)
def test_configuration_without_a_unique_key_is_refused(operator, tmp_path, name, content, expected):
    softsign(tmp_path / "1", FIRST)
    softsign(tmp_path / "2", SECOND)
    assert expected in operator.run("import", str(write(tmp_path / name, content)), f"--out={tmp_path}/homes").refused


def test_serial_number_is_converted_to_pkcs11_format(operator, tmp_path):
    config = write(tmp_path / "tmkms.toml", chain("a-1", in_yubihsm("a-1", 'serial_number = "0007654321"')))
    assert operator.run("import", str(config), f"--out={tmp_path}/homes").code == 0
    assert '\nserial = "07654321"\n' in (tmp_path / "homes" / "node-0" / "config.toml").read_text()


def test_corrupt_explicit_key_does_not_fall_back_to_the_device(operator, tmp_path):
    config = write(tmp_path / "tmkms.toml", chain("a-1", in_yubihsm("a-1")))
    damaged = write(tmp_path / "key.json", '{"priv_key": ')
    assert "not a complete JSON" in operator.run("import", str(config), str(damaged), f"--out={tmp_path}/homes").refused


@pytest.fixture
def two_chains(tmp_path):
    softsign(tmp_path / "1", FIRST)
    softsign(tmp_path / "2", SECOND)
    more = "sign_extensions = true"
    chains = chain("a-1", in_file("a-1", "1"), more=more) + chain("b 1", in_file("b 1", "2"))
    return str(write(tmp_path / "tmkms.toml", chains))


def test_explicit_key_is_refused_for_several_chains(operator, two_chains, tmp_path):
    assert "which of a-1, b 1 this key belongs to" in operator.run("import", two_chains, str(tmp_path / "2")).refused


def test_rpc_is_assigned_per_chain_as_the_error_advises(operator, two_chains, tmp_path):
    words = "import", two_chains, *NODES, f"--out={tmp_path}/homes"
    assert "as in --rpc a-1=ADDRESS" in operator.run(*words, "--rpc", "http://127.0.0.1:1").refused
    rpcs = shlex.split("--rpc a-1=http://127.0.0.1:1/?key=x --rpc 'b 1=127.0.0.1:2,a-1=127.0.0.1:3'")
    shown = operator.run(*words, *rpcs).out
    assert {one.id: one.rpc for one in config_of(tmp_path / "homes" / "kms-0").chains} == {
        "a-1": ("http://127.0.0.1:1/?key=x", "http://127.0.0.1:3"),
        "b 1": ("http://127.0.0.1:2",),
    }
    assert f"validator    {SECOND.address}\nkey from     {tmp_path / '2'}\n" in shown


@pytest.mark.parametrize("name", ["kms.yaml", "kms.json"])
def test_json_configuration_is_not_mistaken_for_a_state(operator, tmp_path, name):
    softsign(tmp_path / "key", FIRST)
    document = {"chains": [{"id": "a"}], "keys": [{"chain_ids": ["a"], "key_file": "key"}]}
    for path in (write(tmp_path / name, json.dumps(document)), tmp_path):
        assert FIRST.address in operator.run("import", str(path)).out


ALIASES = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))
BOMBS = {
    "dotted key": ("tmkms.toml", "a" + ".a" * 30_000 + "=1", "line 1 has a key with more than 32 dotted parts"),
    "quoted parts": ("tmkms.toml", "\n[a" + ' . "\\"."' * 9_000 + "]", "line 2 has a key with more than 32"),
    "YAML aliases": ("config.yaml", f"{ALIASES}raft_addr: x\nhttp_addr: *a40", "remove its YAML aliases"),
}


@pytest.mark.parametrize(("name", "content", "expected"), BOMBS.values(), ids=BOMBS)
def test_parser_bomb_is_refused(operator, tmp_path, name, content, expected):
    assert expected in operator.run("import", str(write(tmp_path / name, content))).refused
