"""What the playbook concludes and prints when the inventory's nodes differ from those that the replicas dial."""

import json
import runpy

import pytest

from tests.support.packaging.playbook import ROLE, SETTINGS, hosts, with_homes

CHANGES = runpy.run_path(ROLE / "filter_plugins/node_changes.py")
STEPS = runpy.run_path(ROLE / "filter_plugins/next_steps.py")
with_relays = runpy.run_path(ROLE / "filter_plugins/relay_addresses.py")["with_relays"]

VALIDATOR = "F" * 40
SOCKET = "unix:///run/cometbft/privval.sock"
OLD = f"tcp://{'a' * 40}@10.0.0.20:9440"
NEW = f"tcp://{'b' * 40}@10.0.0.21:9440"
CLONED = f"tcp://{'a' * 40}@10.0.0.21:9440"
HOME = {"path": "/srv/gaia", "key_file": "/srv/gaia/config/priv_validator_key.json", "key_address": "0" * 40}


def new_node(address=NEW, **changes):
    """Return a node's host after the playbook has installed its relay."""
    relay_id, _, endpoint = address.removeprefix("tcp://").partition("@")
    found = {"saved_listen": "", "listening": [], "configured": [], "has_node_config": True}
    found |= {"ip_addresses": [endpoint.partition(":")[0]]}
    found |= {"name": "new", "relay_id": relay_id, "node_homes": [HOME], "node_units": ["gaiad.service"]}
    return hosts(validator={"address": endpoint.partition(":")[0], "node_user": "gaia"})[-1] | found | changes


def old_node(address=OLD, **changes):
    settled = {"name": "old", "relay_home": "complete", "configured": [{"source": "config.toml", "address": SOCKET}]}
    return new_node(address, **settled | changes)


class Cluster:
    """Replicas that dial some addresses and are connected to the `served` ones, and an inventory of `nodes`."""

    def __init__(self, nodes, dialed, served=(), *, config="", variables=(), results=()):
        self.chain = {
            "chain_id": "testnet-1",
            "address": VALIDATOR,
            "guard": {"state": "armed"},
            "connections": [{"address": address} for address in dialed],
            "nodes": [{"address": address, "served_by": ["kms1"], "is_voting": True} for address in served],
        }
        homes = with_homes(hosts(variables)[:3], f"validator_addr = {json.dumps(dialed)}\n{config}")
        self.replicas = SETTINGS["with_settings"](homes)
        self.nodes = with_relays(nodes, self.chain)
        self.changes = CHANGES["node_changes"](self.replicas, self.nodes, self.chain)
        self.steps = STEPS["node_steps"](self.changes, "testnet-1", "kms0", dict(results))
        self.validator_addr = self.changes["edits"].get("kms0", {}).get("validator_addr", dialed)
        self.to_copy = [line.strip() for line in self.steps if line.startswith(" " * 5)]

    def cutover(self, *, has_sentry=True):
        arguments = (self.changes, VALIDATOR, "testnet-1", "kms0")
        return "\n".join(STEPS["cutover_steps"](*arguments, results={}, is_new_key=False, has_sentry=has_sentry))

    def warnings(self, *other_chains):
        return CHANGES["node_warnings"](self.changes, self.replicas, self.chain, [self.chain, *other_chains])


POINTING = [
    f"priv_validator_laddr = '{SOCKET}'",
    "RuntimeDirectory=cometbft",
    "ExecStartPre=-/bin/rm -f /run/cometbft/privval.sock",
    "sudo systemctl daemon-reload",
    "sudo systemctl restart gaiad.service",
    "sudo -u cmkms cmkms status",
]


@pytest.mark.parametrize("new", [NEW, OLD.replace("a" * 40, "b" * 40)], ids=["another address", "same address"])
@pytest.mark.parametrize("lost", [OLD, "tcp://10.0.0.20:26659"], ids=["relay", "no relay"])
def test_lost_node_is_replaced_on_the_replicas_before_the_new_one_restarts(lost, new):
    cluster = Cluster([new_node(new, configured=[{"source": "config.toml", "address": ":26659"}])], [lost])
    assert "NOT SIGNING" in cluster.steps[0]
    assert (cluster.validator_addr, cluster.to_copy) == ([new], POINTING)
    assert f"replaces {lost}" in cluster.steps[-1]
    assert cluster.changes["postpones_upgrade"]
    assert cluster.warnings() == []


@pytest.mark.parametrize("served", [[OLD], []], ids=["voting", "down"])
def test_second_node_joins_without_retiring_the_first(served):
    cluster = Cluster([old_node(), new_node()], [OLD], served)
    assert (cluster.validator_addr, cluster.to_copy, cluster.warnings()) == ([OLD, NEW], POINTING, [])
    assert "retire" not in " ".join(cluster.steps)


def test_replacement_of_one_of_two_nodes_keeps_the_survivor():
    lost = f"tcp://{'c' * 40}@10.0.0.22:9440"
    cluster = Cluster([old_node(), new_node()], [lost, OLD], [OLD])
    assert (cluster.validator_addr, cluster.warnings()) == ([OLD, NEW], [])


@pytest.mark.parametrize("old", [OLD, "tcp://10.0.0.21:26659"], ids=["another host", "same node gains a relay"])
def test_served_address_is_kept_even_if_the_inventory_has_dropped_it(old):
    cluster = Cluster([new_node(configured=[{"source": "config.toml", "address": ":26659"}])], [old], [old])
    assert cluster.validator_addr == [old, NEW]
    [warning] = cluster.warnings()
    assert f"validator_addr = ['{NEW}']" in warning


def test_served_address_is_kept_however_it_is_spelled():
    spelled = OLD.removeprefix("tcp://").upper()
    assert Cluster([new_node()], [spelled], [OLD]).validator_addr == [spelled, NEW]


def test_relay_that_is_served_under_another_name_is_not_added_again():
    assert Cluster([old_node()], ["tcp://alias:9440"], ["tcp://alias:9440"]).changes["edits"] == {}


def clone_problem(dialed, served=(), **shared):
    """Return the problem with a clone that the inventory lists before its original."""
    nodes = [old_node(CLONED, name="clone", **shared), old_node(**shared)]
    [problem] = {problem for node in Cluster(nodes, dialed, served).nodes for problem in node["relay_problems"]}
    assert "clone and old have the same identity" in problem
    return problem


@pytest.mark.parametrize(
    ("dialed", "listen"),
    [(OLD, ":9440"), ("tcp://10.0.0.20:9440", ":9440"), ("tcp://alias:9440", "10.0.0.20:9440")],
    ids=["dialed with its ID", "dialed without an ID", "listening on its own address"],
)
def test_cloned_relay_is_deleted_only_on_the_clone(dialed, listen):
    problem = clone_problem([dialed], saved_listen=listen)
    assert "Leave old as it is. On clone, stop cmkms-relay, delete /var/lib/cmkms-relay," in problem
    assert "validator_addr" not in problem


def test_voting_relay_is_kept_if_the_replicas_dial_its_clone_too():
    problem = clone_problem([CLONED, OLD], [OLD])
    assert "Leave old as it is" in problem
    assert f"remove {CLONED} from validator_addr" in problem


def test_clone_is_not_guessed_if_the_replicas_use_an_unknown_name():
    assert "Leave the host that validator_addr names" in clone_problem(["tcp://alias:9440"], saved_listen=":9440")


def test_cloned_identity_outside_the_home_is_deleted_too():
    assert "/var/lib/cmkms-relay and /etc/id.json" in clone_problem([OLD], saved_relay={"identity": "/etc/id.json"})


def test_edit_that_failed_is_the_first_step():
    cluster = Cluster([new_node()], [OLD], results={"kms0": {"changed": True}, "kms1": {"msg": "disk full"}})
    assert cluster.steps[1].startswith("1. On kms1, the playbook could not edit /var/lib/cmkms/config.toml: disk full.")
    assert cluster.to_copy == [f"validator_addr = ['{NEW}']", *POINTING]


def test_overridden_setting_is_left_to_the_operator():
    cluster = Cluster([old_node(), new_node()], [OLD], config='validator_addr_override = "CMKMS_VALIDATOR_ADDR"')
    assert cluster.to_copy == [f"CMKMS_VALIDATOR_ADDR={OLD},{NEW}", *POINTING]


def test_later_run_repeats_only_the_steps_that_remain():
    assert Cluster([new_node(relay_home="complete")], [NEW]).to_copy == POINTING


@pytest.mark.parametrize("served", [[OLD], []], ids=["voting", "down"])
def test_node_that_is_set_up_needs_no_steps_and_excuses_no_check(served):
    cluster = Cluster([old_node()], [OLD], served)
    assert (cluster.steps, cluster.warnings()) == ([], [])
    assert not cluster.changes["awaits_node"]
    assert not cluster.changes["postpones_upgrade"]


def test_address_that_is_left_over_gets_a_warning_unless_the_inventory_names_it():
    [warning] = Cluster([old_node(NEW)], [OLD, NEW], [NEW]).warnings()
    assert f"also dial {OLD}" in warning
    assert f"validator_addr = ['{NEW}']" in warning
    named = {"init_options": f"--validator-addr {OLD}"}
    assert Cluster([old_node(NEW)], [OLD, NEW], [NEW], variables=named).warnings() == []


@pytest.mark.parametrize(
    ("changes", "lines"),
    [
        ({"node_laddr": "tcp://127.0.0.1:26659"}, ["priv_validator_laddr = 'tcp://127.0.0.1:26659'", *POINTING[-2:]]),
        ({"node_laddr": "noise://N@[::1]:1"}, ["priv_validator_laddr = 'noise://RELAY_ID@[::1]:1'", *POINTING[-2:]]),
        ({"node_units": ["a.service", "b.service"]}, [*POINTING[:-2], POINTING[-1]]),
    ],
)
def test_steps_fit_the_node(changes, lines):
    assert Cluster([new_node(**changes)], [OLD]).to_copy == lines


@pytest.mark.parametrize(
    ("changes", "config", "warning"),
    [
        ({"node_homes": []}, "", "No node for testnet-1 was found on new"),
        ({}, 'rpc = "http://user:secret@10.0.0.21:26657"', "use the node on new as a sentry"),
        ({"relay_home": "complete", "node_homes": [HOME | {"key_address": VALIDATOR}]}, "", "is the validator's key"),
    ],
)
def test_new_node_that_needs_attention_gets_a_warning(changes, config, warning):
    [found] = Cluster([new_node(**changes)], [OLD], config=config).warnings()
    assert warning in found
    assert "secret" not in found


def test_second_node_on_the_new_host_is_still_a_sentry():
    assert Cluster([new_node()], [OLD], config='rpc = "http://10.0.0.21:36657"').warnings() == []


def test_other_chain_gets_a_warning_only_if_its_node_shares_the_old_host():
    others = (
        {"chain_id": name, "connections": [{"address": f"tcp://{host}:9441"}]}
        for name, host in (("beside-1", "10.0.0.20"), ("apart-1", "10.0.0.40"))
    )
    [warning] = Cluster([new_node()], [OLD]).warnings(*others)
    assert "tcp://10.0.0.20:9441 for beside-1" in warning


def test_cutover_without_a_sentry_activates_from_the_state_file():
    assert Cluster([new_node()], [NEW]).cutover(has_sentry=False).endswith("cluster activate --from STATE_FILE")


def test_cutover_prepares_everything_before_it_stops_the_node():
    text = Cluster([new_node()], [NEW]).cutover()
    order = ["back up the key", POINTING[0], "Stop the node", "remove the key", "Start the node", "Activate"]
    assert sorted(order, key=text.index) == order


def test_cutover_stops_both_nodes_before_it_starts_either():
    text = Cluster([old_node(), new_node()], [OLD, NEW]).cutover()
    order = ["On old, point", "On new, point", "Stop the nodes on old and new", "every node's home"]
    order += ["Start the node on old", "Start the node on new", "Activate"]
    assert sorted(order, key=text.index) == order
