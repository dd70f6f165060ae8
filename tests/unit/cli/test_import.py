"""`cmkms import`: migrating from other signers, using home directories written by the real programs."""

import json
import os
import re
import shutil
from base64 import b64decode
from shlex import quote

import pytest

from cmkms.cli.migration.states import read_last_signature
from cmkms.core.errors import OperatorError
from cmkms.keys.file import load_key_file
from tests.support.guard_records import GOLDEN_CHAIN, GOLDEN_PUB_KEY, SIGNERS
from tests.support.key_files import GOLDEN as KEYS
from tests.support.operator import config_of, replace_in
from tests.unit.cli.processes import as_service
from tests.unit.cli.samples import ADDRESS, NODES, tree


@pytest.mark.parametrize(
    "source", ["tmkms", "tmkms/tmkms.toml", "cosmos-kms", "cometkms", "horcrux-single", "horcrux-2of3"]
)
def test_every_signer_is_recognized_and_imported(operator, tmp_path, source):
    ran = operator.run("import", str(SIGNERS / source), *NODES, "--out", str(tmp_path / "homes"))
    assert (ran.code, ran.err) == (0, "")
    assert all(text in ran.out for text in (GOLDEN_CHAIN, ADDRESS, "precommit at 31/0", "cmkms cluster activate"))
    assert (
        f"--from {quote(str(SIGNERS / source))}    (on another host, use a copy taken after the signer stopped)"
    ) in ran.out
    for name in "abc":
        home = tmp_path / "homes" / name
        assert "priv/priv_validator_state.json" not in tree(home)
        (chain,) = config_of(home).chains
        assert (chain.id, load_key_file(chain.key.path).pub_key) == (GOLDEN_CHAIN, GOLDEN_PUB_KEY)
        assert str(chain.validator_addrs[0]).startswith("tcp://127.0.0.1:265")


@pytest.mark.parametrize("key", ["priv_validator_key.json", "tmkms/consensus.key"])
def test_bare_key_file_becomes_a_standalone_replica(operator, tmp_path, key):
    words = ("--chain-id", GOLDEN_CHAIN, "--validator-addr", "tcp://127.0.0.1:26659", "--out", str(tmp_path / "homes"))
    assert operator.run("import", str(SIGNERS / key), "--type", "ed25519", *words).code == 0
    assert len(config_of(tmp_path / "homes" / "node-0").peers) == 1


def test_node_address_can_be_given_as_a_flag(operator):
    ran = operator.run("import", str(SIGNERS / "priv_validator_key.json"), "--validator-addr", "tcp://10.0.0.20:26659")
    assert "node         tcp://10.0.0.20:26659\n" in ran.out


def test_hex_key_is_read(operator, tmp_path):
    document = json.loads((SIGNERS / "priv_validator_key.json").read_text())
    (tmp_path / "key.hex").write_text(b64decode(document["priv_key"]["value"]).hex() + "\n")
    assert ADDRESS in operator.run("import", str(tmp_path / "key.hex")).out


def test_state_in_legacy_key_file_is_read(operator, tmp_path):
    """Before Tendermint 0.28, the key and the state were stored in one file."""
    document = json.loads((SIGNERS / "priv_validator_key.json").read_text())
    old = tmp_path / "priv_validator.json"
    old.write_text(json.dumps(document | {"last_height": "812345", "last_round": "0", "last_step": 2}))
    ran = operator.run("import", str(old), "--chain-id", GOLDEN_CHAIN, "--out", str(tmp_path / "homes"))
    assert f"last signed  precommit at 812345/0 ({old})" in ran.out
    assert f"--from {quote(str(old))}" in ran.out


def test_cometkms_configured_by_flags_is_imported(operator, tmp_path):
    shutil.copytree(SIGNERS / "cometkms", tmp_path / "old")
    for config in (tmp_path / "old").glob("*/config.toml"):
        config.write_text(re.sub(r"(?m)^(chain_id|peer) = .*", r'\1 = ""', config.read_text()))
    ran = operator.run("import", str(tmp_path / "old"), "--chain-id", GOLDEN_CHAIN)
    assert "last signed  precommit at 31/0" in ran.out


@pytest.mark.parametrize(
    ("hosts", "given", "expected"),
    [
        ("n3=10.0.0.3 new=10.0.0.9 n1=10.0.0.1", (), ["10.0.0.3:21063", ":8081", "127.0.0.1:21061"]),
        ("a=127.0.0.1 b=127.0.0.1 c=127.0.0.1", (), ["127.0.0.1:21061", ":8081", "127.0.0.1:21063"]),
        ("a=10.0.0.1 b=10.0.0.2 c=10.0.0.3", ("--http-addr", ":9000", "--log-level", "error"), [":9000"] * 3),
        ("a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 d=10.0.0.4 e=10.0.0.5", (), ["127.0.0.1:21061"] * 5),
    ],
)
def test_cometkms_http_addresses_are_preserved(operator, tmp_path, hosts, given, expected):
    shutil.copytree(SIGNERS / "cometkms", tmp_path / "old")
    for name, addr in (("node-2", ":8081"), ("node-3", "10.0.0.13:21063" if "n3" in hosts else "127.0.0.1:21063")):
        config = tmp_path / "old" / name / "config.toml"
        config.write_text(re.sub(r'(?m)^http_addr = ".*"', f'http_addr = "{addr}"', config.read_text()))
    first = tmp_path / "old" / "node-1" / "config.toml"
    replace_in(first, 'log_level = "info"', 'log_level = "debug"')
    nodes = [word for at, host in enumerate(hosts.split()) for word in ("--replica", f"{host}:{9430 + at}")]
    ran = operator.run("import", str(tmp_path / "old"), *nodes, *given, "--out", str(tmp_path / "homes"))
    assert (ran.code, "not imported allow_unsafe\n" in ran.out) == (0, True), ran.err
    names = [host.partition("=")[0] for host in hosts.split()]
    configs = [config_of(tmp_path / "homes" / name) for name in names]
    assert [str(config.http_addr) for config in configs] == expected
    assert {(config.log_level, config.log_format) for config in configs} == {("error" if given else "debug", "plain")}


def test_invalid_log_level_is_not_imported(operator, tmp_path):
    shutil.copytree(SIGNERS / "cometkms", tmp_path / "old")
    for config in (tmp_path / "old").glob("*/config.toml"):
        replace_in(config, '"info"', '"trace"')
    ran = operator.run("import", str(tmp_path / "old"), "--out", str(tmp_path / "homes"))
    assert (ran.code, "not imported allow_unsafe, log_level\n" in ran.out) == (0, True), ran.err


def test_single_home_of_cometkms_configured_by_flags_is_refused(tmp_path):
    """Its state may be stale, because another replica may have signed since."""
    shutil.copytree(SIGNERS / "cometkms" / "node-1", tmp_path / "old")
    config = tmp_path / "old" / "config.toml"
    config.write_text(re.sub(r"(?m)^peer = .*", "", config.read_text()))
    with pytest.raises(OperatorError, match="Specify 3 homes"):
        read_last_signature([tmp_path / "old"], GOLDEN_CHAIN, GOLDEN_PUB_KEY)


def test_tendermint_035_node_is_read(operator, tmp_path):
    for name in ("config", "data"):
        (tmp_path / name).mkdir()
    (tmp_path / "config" / "config.toml").write_text(
        'mode = "validator"\n[priv-validator]\nkey-file = "config/key.json"\nstate-file = "data/s.json"\nladdr = ""\n'
    )
    (tmp_path / "config" / "genesis.json").write_text('{"chain_id": "golden-1"}')
    shutil.copy(SIGNERS / "priv_validator_key.json", tmp_path / "config" / "key.json")
    (tmp_path / "data" / "s.json").write_text('{"height": "77", "round": 0, "step": 3}')
    ran = operator.run("import", str(tmp_path))
    assert all(text in ran.out for text in ("golden-1", ADDRESS, "precommit at 77/0")), ran


def test_single_horcrux_share_needs_more_cosigners_or_the_whole_key(operator, tmp_path):
    words = ("import", str(SIGNERS / "horcrux-2of3" / "cosigner_1"))
    out = ("--out", str(tmp_path / "homes"))
    assert "add more cosigners' homes" in operator.run(*words, *out).refused
    assert not (tmp_path / "homes").exists()
    assert operator.run(*words, str(SIGNERS / "priv_validator_key.json"), *out).code == 0


def test_all_chains_are_imported_and_skipped_settings_are_listed(operator, tmp_path):
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    config = tmp_path / "old" / "tmkms.toml"
    config.write_text(
        config.read_text().replace('chain_ids = ["golden-1"]', 'chain_ids = ["golden-1", "a/b"]')
        + '[[chain]]\nid = "a/b"\n[[validator]]\nchain_id = "a/b"\naddr = "tcp://10.0.0.9:1"\nmax_height = "500"\n'
    )
    ran = operator.run("import", str(config), "--out", str(tmp_path / "homes"))
    assert "not imported max_height 500" in ran.out
    assert "not imported key_format\n" in ran.out
    assert "not imported protocol_version, reconnect, secret_key of tcp://127.0.0.1:26520\n" in ran.out
    chains = config_of(tmp_path / "homes" / "node-0").chains
    assert [(chain.id, load_key_file(chain.key.path).address) for chain in chains] == [
        ("golden-1", ADDRESS),
        ("a/b", ADDRESS),
    ]


def test_every_chain_is_shown_and_one_without_a_key_prevents_the_import(operator, tmp_path):
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    config = tmp_path / "old" / "tmkms.toml"
    nodes = {"osmosis-1": "tcp://10.0.0.21:26659", "no-node-1": "", "no-key-1": "tcp://10.0.0.22:26659"}
    more = [f'[[chain]]\nid = "{chain}"\nstate_file = "HOME/tmkms-state.json"\n' for chain in nodes]
    more += [f'[[validator]]\nchain_id = "{chain}"\naddr = "{addr}"\n' for chain, addr in nodes.items() if addr]
    more += ['[[chain]]\nid = "\\u001b[2J\\nevil-1"\n']
    keys = 'chain_ids = ["golden-1", "osmosis-1", "no-node-1"]'
    config.write_text(config.read_text().replace('chain_ids = ["golden-1"]', keys) + "".join(more))
    ran = operator.run("import", str(config))
    shown = re.findall(r"(?m)^chain +(.+)", ran.out)
    assert shown == ["golden-1", "osmosis-1", "no-node-1", "no-key-1", "\\x1b[2J\\nevil-1"]
    assert "unknown; add --validator-addr" in ran.out
    refused = operator.run("import", str(config), "--out", str(tmp_path / "homes"))
    assert (refused.code, f"no-key-1: {config}: no key is configured" in refused.err) == (2, True)
    assert not (tmp_path / "homes").exists()


YUBIHSM = """
[[chain]]
id = "one"
[[validator]]
chain_id = "one"
addr = "tcp://10.0.0.20:26659"
[[providers.yubihsm]]
adapter = { type = "http", addr = "tcp://127.0.0.1:12345" }
auth = { key = 2, password_file = "password" }
keys = [{ chain_ids = ["one"], key = 258 }]
"""
COSMOS = """
chains: [{id: one}]
validators: [{chain_id: one, addr: "tcp://10.0.0.20:26659"}]
keys: [{chain_ids: [one], backend: pkcs11, module: /hsm.so, token_label: cmkms, key_label: validator, pin_env: PIN}]
"""


@pytest.mark.parametrize(
    ("name", "text", "key", "token"),
    [
        pytest.param("tmkms.toml", YUBIHSM, "id=%01%02", "YubiHSM", id="YubiHSM of tmkms"),
        pytest.param("kms.yaml", COSMOS, "validator", "cmkms", id="token by label"),
        pytest.param(
            "kms.yaml", COSMOS.replace("token_label: cmkms", "slot: 0"), "validator", None, id="token by slot"
        ),
    ],
)
def test_key_in_supported_hsm_stays_there(operator, tmp_path, name, text, key, token):
    (tmp_path / name).write_text(text)
    nodes = [word for number in range(3) for word in ("--replica", f"kms-{number}=10.0.0.1{number}:9430")]
    ran = operator.run("import", str(tmp_path / name), *nodes, "--out", str(tmp_path / "homes"))
    assert (ran.code, "Write the device's PIN to priv/pin" in ran.out) == (0, True), ran.err
    config = config_of(tmp_path / "homes" / "kms-2")
    assert (config.chains[0].key.store, config.chains[0].key.name) == ("pkcs11", key)
    assert config.key_stores["pkcs11"].get("token") == token
    assert ("slot 0: set `token` under [pkcs11] to the label of the token" in ran.out) is (token is None)
    refused = operator.run("import", str(tmp_path / name), *nodes, "--out", str(tmp_path / "others"), "--shares")
    assert (refused.code, "cannot be exported" in refused.err) == (2, True)


def test_corrupt_state_aborts_the_import(operator, tmp_path):
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    (tmp_path / "old" / "tmkms-state.json").write_text('{"height":"3')
    ran = operator.run("import", str(tmp_path / "old"), "--out", str(tmp_path / "homes"))
    assert (ran.code, "truncated" in ran.err, (tmp_path / "homes").exists()) == (2, True, False)


def test_numeric_chain_id_is_kept_as_a_string(operator, tmp_path):
    shutil.copytree(SIGNERS / "cosmos-kms", tmp_path / "old")
    config = tmp_path / "old" / "kms.yaml"
    replace_in(config, "golden-1", "0100")
    ran = operator.run("import", str(config), "--out", str(tmp_path / "homes"))
    assert (ran.code, "chain        0100" in ran.out) == (0, True), ran.err


UNKNOWN_TYPE = "chains: [{id: one}]\nkeys: [{chain_ids: [one], key_file: key, algorithm: secp256k1eth}]\n"
REFUSED = {
    "Horcrux 2": (
        {"config.yaml": "chain-id: one\ncosigner:\n  threshold: 2\nchain-nodes: []\n"},
        "horcrux config migrate",
    ),
    "a key in a device": (
        {"tmkms.toml": '[[chain]]\nid = "one"\n[[providers.fortanixdsm]]\napi_key = "secret"\n'},
        "its key is in fortanixdsm",
    ),
    "a key of an unknown type": (
        {"key": "ab" * 32, "kms.yaml": UNKNOWN_TYPE},
        "its key type is secp256k1eth, which cmkms does not support",
    ),
    "the key of a node with a remote signer, which signs nothing": (
        {
            "config/config.toml": 'priv_validator_laddr = "tcp://0.0.0.0:26659"\n',
            "config/priv_validator_key.json": (SIGNERS / "priv_validator_key.json").read_text(),
        },
        "this node uses a remote signer",
    ),
    "an incomplete configuration": (
        {"tmkms.toml": '[[chain]]\nkey = "secret"\n[providers]\n'},
        "'id' is missing; check that the file is complete",
    ),
}


@pytest.mark.parametrize(("files", "why"), REFUSED.values(), ids=REFUSED)
def test_home_without_usable_key_is_refused_without_leaking_secrets(operator, tmp_path, files, why):
    for name, text in files.items():
        (tmp_path / "old" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "old" / name).write_text(text)
    ran = operator.run("import", str(tmp_path / "old"), "--out", str(tmp_path / "homes"))
    assert (why in ran.refused, "secret" in ran.out + ran.err, (tmp_path / "homes").exists()) == (True, False, False)


@pytest.mark.parametrize("source", ["tmkms/tmkms.toml", "cosmos-kms/kms.yaml"])
def test_invalid_configuration_is_not_ignored(operator, tmp_path, source):
    """Without the configuration, the adjacent key and state would look like a complete import."""
    shutil.copytree((SIGNERS / source).parent, tmp_path / "old")
    config = tmp_path / "old" / (SIGNERS / source).name
    config.write_text(f"# mine\n```\n{config.read_text()}")
    message = operator.run("import", str(tmp_path / "old")).refused
    assert (f"{config}: " in message, "line 2" in message) == (True, True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize("closed", ["tmkms-state.json", "consensus.key", "tmkms.toml", "."])
def test_unreadable_files_suggest_copying_instead_of_chown(operator, tmp_path, closed):
    """The files belong to the old signer's user, and changing their owner could break it while it is signing."""
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    for parent in list(tmp_path.parents)[:3]:
        parent.chmod(parent.stat().st_mode | 0o055)
    (tmp_path / "old" / closed).chmod(0o600)
    with as_service():
        ran = operator.run("import", str(tmp_path / "old"), "--out", str(tmp_path / "homes"))
    assert ran.code == 2, ran
    assert "into one directory that this user can read" in ran.err, ran
    assert "chown" not in ran.err, ran


def test_secp256k1_key_from_tmkms_is_imported_but_cannot_be_split(operator, tmp_path):
    """tmkms calls this an account key, and its file is indistinguishable from that of an Ed25519 key."""
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "old")
    config = tmp_path / "old" / "tmkms.toml"
    key = json.loads((KEYS / "secp256k1.json").read_text())
    replace_in(config, '"consensus"', '"account"')
    (tmp_path / "old" / "consensus.key").write_text(key["priv_key"]["value"])
    (tmp_path / "old" / "tmkms-state.json").unlink()
    words = ("import", str(config), *NODES, "--out", str(tmp_path / "homes"))
    assert "a secp256k1 key cannot be split into shares" in operator.run(*words, "--shares").refused
    assert not (tmp_path / "homes").exists()
    assert operator.run(*words).code == 0
    taken = load_key_file(tmp_path / "homes" / "b" / "priv" / "priv_validator_key.json")
    assert taken.address == key["address"]
