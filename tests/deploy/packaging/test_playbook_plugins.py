"""The logic in the playbook's filters and module. `tests/deploy/ansible/` tests them under Ansible."""

import base64
import hashlib
import json
import os
import runpy

import pytest

from cmkms.config.settings import RELAY_PORT
from tests.support.guard_records import SIGNERS
from tests.support.packaging.installation import REPOSITORY
from tests.support.packaging.playbook import ROLE

holds_key = runpy.run_path(ROLE / "filter_plugins/key_material.py")["holds_key"]
key_type = runpy.run_path(ROLE / "filter_plugins/key_material.py")["key_type"]
with_relays = runpy.run_path(ROLE / "filter_plugins/relay_addresses.py")["with_relays"]
survey = runpy.run_path(ROLE / "library/cmkms_node_addresses.py")["survey"]

KEY_FILE = (SIGNERS / "priv_validator_key.json").read_text()
SECRET = json.loads(KEY_FILE)["priv_key"]["value"]
SEED = base64.b64decode(SECRET)[:32]
PUBLIC = hashlib.sha256(b"public").digest()
ID = "a" * 40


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


def node(uses=(), **changes):
    return {
        "name": "validator",
        "address": "10.0.0.20",
        "owns_address": True,
        "relay_port": "9440",
        "relay_options": [],
        "node_laddr": "unix:///run/cometbft/privval.sock",
        "saved_listen": "",
        "saved_relay": {},
        "listening": [],
        "configured": [{"source": "config.toml", "address": address} for address in uses],
        "has_node_config": True,
    } | changes


def chain(*dialed, state="armed"):
    return {"guard": {"state": state}, "connections": [{"address": address} for address in dialed]}


TMKMS = ["tcp://0.0.0.0:26659"]
SOCKET = ["unix:///run/cometbft/privval.sock"]
OLD_RELAY = f"tcp://{ID}@10.0.0.20:26659"


@pytest.mark.parametrize(
    ("host", "status", "port"),
    [
        pytest.param(node(TMKMS), {}, 9440, id="new"),
        pytest.param(node(relay_port=26659), {}, 26659, id="unused-port-by-choice"),
        pytest.param(node(SOCKET, saved_listen="10.0.0.20:26659"), chain(OLD_RELAY), 26659, id="existing"),
        pytest.param(node(TMKMS, saved_listen=":26659"), chain(OLD_RELAY), 26659, id="active-with-stale-files"),
        pytest.param(node(SOCKET, saved_listen=":7000"), chain(state="unborn"), 7000, id="during-the-cutover"),
        pytest.param(node(SOCKET), chain(OLD_RELAY), 26659, id="lost-home"),
        pytest.param(node(has_node_config=False), chain("tcp://10.0.0.20:26659"), 26659, id="lost-host-without-id"),
        pytest.param(node(), chain(f"tcp://{ID}@10.0.0.99:26659"), 26659, id="replaced-at-another-address"),
        pytest.param(node(["tcp://127.0.0.1:26659"]), chain(OLD_RELAY), 26659, id="node-on-loopback"),
        pytest.param(node(), chain(OLD_RELAY, f"tcp://{ID}@10.0.0.20:9440"), 9440, id="several-candidates"),
        pytest.param(node(TMKMS), chain("tcp://10.0.0.20:26659"), 9440, id="replicas-dial-the-node"),
    ],
)
def test_relay_gets_its_port(host, status, port):
    [planned] = with_relays([host], status)
    assert (planned["relay_address"], planned["relay_problems"]) == (f"10.0.0.20:{port}", [])


def test_additional_node_does_not_inherit_the_port_of_an_existing_relay():
    planned = with_relays([node(), node(address="fd00::21", owns_address=False)], chain(OLD_RELAY))
    assert [(one["relay_listen"], one["relay_address"]) for one in planned] == [
        ("10.0.0.20:26659", "10.0.0.20:26659"),
        (":9440", "[fd00::21]:9440"),
    ]


@pytest.mark.parametrize(
    ("host", "status", "problem"),
    [
        (node(TMKMS, relay_port=26659), {}, "cannot use port 26659: config.toml has tcp://0.0.0.0:26659"),
        (node(["tcp://127.0.0.1:9440"]), {}, "cannot use port 9440"),
        (node(listening=["[::]:9440"]), {}, "another program is listening on [::]:9440"),
        (node(relay_port=26659, has_node_config=False), {}, "config.toml was not found"),
        (node(TMKMS, saved_listen=":26659"), chain(OLD_RELAY, state="unborn"), "Change listen in the relay's"),
        (node(TMKMS), chain(OLD_RELAY), "Change the port in validator_addr"),
        (node(TMKMS, node_laddr="tcp://127.0.0.1:26659"), {}, "cannot dial tcp://127.0.0.1:26659"),
        (node(TMKMS, relay_options=["--node", "tcp://localhost:26659"]), {}, "cannot dial tcp://localhost:26659"),
        (node(["unix:///var/run/cometbft/privval.sock"]), {}, "cannot dial unix:///run/cometbft/privval.sock"),
        (node(TMKMS, relay_options=["--listen=:26659"]), {}, "cannot use :26659"),
        (node(["localhost:8081"]), {}, "Set --http-addr in cmkms_relay_options"),
    ],
)
def test_address_that_the_node_uses_is_refused(host, status, problem):
    [[found]] = (planned["relay_problems"] for planned in with_relays([host], status))
    assert problem in found


def survey_of(root, files):
    for name, text in ({"etc/passwd": "gaia:x:999:999::/people/gaia:/bin/sh\n"} | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return survey(root, "gaia", "/var/lib/cmkms-relay", "hub-4")


CONFIG = '# laddr = "tcp://0.0.0.0:1"\npriv_validator_laddr = "tcp://0.0.0.0:1234"\nseeds = "id@seed:2"\n'
UNIT = "etc/systemd/system/gaiad.service"


@pytest.mark.parametrize(
    "files",
    [
        {"people/gaia/.gaia/config/config.toml": CONFIG},
        {"var/lib/node/config/config.toml": CONFIG},
        {"disk/hub/config/config.toml": CONFIG, UNIT: "ExecStart=gaiad start --home \\\n  /disk/hub\n"},
        {"disk/hub/config/config.toml": CONFIG, f"{UNIT}.d/home.conf": 'Environment="DAEMON_HOME=/disk/hub"\n'},
        {"disk/hub/config/config.toml": CONFIG, UNIT: "EnvironmentFile=-/etc/hub\n", "etc/hub": "CMTHOME=/disk/hub"},
        {"proc/7/root/hub/config/config.toml": CONFIG, "proc/7/cmdline": "gaiad\0start\0--home=/hub\0"},
        {UNIT: "ExecStart=cometbft node --priv_validator_laddr tcp://0.0.0.0:1234\n"},
        {"proc/7/environ": "PASSWORD=host:5\0GAIAD_PRIV_VALIDATOR_LADDR=tcp://0.0.0.0:1234\0"},
    ],
)
def test_signer_address_is_found_without_a_listening_node(tmp_path, files):
    assert [use["address"] for use in survey_of(tmp_path, files)["configured"]] == ["tcp://0.0.0.0:1234"]


def test_config_without_a_genesis_file_is_not_taken_for_the_node(tmp_path):
    assert not survey_of(tmp_path, {"root/.gaia/config/config.toml": CONFIG})["has_node_config"]
    assert survey_of(tmp_path, {"root/.gaia/config/genesis.json": "{}"})["has_node_config"]


def test_homes_and_units_of_the_chains_node_are_found_without_returning_a_key(tmp_path):
    files = {
        "srv/hub/config/config.toml": 'priv_validator_key_file = "keys/own.json"',
        "srv/hub/config/genesis.json": '{"chain_id": "hub-4"}',
        "srv/hub/keys/own.json": KEY_FILE,
        "srv/other/config/config.toml": "",
        "srv/other/config/genesis.json": '{"chain_id": "other-1"}',
        UNIT: "User=gaia\nExecStart=/bin/cosmovisor run start\n",
        "etc/systemd/system/feeder.service": "User=gaia\nExecStart=/bin/feeder\n",
        "etc/systemd/system/other.service": "User=other\nExecStart=/bin/otherd start\n",
    }
    found = survey_of(tmp_path, files)
    home = tmp_path / "srv/hub"
    address = json.loads(KEY_FILE)["address"]
    assert found["node_homes"] == [{"path": str(home), "key_file": f"{home}/keys/own.json", "key_address": address}]
    assert found["node_units"] == ["gaiad.service"]
    assert SECRET not in str(found)


def test_sockets_of_the_relay_are_not_reported(tmp_path):
    (tmp_path / "proc/7/fd").mkdir(parents=True)
    os.symlink("socket:[12]", tmp_path / "proc/7/fd/3")  # noqa: PTH211 - the target is not a path
    files = {
        "proc/7/cmdline": "python\0/opt/cmkms/bin/cmkms\0relay\0",
        "proc/net/tcp": "0: 00000000:6823 0:0 0A 0 0 0 0 0 11\n1: 00000000:24E0 0:0 0A 0 0 0 0 0 12\n"
        "2: 00000000:0016 0:0 01 0 0 0 0 0 13\n",
        "proc/net/unix": "0: 2 0 00010000 0001 01 14 /run/node.sock\n0: 2 0 00000000 0001 03 15 /run/client.sock\n",
        "var/lib/cmkms-relay/config.toml": 'listen = ":9440"\n',
    }
    found = survey_of(tmp_path, files)
    assert (found["listening"], found["saved_listen"]) == (["0.0.0.0:26659", "unix:///run/node.sock"], ":9440")
