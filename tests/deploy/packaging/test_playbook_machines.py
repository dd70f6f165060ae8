"""How the playbook tells one machine with two names from two machines, one of which may be a clone."""

import json

import pytest

from tests.support.packaging.machine import Machine, why_not_here
from tests.support.packaging.playbook import INVENTORY, ROLE, hosts, with_homes

review = INVENTORY["review"]

NEW = hosts()
RUNNING = with_homes(hosts(), "")
ELSEWHERE = {"address": "10.0.0.99", "peer_address": "10.0.0.99:9430"}


def alias(host, **changes):
    return host | {"name": "alias", "id": "alias"} | changes


def clone(host, **changes):
    return alias(host, name="clone", machine="clone", ip_addresses=["10.0.0.99"], **ELSEWHERE) | changes


@pytest.mark.parametrize("address", [{}, ELSEWHERE], ids=["same address", "another address"])
@pytest.mark.parametrize(
    "original",
    [NEW[0], NEW[3], NEW[3] | {"relay_home": "complete"}],
    ids=["new replica", "new node", "node with a relay"],
)
def test_machine_that_is_listed_twice_is_refused_with_no_other_advice(original, address):
    others = [host for host in NEW if host["name"] != original["name"]]
    [problem] = review([*others, original, alias(original, **address)])["problems"]
    assert problem.startswith(f"{original['name']}, alias are the same machine. Correct the inventory")


def test_repeated_machine_is_not_told_to_change_its_replica_id():
    [problem] = review([*RUNNING, alias(RUNNING[0], id="kms0")])["problems"]
    assert "are the same machine" in problem


@pytest.mark.parametrize(
    "inventory",
    [[*RUNNING, alias(RUNNING[0])], [*NEW, alias(NEW[0], is_replica=False, is_node=True)]],
    ids=["running replica", "node beside a replica"],
)
def test_second_name_that_does_no_harm_is_only_a_warning(inventory):
    [warning] = INVENTORY["repetitions"](inventory)
    assert "kms0, alias are the same machine" in warning
    assert review(inventory) == {"problems": [], "warnings": [warning]}


def test_machine_that_was_cloned_with_its_memory_is_another_machine():
    assert review([*NEW, clone(NEW[3], machine=NEW[3]["machine"])]) == {"problems": [], "warnings": []}


def test_cloned_replica_is_refused():
    [problem] = review([clone(RUNNING[0]), *RUNNING])["problems"]
    assert "clone, kms0 each have the home of replica kms0" in problem


def test_cloned_relay_is_refused():
    node = RUNNING[3] | {"relay_home": "complete", "relay_id": "a" * 40}
    [problem] = review([*RUNNING[:3], node, clone(node)])["problems"]
    assert "The relays on validator, clone have the same identity" in problem


@pytest.mark.skipif(bool(why_not_here()), reason=why_not_here())
def test_inspection_tells_apart_hosts_that_share_a_kernel_and_a_machine_id(tmp_path):
    script = (ROLE / "files/inspect.sh").read_text()

    def inspect(host):
        host.write("/etc/machine-id", "0" * 32)
        return json.loads(host.run("sh", "-c", f"exec 2>/dev/null\n{script}", "inspect", "/home", "", "root"))[
            "machine"
        ]

    with Machine(tmp_path / "original", {}) as original, Machine(tmp_path / "clone", {}) as copy:
        assert inspect(original) == inspect(original) != inspect(copy)
