"""Compare the nodes in the inventory with those that the replicas dial, to find the ones that join and leave.

An address is removed only in the edit that adds another one. A replica takes that for a replacement and keeps the old
node until the new one works, which covers a node that returns after the playbook has read the status.

`replicas`, `nodes` and `chain` are `_cmkms_replica_facts`, `_cmkms_node_facts` and `_cmkms_chain` (vars/main.yaml).
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

sys.path.append(str(Path(__file__).resolve().parents[1] / "plugin_utils"))
from cmkms_addresses import Address

Facts = Mapping[str, Any]


def node_changes(replicas: Sequence[Facts], nodes: Sequence[Facts], chain: Facts) -> Facts:
    """Return what remains to be done until the replicas serve exactly the inventory's nodes.

    Returns:
        nodes: All of the inventory's nodes.
        joining: The nodes that have a new relay, that a replica does not dial, or that do not use their relay.
        awaits_node: Whether no node is connected until one of those has joined.
        postpones_upgrade: Whether services must be left running as they are, because a move is under way.
        edits: By replica, the addresses to `add` and `remove`, the resulting `validator_addr`, and the flag or
            variable that would `override` it, if any.
        unlisted: The addresses that the replicas dial now and that the inventory does not account for.
        left_over: Those that remain after the edits.
        listed: The `validator_addr` without them.
    """
    dialed = {one["name"]: one["saved"].get("validator_addr", []) for one in replicas if one["saved"]}
    remote_ids = {one["address"]: one.get("remote_id", "") for one in chain.get("connections", ())}
    served = _served(chain)
    owners = {
        address: next((node for node in nodes if _is_relay(node, address, remote_ids.get(address, ""))), None)
        for addresses in dialed.values()
        for address in addresses
    }
    for address in served & owners.keys():
        if not owners[address] and not remote_ids.get(address):
            owners[address] = _likely_owner(address, nodes)
    direct = replicas[0]["cluster_settings"].get("validator_addr", ())
    unlisted = [address for address, owner in owners.items() if nodes and not owner and address not in direct]
    absent = {name: [node for node in nodes if node not in map(owners.get, own)] for name, own in dialed.items()}
    in_use = [owner for address, owner in owners.items() if address in served]
    joining = [
        node
        for node in nodes
        if node["relay_home"] != "complete"
        or any(node in others for others in absent.values())
        or (node["node_homes"] and not node["uses_relay"] and node not in in_use)
    ]
    # The status normalizes the addresses in config.toml.
    normalized = {Address.parse(address.lower()) for address in served}
    lost = [address for address in unlisted if Address.parse(address.lower()) not in normalized]
    edits = {one["name"]: _edit(one["saved"], absent[one["name"]], lost) for one in replicas if absent.get(one["name"])}
    edited = dialed | {name: edit["validator_addr"] for name, edit in edits.items()}
    awaits_node = bool(joining and not served)
    return {
        "nodes": nodes,
        "joining": joining,
        "awaits_node": awaits_node,
        "postpones_upgrade": awaits_node or any(node["relay_home"] != "complete" for node in nodes),
        "edits": edits,
        "unlisted": unlisted,
        "left_over": [address for address in unlisted if any(address in own for own in edited.values())],
        "listed": [address for address in owners if address not in unlisted]
        + [_relay_address(node) for node in nodes if node not in owners.values()],
    }


def _edit(saved: Facts, absent: Sequence[Facts], lost: Sequence[str]) -> Facts:
    before = saved.get("validator_addr", [])
    added = [_relay_address(node) for node in absent]
    return {
        "add": added,
        "remove": [address for address in before if address in lost],
        "validator_addr": [address for address in before if address not in lost] + added,
        "override": saved.get("validator_addr_override", ""),
    }


def _served(chain: Facts) -> set[str]:
    """Return the addresses of the nodes that any replica serves. Older releases report only the local replica's."""
    local = {one["address"] for one in chain.get("connections", ()) if one.get("state") == "connected"}
    return local | {one["address"] for one in chain.get("nodes", ()) if one["served_by"]}


def _is_relay(node: Facts, address: str, remote_id: str) -> bool:
    dialed = Address.parse(address)
    is_there = dialed.endpoint in {node["relay_address"], node["relay_listen"]}
    if not node["relay_id"]:  # The relay has yet to get an ID, or its release cannot print it.
        return is_there and not (dialed.pinned_id and node["relay_home"] == "empty")
    return node["relay_id"] == (dialed.pinned_id or remote_id) or (is_there and not dialed.pinned_id)


def _likely_owner(address: str, nodes: Sequence[Facts]) -> Facts | None:
    """Return the relay that a replica may be reaching under another name, without its ID.

    Such a replica must not get a second address for it, because the two connections would displace each other.
    """
    dialed = Address.parse(address)
    if dialed.pinned_id:
        return None
    working = (node for node in nodes if node["relay_home"] == "complete" and node["uses_relay"])
    return next((node for node in working if dialed.is_like(Address.parse(node["relay_address"]))), None)


def _relay_address(node: Facts) -> str:
    return f"tcp://{node['relay_id'] or 'ID'}@{node['relay_address']}"


def _host(address: str) -> str:
    """Return the host in a node's address, or an empty string for a Unix socket."""
    parsed = Address.parse(address)
    return parsed.host.lower() if parsed.port else ""


def _rpc_endpoint(url: str) -> tuple[str, int | None]:
    with suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"//{url}")
        return parts.hostname or "", parts.port
    return "", None


def key_copies(node: Facts, chain: Facts) -> list[str]:
    """Describe each copy of the validator's key in a node's home."""
    addresses = {chain.get("address"), *(key["address"] for key in chain.get("keys", ()))} - {None, ""}
    return [
        f"{home['key_file']} on {node['name']} is the validator's key, with which the node could double-sign. Stop the "
        "node, and move that file offline. The node will generate a dummy key."
        for home in node["node_homes"]
        if home["key_address"] in addresses
    ]


def node_warnings(changes: Facts, replicas: Sequence[Facts], chain: Facts, chains: Sequence[Facts]) -> list[str]:
    """Describe what a validator in service needs besides the printed steps. `chains` includes the other chains."""
    found = [warning for node in changes["joining"] for warning in _joining_warnings(node, replicas, chain)]
    if changes["left_over"]:
        found.append(
            f"The replicas also dial {', '.join(changes['left_over'])}, which the inventory does not list. To retire "
            "that address, wait until `cmkms status` shows a node voting at another one, and set "
            f"validator_addr = {list(map(str, changes['listed']))} for {chain['chain_id']} in "
            "/var/lib/cmkms/config.toml on every replica. Then stop any node and relay that are no longer in use."
        )
    leaving = {_host(address) for address in changes["unlisted"]}
    for other in chains:
        addresses = [one["address"] for one in other["connections"] if _host(one["address"]) in leaving - {""}]
        if addresses and other["chain_id"] != chain["chain_id"]:
            found.append(
                f"The replicas also dial {', '.join(addresses)} for {other['chain_id']}, which the playbook does not "
                "manage. If that node moves too, follow 'Moving the node' in docs/OPERATING.md by hand."
            )
    return found


def _joining_warnings(node: Facts, replicas: Sequence[Facts], chain: Facts) -> Iterator[str]:
    name = node["name"]
    if not node["node_homes"]:
        yield f"No node for {chain['chain_id']} was found on {name}. Sync one there, without the validator's key."
    if node["relay_home"] == "complete":  # The playbook refuses to install a relay beside the key.
        yield from key_copies(node, chain)
    port = _rpc_endpoint((node["saved_relay"] or node["relay_settings"]).get("node_rpc", ":26657"))[1]
    own = {(host, port) for host in (name, node["address"], *node["ip_addresses"])}
    if any(_rpc_endpoint(url) in own for replica in replicas for url in replica["settings"].get("rpc", ())):
        yield (
            f"The replicas use the node on {name} as a sentry, which it ceases to be once it depends on them. Put "
            "another node in its place, in cmkms_rpc and in rpc in /var/lib/cmkms/config.toml on every replica."
        )


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {
            "cmkms_node_changes": node_changes,
            "cmkms_key_copies": key_copies,
            "cmkms_node_warnings": node_warnings,
        }
