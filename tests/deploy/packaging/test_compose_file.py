"""The Docker Compose example: separate homes, hardened containers and valid setup instructions."""

import re
import shlex
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
import yaml

from tests.support.command_tree import complaint
from tests.support.packaging.recipes import instructions

REPOSITORY = Path(__file__).resolve().parents[3]
TEXT = (REPOSITORY / "configs" / "compose.yaml").read_text()
REPLICAS = yaml.safe_load(TEXT)["services"]


def test_every_replica_has_its_own_home():
    for name, replica in REPLICAS.items():
        assert replica["volumes"] == [f"./homes/{name}:/var/lib/cmkms"]


def test_every_container_is_hardened():
    for replica in REPLICAS.values():
        assert (replica["read_only"], replica["cap_drop"], replica["restart"]) == (True, ["ALL"], "always")
        assert (replica["security_opt"], replica["ulimits"]) == (["no-new-privileges:true"], {"core": 0})


def test_init_command_is_valid_and_matches_the_services():
    [line] = re.findall(r"docker run .*? cmkms (cluster init .*)", instructions(TEXT))
    words = shlex.split(line)
    assert complaint(words) == ""
    nodes = [word for word in words if "=" in word]
    assert nodes == [f"{name}={name}:9430" for name in REPLICAS]


@pytest.mark.parametrize(
    ("compose_file", "settings_file"),
    [("compose.yaml", "compose.yaml"), ("openbao/compose.yaml", "openbao/config.toml")],
)
def test_node_is_dialed_at_an_address_that_no_other_container_can_get(compose_file, settings_file):
    text = (REPOSITORY / "configs" / compose_file).read_text()
    project = yaml.safe_load(text)
    [address] = re.findall(rf"docker network connect --ip (\S+) {project['name']}_signing ", instructions(text))
    settings = (REPOSITORY / "configs" / settings_file).read_text()
    assert re.findall(r'(?:validator.addr|rpc)[ ="]+\w+://([^:]+):', settings) == [address, address]
    [pool] = project["networks"]["signing"]["ipam"]["config"]
    assert ip_address(address) in ip_network(pool["subnet"])
    assert ip_address(address) not in ip_network(pool["ip_range"])
    assert address != pool["gateway"]


def test_wait_command_is_valid():
    [line] = re.findall(r"exec node-0 cmkms (.*)", instructions(TEXT))
    assert complaint(shlex.split(line)) == ""
