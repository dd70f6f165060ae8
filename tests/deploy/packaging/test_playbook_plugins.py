"""The logic in the playbook's filters and module. `tests/deploy/ansible/` tests them under Ansible."""

import base64
import hashlib
import json
import runpy

import pytest

from cmkms.config.settings import RELAY_PORT
from tests.support.guard_records import SIGNERS
from tests.support.packaging.installation import REPOSITORY
from tests.support.packaging.playbook import RELAYS, ROLE, hosts

holds_key = runpy.run_path(ROLE / "filter_plugins/key_material.py")["holds_key"]
key_type = runpy.run_path(ROLE / "filter_plugins/key_material.py")["key_type"]
key_copies = runpy.run_path(ROLE / "library/cmkms_key_copies.py")["key_copies"]

KEY_FILE = (SIGNERS / "priv_validator_key.json").read_text()
SECRET = json.loads(KEY_FILE)["priv_key"]["value"]
SEED = base64.b64decode(SECRET)[:32]
PUBLIC = hashlib.sha256(b"public").digest()
ADDRESS = json.loads(KEY_FILE)["address"]


@pytest.mark.parametrize(
    "value",
    [
        KEY_FILE,
        json.loads(KEY_FILE),
        KEY_FILE.splitlines(),
        SECRET,
        SECRET.rstrip("="),
        {"share": [SECRET]},
        base64.b64encode(KEY_FILE.encode()).decode(),
        base64.encodebytes(KEY_FILE.encode()).decode(),
        base64.urlsafe_b64encode(b"\xfb" + SEED[1:]).decode(),
        base64.b64encode(SEED).decode() + "\n",
        SEED.hex(),
        SEED,
        list(SEED),
        ["--key", SECRET],
        f"--identity={SECRET}",
        f"--pub-key {SECRET}",
        "-----BEGIN PRIVATE KEY-----",
    ],
    ids=lambda value: type(value).__name__,
)
def test_key_is_recognized(value):
    assert holds_key(value)


@pytest.mark.parametrize(
    "value",
    [
        None,
        9440,
        "priv_validator_key.json",
        "secrets/priv_key/cosmoshub.json",
        "/Users/JohnSmith/Documents/Validators/Cosmos1/Mainnet/priv_validator_key.json",
        "/home/deploy/secrets/cosmoshub/validator/consensuskey",
        "dist/cmkms-0.1.0.dev1920+g1a2b3c4d.tar.gz",
        [f"https://rpc.example.com/{PUBLIC.hex()}?token={PUBLIC.hex()}"],
        ["--recovery", PUBLIC.hex(), "--http-addr", ":8080"],
        f"--pub-key={base64.b64encode(PUBLIC).decode()} --replica kms-0#{PUBLIC.hex()}",
    ],
)
def test_ordinary_value_is_not_taken_for_a_key(value):
    assert not holds_key(value)


@pytest.mark.parametrize(
    ("content", "kind"),
    [
        (KEY_FILE, "ed25519"),
        ("\ufeff" + KEY_FILE.replace("\n", "\r\n"), "ed25519"),
        (base64.b64encode(SEED).decode() + "\n", "ed25519"),
        (KEY_FILE.replace("Ed25519", "Secp256k1"), "secp256k1"),
        (json.dumps({"priv_key": {"value": SECRET}}), ""),
        ('{"height": "1"}', ""),
        ("", ""),
    ],
    ids=["usual", "windows", "tmkms", "secp256k1", "node-key", "state", "empty"],
)
def test_consensus_key_file_is_told_from_other_files(content, kind):
    assert key_type(content) == kind


def test_playbook_and_installer_agree_with_the_cli_on_the_relay_port():
    assert f"\ncmkms_relay_port: {RELAY_PORT}\n" in (ROLE / "defaults/main.yaml").read_text()
    assert f"':{RELAY_PORT}$'" in (REPOSITORY / "release/install.sh").read_text()


TMKMS = "tcp://0.0.0.0:26659"


def node(saved_relay=(), **variables):
    return RELAYS["with_relay"](hosts(validator=variables)[-1] | {"saved_relay": dict(saved_relay)})


@pytest.mark.parametrize(
    ("host", "listen", "address"),
    [
        (node(), "10.0.0.20:9440", "10.0.0.20:9440"),
        (node(relay_port=7000), "10.0.0.20:7000", "10.0.0.20:7000"),
        (node(relay_options="--listen :7000"), ":7000", "10.0.0.20:7000"),
        (node({"listen": ":26659"}, relay_port=7000), ":26659", "10.0.0.20:26659"),
        (node(address="fd00::21"), ":9440", "[fd00::21]:9440"),
    ],
    ids=["default", "variable", "option", "existing relay", "address is not local"],
)
def test_relay_gets_its_port(host, listen, address):
    assert (host["relay_listen"], host["relay_address"]) == (listen, address)


@pytest.mark.parametrize("address", ["none", TMKMS, "0.0.0.0:26659", "unix:///run/tmkms.sock", "noise://ab@[::]:26659"])
def test_relay_that_avoids_the_old_signer_is_accepted(address):
    assert RELAYS["old_signer_problems"](node(old_signer_addr=address)) == []


@pytest.mark.parametrize("address", [None, "", 26659, False, "/run/tmkms.sock", [TMKMS, "tcp://0.0.0.0:1234"]])
def test_old_signer_must_be_stated(address):
    [problem] = RELAYS["old_signer_problems"](node(old_signer_addr=address))
    assert problem.startswith("Set cmkms_old_signer_addr on validator")


@pytest.mark.parametrize(
    ("host", "setting"),
    [
        (node(old_signer_addr=TMKMS, relay_port=26659), "cmkms_relay_port"),
        (node(old_signer_addr="tcp://127.0.0.1:9440"), "cmkms_relay_port"),
        (node(old_signer_addr=TMKMS, relay_options="--listen=:26659"), "cmkms_relay_port"),
        (node(old_signer_addr=TMKMS, node_laddr="tcp://127.0.0.1:26659"), "cmkms_node_laddr"),
        (node(old_signer_addr=TMKMS, node_laddr="noise://ab@127.0.0.1:26659"), "cmkms_node_laddr"),
        (node(old_signer_addr=TMKMS, relay_options="--node tcp://localhost:26659"), "cmkms_node_laddr"),
        (node(old_signer_addr="unix:///var/run/cometbft/privval.sock"), "cmkms_node_laddr"),
        (node(old_signer_addr="localhost:8081"), "--http-addr"),
        (node({"listen": ":26659"}, old_signer_addr=TMKMS), "listen in /var/lib/cmkms-relay/config.toml"),
        (node({"node": "tcp://127.0.0.1:26659"}, old_signer_addr=TMKMS), "node in /var/lib/cmkms-relay/config.toml"),
    ],
)
def test_address_of_the_old_signer_is_refused(host, setting):
    [problem] = RELAYS["old_signer_problems"](host)
    assert f"Change {setting}" in problem


def copies_in(root, files):
    for name, text in ({"etc/passwd": "gaia:x:999:999::/people/gaia:/bin/sh\n"} | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return [file.removeprefix(f"{root}/") for file in key_copies(root, "gaia", "hub-4", [ADDRESS])]


def home(path, *, chain_id="hub-4", key=KEY_FILE):
    files = {"config.toml": "", "genesis.json": json.dumps({"chain_id": chain_id}), "priv_validator_key.json": key}
    return {f"{path}/config/{name}": text for name, text in files.items()}


UNIT = "etc/systemd/system/gaiad.service"


@pytest.mark.parametrize(
    ("path", "launcher"),
    [
        ("people/gaia/.gaia", {}),
        ("var/lib/node", {}),
        ("disk/hub", {UNIT: "ExecStart=gaiad start --home \\\n  /disk/hub\n"}),
        ("disk/hub", {f"{UNIT}.d/home.conf": 'Environment="DAEMON_HOME=/disk/hub"\n'}),
        ("disk/hub", {UNIT: "EnvironmentFile=-/etc/hub\n", "etc/hub": "CMTHOME=/disk/hub"}),
        ("proc/7/root/hub", {"proc/7/cmdline": "gaiad\0start\0--home=/hub\0"}),
    ],
)
def test_validator_key_is_found_in_the_home_of_a_node(tmp_path, path, launcher):
    assert copies_in(tmp_path, home(path) | launcher) == [f"{path}/config/priv_validator_key.json"]


def test_validator_key_is_found_under_the_name_that_the_node_gives_it(tmp_path):
    named = {
        "srv/hub/config/config.toml": 'priv_validator_key_file = "keys/own.json"',
        "srv/hub/keys/own.json": KEY_FILE,
    }
    assert copies_in(tmp_path, home("srv/hub") | named) == ["srv/hub/keys/own.json"]


def test_dummy_key_and_node_of_another_chain_are_not_reported(tmp_path):
    dummy = KEY_FILE.replace(ADDRESS, "0" * 40)
    assert copies_in(tmp_path, home("srv/hub", key=dummy) | home("srv/other", chain_id="other-1")) == []
