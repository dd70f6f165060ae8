"""Which of the replicas' addresses lead to the same node."""

import pytest

from cmkms.common.reports import ListedNode
from cmkms.monitoring.node_directory import NodeDirectory


def listed(ids, chain_id="c-1"):
    return [ListedNode(chain_id, address, node_id) for address, node_id in ids.items()]


def directory_of(own, peers):
    directory = NodeDirectory()
    directory.set_own("c-1", listed(own))
    directory.receive("peer", listed(peers))
    return directory


CASES = {
    "one relay through two tunnels": ({"a": "X"}, {"b": "X"}, ["a"], 1),
    "the peer's tunnel never worked": ({"a": "X"}, {"b": ""}, ["a"], 1),
    "our tunnel never worked": ({"a": ""}, {"b": "X"}, ["a"], 1),
    "the peer has yet to see a new ID": ({"a": "Y"}, {"a": "X"}, ["a"], 1),
    "one relay listed twice": ({"a": "X", "b": "X"}, {"b": "X"}, ["b"], 1),
    "two relays at swapped addresses": ({"a": "X", "b": "Y"}, {"a": "Y", "b": "X"}, ["b", "a"], 2),
    "a relay that only the peer dials": ({"a": "X"}, {"b": "Y"}, ["b"], 2),
    "two nodes without relays": ({"a": "", "b": ""}, {"a": "", "b": ""}, ["a", "b"], 2),
    "addresses that may or may not differ": ({"a": ""}, {"b": ""}, ["b"], 1),
}


@pytest.mark.parametrize(("own", "peers", "addresses", "count"), CASES.values(), ids=CASES)
def test_nodes_are_matched_and_counted_by_id(own, peers, addresses, count):
    directory = directory_of(own, peers)
    assert [directory.address_of("c-1", "peer", address) for address in peers] == addresses
    assert directory.count("c-1") == count


@pytest.mark.parametrize(("own", "peers"), [(("Y", "X"), ("X", "X")), (("X", "X"), ("Y", "X"))], ids=["we", "the peer"])
def test_relay_with_a_new_id_is_one_node_whichever_replica_reaches_it_first(own, peers):
    directory = NodeDirectory()
    directory.set_own("c-1", [ListedNode("c-1", "a", *own)])
    directory.receive("peer", [ListedNode("c-1", "b", *peers)])
    assert directory.count("c-1") == 1


def test_disconnected_peer_adds_no_node_but_its_addresses_are_still_recognized():
    directory = directory_of({"a": "X"}, {"b": "X", "c": "Y"})
    assert directory.count("c-1") == 2
    directory.peer_down("peer")
    assert directory.count("c-1") == 1
    assert directory.address_of("c-1", "peer", "b") == "a"


def test_each_chain_has_its_own_nodes():
    directory = directory_of({"a": "X"}, {})
    directory.set_own("c-2", listed({"b": "Y"}, "c-2"))
    directory.receive("peer", directory.own)
    assert (directory.ids("c-1"), directory.ids("c-2")) == ({"a": "X"}, {"b": "Y"})


def test_peer_cannot_list_nodes_without_limit():
    assert directory_of({}, {f"address-{number}": f"id-{number}" for number in range(1000)}).count("c-1") == 16
