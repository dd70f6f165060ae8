"""The Compose sample: no two replicas share a home, each is shut in, and its own instructions can be followed."""

import re
import shlex
from pathlib import Path

import yaml

from tests.support.command_tree import complaint

REPOSITORY = Path(__file__).resolve().parents[2]
TEXT = (REPOSITORY / "configs" / "compose.yaml").read_text()
REPLICAS = yaml.safe_load(TEXT)["services"]


def instructions():
    """The comment at the top, without its marks and with continued lines joined."""
    comment = "\n".join(line.lstrip("# ") for line in TEXT.splitlines() if line.startswith("#"))
    return comment.replace("\\\n", " ")


def test_every_replica_has_a_home_of_its_own():
    for name, replica in REPLICAS.items():
        assert replica["volumes"] == [f"./homes/{name}:/var/lib/cmkms"]


def test_every_replica_is_shut_in():
    for replica in REPLICAS.values():
        assert (replica["read_only"], replica["cap_drop"], replica["restart"]) == (True, ["ALL"], "always")
        assert (replica["security_opt"], replica["ulimits"]) == (["no-new-privileges:true"], {"core": 0})


def test_the_homes_are_made_by_a_command_that_exists_for_the_services_that_exist():
    [line] = re.findall(r"docker run .*? cmkms (cluster init .*)", instructions())
    words = shlex.split(line)
    assert complaint(words) == ""
    nodes = [word for word in words if "=" in word]
    assert nodes == [f"{name}={name}:9430" for name in REPLICAS]


def test_the_cluster_is_waited_for_by_a_command_that_exists():
    [line] = re.findall(r"exec node-0 cmkms (.*)", instructions())
    assert complaint(shlex.split(line)) == ""
