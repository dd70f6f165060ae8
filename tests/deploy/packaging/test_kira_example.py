"""Check that the files in configs/kira-sekin are consistent with each other and use valid commands."""

import configparser
import re
import shlex
import shutil
import subprocess
from base64 import b64decode, b64encode
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.support.command_tree import complaint

FILES = Path(__file__).resolve().parents[3] / "configs" / "kira-sekin"
SEKAI = ip_address("10.1.0.3")


class Compose(yaml.SafeLoader):
    """A YAML loader that supports Compose's `!override` tag."""


Compose.add_constructor("!override", lambda loader, node: loader.construct_mapping(node, deep=True))


def services(name):
    return Compose((FILES / name).read_text()).get_single_data()["services"]


def addresses(name):
    on_kiranet = {key: value for key, value in services(name).items() if "profiles" not in value}
    return {key: value["networks"]["kiranet"]["ipv4_address"] for key, value in on_kiranet.items()}


def test_imported_homes_match_the_services():
    script = services("cmkms.yaml")["import"]["entrypoint"][2]
    nodes = dict(re.findall(r"--replica (\S+?)=(\S+?):9430", script))
    assert nodes == addresses("cmkms.yaml")
    for name in nodes:
        [volume] = services("cmkms.yaml")[name]["volumes"]
        assert volume["source"] == f"./tmkms/state/{name}"
        assert f"/tmkms/state/{name}" in script


def test_activation_runs_on_the_network_of_the_replicas():
    begin, replica = (services("cmkms.yaml")[name] for name in ("begin", "tmkms"))
    assert (begin.get("network_mode"), begin["networks"]) == (None, [*replica["networks"]])


def test_tunnel_keeps_the_mac_address_of_its_replica():
    before, after = (
        [services(file)[name]["networks"]["kiranet"]["mac_address"] for name in addresses("cmkms.yaml")]
        for file in ("cmkms.yaml", "validator.yaml")
    )
    assert before == after
    assert len({*before}) == 3


def test_cmkms_commands_are_valid():
    begin = services("cmkms.yaml")["begin"]["entrypoint"]
    assert complaint(begin[1:]) == ""
    quoted = re.findall(r"exec (?:-T )?\S+ cmkms ([^>'&\n]*)", (FILES / "README.md").read_text())
    assert [complaint(shlex.split(command)) for command in quoted] == [""] * 5


@pytest.mark.skipif(shutil.which("openssl") is None, reason="tunnel.sh makes keys with openssl")
def test_tunnel_endpoints_match_each_other_and_their_replica(tmp_path):
    replicas = addresses("cmkms.yaml")
    tunnels = services("validator.yaml")
    assert tunnels.keys() == replicas.keys()
    shutil.copytree(FILES, tmp_path, dirs_exist_ok=True)
    for name in replicas:
        (tmp_path / "state" / name).mkdir(parents=True)
    subprocess.run(["sh", tmp_path / "tunnel.sh", "validator.example.com"], check=True)
    for name, address in replicas.items():
        validator = configparser.ConfigParser()
        validator.read(tmp_path / "tunnel" / f"{name}.conf")
        signer = configparser.ConfigParser()
        signer.read(tmp_path / "state" / name / "tunnel.conf")
        assert public_key(validator) == signer["Peer"]["PublicKey"]
        assert public_key(signer) == validator["Peer"]["PublicKey"]
        assert signer["Interface"]["Address"] == validator["Peer"]["AllowedIPs"] == f"{address}/32"
        reached = [ip_network(network.strip()) for network in signer["Peer"]["AllowedIPs"].split(",")]
        for other in (SEKAI, *map(ip_address, replicas.values())):
            assert any(other in network for network in reached)
        port = signer["Peer"]["Endpoint"].removeprefix("validator.example.com:")
        assert tunnels[name]["ports"] == [f"{port}:{validator['Interface']['ListenPort']}/udp"]
        assert tunnels[name]["volumes"] == [f"./tmkms/tunnel/{name}.conf:/etc/wireguard/cmkms.conf:ro"]


def public_key(end):
    private = X25519PrivateKey.from_private_bytes(b64decode(end["Interface"]["PrivateKey"]))
    return b64encode(private.public_key().public_bytes_raw()).decode()
