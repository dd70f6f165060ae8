"""`cmkms relay` configuration: precedence, validation and `--save`."""

import re
import shlex

import pytest

from cmkms.config.settings import PUB_KEY, RECOVERY, REPLICA
from cmkms.config.value_sources import RelayFlags
from cmkms.core.errors import ConfigError
from cmkms.nodes.relay.config import load_relay_config

KEY = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
PINS = tuple(f"{digit}" * 64 for digit in "abc")
NEEDED = {"node": "unix:///run/node.sock", "listen": "10.0.0.20:9440", "pub_key": KEY, "replica": PINS}


def load(home, environ=None, **flags):
    return load_relay_config(RelayFlags(home=str(home), **flags), environ or {})


def test_flags_override_variables_which_override_the_file(tmp_path):
    tmp_path.joinpath("config.toml").write_text(
        f'node = "unix:///file"\nlisten = "10.0.0.1:1"\npub_key = "{KEY}"\nreplica = ["{PINS[0]}"]\n'
    )
    config = load(tmp_path, {"CMKMS_NODE": "unix:///variable", "CMKMS_LISTEN": "10.0.0.2:2"}, listen="10.0.0.3:3")
    assert (str(config.node), str(config.listen)) == ("unix:///variable", "10.0.0.3:3")


def test_replica_name_is_parsed_or_defaults_to_fingerprint_prefix(tmp_path):
    lines = (PINS[0], f"kms-b#{PINS[1]}", f"kms-c=10.0.0.12:9430#{PINS[2]}")
    assert [*load(tmp_path, **NEEDED | {"replica": lines}).replicas.values()] == ["aaaaaaaa", "kms-b", "kms-c"]


@pytest.mark.parametrize("missing", NEEDED)
def test_missing_settings_are_reported(tmp_path, missing):
    with pytest.raises(ConfigError, match=f"^{missing} is missing; add {missing} = "):
        load(tmp_path, **{name: value for name, value in NEEDED.items() if name != missing})


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"replica": ("abc",)}, "expected 64 hex digits, which `cmkms identity show` prints after the #"),
        ({"replica": (PINS[0], PINS[0])}, "two replicas have the identity"),
        ({"replica": (f"a#{PINS[0]}", f"a#{PINS[1]}")}, "two replicas have the name a"),
        ({"pub_key": "c2hvcnQ="}, "expected the validator's public key in hex, base64 or JSON"),
        ({"listen": "10.0.0.20:0"}, "port 0 selects a random port"),
        ({"node": "tcp://127.0.0.1:26659", "listen": ":26659"}, "is the node's own address"),
    ],
)
def test_invalid_settings_are_refused(tmp_path, changed, why):
    with pytest.raises(ConfigError, match=re.escape(why)):
        load(tmp_path, **NEEDED | changed)


def test_saved_settings_are_loaded(operator, tmp_path):
    words = [f"--{name.replace('_', '-')}={value}" for name, value in NEEDED.items() if name != "replica"]
    ran = operator.run("relay", "--save", "--home", str(tmp_path), *words, *(f"--replica={pin}" for pin in PINS))
    assert ran.code == 0, ran.err
    assert re.search(r'^validator_addr = "tcp://[0-9a-f]{40}@10\.0\.0\.20:9440"$', ran.out, re.MULTILINE)
    saved = load(tmp_path)
    assert (str(saved.node), len(saved.replicas)) == (NEEDED["node"], 3)


def test_relay_command_printed_by_identity_show_is_complete(operator, tmp_path):
    nodes = [f"--replica={name}=10.0.0.1{number}:9430" for number, name in enumerate("abc")]
    chain = ("--chain-id", "test-1", "--validator-addr", "tcp://10.0.0.20:9440", "--generate-key")
    operator.run("cluster", "init", *nodes, *chain, "--out", str(tmp_path / "set"))
    ran = operator.run("identity", "show", "--home", str(tmp_path / "set" / "b"))
    (command,) = re.findall(r"^cmkms (relay .+)$", ran.err, re.MULTILINE)
    assert operator.run(*shlex.split(command), "--save", "--home", str(tmp_path / "relay")).code == 0
    saved = load(tmp_path / "relay")
    assert ([*saved.replicas.values()], str(saved.listen)) == ([*"abc"], "10.0.0.20:9440")


def test_id_shown_before_setup_is_the_id_of_the_saved_relay(operator, tmp_path):
    shown = operator.run("relay", "--show-id", "--home", str(tmp_path / "relay"))
    words = [f"--{name.replace('_', '-')}={value}" for name, value in NEEDED.items() if name != "replica"]
    saved = operator.run("relay", "--save", "--home", str(tmp_path / "relay"), *words, f"--replica={PINS[0]}")
    assert re.fullmatch(r"[0-9a-f]{40}\n", shown.out)
    assert f"tcp://{shown.out.strip()}@" in saved.out


@pytest.mark.parametrize("setting", [PUB_KEY, REPLICA, RECOVERY], ids=lambda setting: setting.key)
def test_example_of_a_key_is_only_a_placeholder(setting):
    assert re.fullmatch("[A-Z_#]+", setting.example)
