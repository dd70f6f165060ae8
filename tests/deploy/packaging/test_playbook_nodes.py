"""What the playbook concludes and prints when the inventory's nodes differ from those that the replicas dial."""

import json
import runpy

import pytest

from tests.support.packaging.playbook import RELAYS, ROLE, SETTINGS, hosts, with_homes

CHANGES = runpy.run_path(ROLE / "filter_plugins/node_changes.py")
STEPS = runpy.run_path(ROLE / "filter_plugins/next_steps.py")

VALIDATOR = "F" * 40
SOCKET = "unix:///run/cometbft/privval.sock"
OLD = f"tcp://{'a' * 40}@10.0.0.20:9440"
NEW = f"tcp://{'b' * 40}@10.0.0.21:9440"
RETIRED = {"retired_addrs": [OLD]}


def new_node(address=NEW, **changes):
    """Return a node's host after the playbook has installed its relay."""
    relay_id, _, endpoint = address.removeprefix("tcp://").partition("@")
    host = hosts(validator={"address": endpoint.partition(":")[0], "node_user": "gaia"})[-1]
    return RELAYS["with_relay"](host | {"name": "new", "relay_id": relay_id} | changes)


def old_node(address=OLD):
    return new_node(address, name="old", relay_home="complete")


class Cluster:
    """Replicas that dial some addresses and are connected to the `served` ones, and an inventory of `nodes`."""

    def __init__(self, nodes, dialed, served=(), *, override="", variables=(), results=(), relay_id=""):
        reports = [{"address": address, "served_by": ["kms1"], "id": relay_id} for address in served]
        reports += [{"address": address, "served_by": [], "id": ""} for address in dialed if address not in served]
        homes = with_homes(hosts(variables)[:3], f"validator_addr = {json.dumps(dialed)}")
        for home in homes:
            home["saved"]["validator_addr_override"] = override
        self.changes = CHANGES["node_changes"](SETTINGS["with_settings"](homes), nodes, {"nodes": reports})
        self.warnings = self.changes["warnings"]
        self.steps = STEPS["node_steps"](self.changes, "testnet-1", "kms0", dict(results))
        self.validator_addr = self.changes["edits"].get("kms0", {}).get("validator_addr", dialed)
        self.to_copy = [line.strip() for line in self.steps if line.startswith(" " * 5)]

    def cutover(self, *, has_sentry=True):
        arguments = (self.changes, VALIDATOR, "testnet-1", "kms0")
        return "\n".join(STEPS["cutover_steps"](*arguments, results={}, is_new_key=False, has_sentry=has_sentry))


POINTING = [
    f"priv_validator_laddr = '{SOCKET}'",
    "RuntimeDirectory=cometbft",
    "ExecStartPre=-/bin/rm -f /run/cometbft/privval.sock",
    "sudo systemctl daemon-reload",
    "sudo -u cmkms cmkms status",
]


@pytest.mark.parametrize("lost", [OLD, "tcp://10.0.0.20:26659"], ids=["relay", "no relay"])
def test_retired_node_is_replaced_on_the_replicas_before_the_new_one_restarts(lost):
    cluster = Cluster([new_node()], [lost], variables={"retired_addrs": [lost]})
    assert "NOT SIGNING" in cluster.steps[0]
    assert (cluster.validator_addr, cluster.to_copy, cluster.warnings) == ([NEW], POINTING, [])
    assert cluster.changes["postpones_upgrade"]


@pytest.mark.parametrize("retired", [[], ["10.0.0.20:9440"]], ids=["not retired", "retired"])
def test_new_relay_at_the_same_address_replaces_the_old_id(retired):
    new = OLD.replace("a" * 40, "b" * 40)
    variables = {"retired_addrs": retired}
    assert Cluster([new_node(new)], [OLD], variables=variables).validator_addr == [new]
    assert Cluster([old_node(new)], [new], variables=variables).changes["edits"] == {}


@pytest.mark.parametrize("served", [[OLD], []], ids=["voting", "down"])
def test_second_node_joins_without_retiring_the_first(served):
    cluster = Cluster([old_node(), new_node()], [OLD], served)
    assert (cluster.validator_addr, cluster.to_copy, cluster.warnings) == ([OLD, NEW], POINTING, [])


@pytest.mark.parametrize("retired", [OLD, "10.0.0.20:9440", "tcp://10.0.0.20:9440"])
def test_retired_address_is_removed_without_any_step(retired):
    cluster = Cluster([old_node(NEW)], [OLD, NEW], [NEW], variables={"retired_addrs": retired})
    assert (cluster.validator_addr, cluster.steps, cluster.warnings) == ([NEW], [], [])
    assert not cluster.changes["postpones_upgrade"]


@pytest.mark.parametrize("served", [[OLD], []], ids=["voting", "down"])
@pytest.mark.parametrize("retired", [[], ["10.0.0.20:9441"], [OLD.replace("a" * 40, "c" * 40)]])
def test_address_that_is_not_retired_is_kept_even_if_the_inventory_has_dropped_it(served, retired):
    cluster = Cluster([new_node()], [OLD], served, variables={"retired_addrs": retired})
    assert cluster.validator_addr == [OLD, NEW]
    [warning] = cluster.warnings
    assert f"also dial {OLD}" in warning


@pytest.mark.parametrize("dialed", [OLD, OLD.removeprefix("tcp://").upper(), "tcp://10.0.0.20:9440"])
def test_retired_address_is_kept_while_it_is_served_however_it_is_spelled(dialed):
    cluster = Cluster([new_node()], [dialed], [OLD], variables=RETIRED)
    assert cluster.validator_addr == [dialed, NEW]
    [warning] = cluster.warnings
    assert "still serve a node there" in warning


def test_relay_that_is_served_under_another_name_is_not_added_again():
    alias = ["tcp://alias:9440"]
    assert Cluster([old_node()], alias, alias, relay_id="a" * 40).changes["edits"] == {}


def test_retirement_that_failed_is_left_to_the_operator():
    cluster = Cluster([old_node(NEW)], [OLD, NEW], [NEW], variables=RETIRED, results={"kms1": {"msg": "disk full"}})
    assert cluster.to_copy == [f"validator_addr = ['{NEW}']"]


def test_edit_that_failed_is_the_first_step():
    cluster = Cluster(
        [new_node()], [OLD], variables=RETIRED, results={"kms0": {"changed": True}, "kms1": {"msg": "disk full"}}
    )
    assert cluster.steps[1].startswith("1. On kms1, the playbook could not edit /var/lib/cmkms/config.toml: disk full.")
    assert cluster.to_copy == [f"validator_addr = ['{NEW}']", *POINTING]


def test_overridden_setting_is_left_to_the_operator():
    cluster = Cluster([old_node(), new_node()], [OLD], override="CMKMS_VALIDATOR_ADDR")
    assert cluster.to_copy == [f"CMKMS_VALIDATOR_ADDR={OLD},{NEW}", *POINTING]


@pytest.mark.parametrize("served", [[OLD], []], ids=["voting", "down"])
def test_node_that_is_set_up_needs_no_steps_and_excuses_no_check(served):
    cluster = Cluster([old_node()], [OLD], served)
    assert (cluster.steps, cluster.warnings) == ([], [])
    assert not cluster.changes["awaits_node"]
    assert not cluster.changes["postpones_upgrade"]


def test_node_that_the_replicas_dial_directly_gets_no_warning():
    assert Cluster([old_node(NEW)], [OLD, NEW], variables={"init_options": f"--validator-addr {OLD}"}).warnings == []
    assert Cluster([], [OLD]).warnings == []


@pytest.mark.parametrize(
    ("laddr", "printed"),
    [("tcp://127.0.0.1:26659", "tcp://127.0.0.1:26659"), ("noise://N@[::1]:1", "noise://RELAY_ID@[::1]:1")],
)
def test_node_that_listens_on_tcp_needs_no_change_to_its_unit(laddr, printed):
    cluster = Cluster([new_node(node_laddr=laddr)], [OLD])
    assert cluster.to_copy == [f"priv_validator_laddr = '{printed}'", POINTING[-1]]


def test_cutover_without_a_sentry_activates_from_the_state_file():
    assert (
        Cluster([new_node()], [NEW]).cutover(has_sentry=False).endswith("cluster activate --from /run/old-state.json")
    )


def test_cutover_prepares_everything_before_it_stops_the_node():
    text = Cluster([new_node()], [NEW]).cutover()
    order = ["back up the key", POINTING[0], "Stop the node", "Copy the old signer's state file"]
    order += ["remove the old signer's key", "Start the node", "Activate"]
    assert sorted(order, key=text.index) == order


def test_cutover_stops_both_nodes_before_it_starts_either():
    text = Cluster([old_node(), new_node()], [OLD, NEW]).cutover()
    order = ["On old, point", "On new, point", "Stop the nodes on old and new", "every node's home"]
    order += ["Start the node on old", "Start the node on new", "Activate"]
    assert sorted(order, key=text.index) == order
