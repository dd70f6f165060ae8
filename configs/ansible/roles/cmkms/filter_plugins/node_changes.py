"""Compare the nodes in the inventory with those that the replicas dial, to find the ones that join and leave.

The playbook never edits a replica's config.toml, so the result only feeds its checks and filter_plugins/next_steps.py.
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
        joining: The nodes that have a new relay, that a replica does not dial, or that do not use their relay.
        awaits_node: Whether no node is connected until one of those has joined.
        postpones_upgrade: Whether services must be left running as they are, because a move is under way.
        edits: The `validator_addr` that adds the joining nodes, with the `replicas` that need it.
        former: The other nodes that the replicas will then dial, each with `address`, `is_served` and, if it is
            listed, `node`.
        unlisted: The addresses that the replicas dial now and that the inventory does not account for.
        listed: The `validator_addr` without those.
    """
    dialed = {one["name"]: one["saved"].get("validator_addr", []) for one in replicas if one["saved"]}
    remote_ids = {one["address"]: one.get("remote_id", "") for one in chain.get("connections", ())}
    served = _served(chain)
    owners = {
        address: next((node for node in nodes if _is_relay(node, address, remote_ids.get(address, ""))), None)
        for addresses in dialed.values()
        for address in addresses
    }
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
    # A node that is still connected stays until its successor votes, unless the two share a host.
    hosts = {node["address"] for node in joining}
    replaced = [address for address in unlisted if address not in served or _host(address) in hosts]

    edits: dict[tuple[str, ...], list[str]] = {}
    for name, addresses in dialed.items():
        if absent[name]:
            kept = (address for address in addresses if address not in replaced)
            edits.setdefault((*kept, *map(_relay_address, absent[name])), []).append(name)
    awaits_node = bool(joining and not served)
    return {
        "joining": joining,
        "awaits_node": awaits_node,
        "postpones_upgrade": awaits_node or any(node["relay_home"] != "complete" for node in nodes),
        "edits": [{"replicas": names, "validator_addr": list(addresses)} for addresses, names in edits.items()],
        "former": [
            {"address": address, "node": owner, "is_served": address in served}
            for address, owner in owners.items()
            if owner not in joining and address not in replaced
        ],
        "unlisted": unlisted,
        "listed": [address for address in owners if address not in unlisted]
        + [_relay_address(node) for node in nodes if node not in owners.values()],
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
    if changes["unlisted"] and not changes["joining"]:
        found.append(
            f"The replicas also dial {', '.join(changes['unlisted'])}, which the inventory does not list. To retire "
            "that node, check that `cmkms status` shows another one voting, stop it and its relay, and set "
            f"validator_addr = {list(map(str, changes['listed']))} for {chain['chain_id']} in "
            "/var/lib/cmkms/config.toml on every replica."
        )
    leaving = {_host(address) for address in changes["unlisted"]}
    leaving |= {_host(one["address"]) for one in changes["former"] if changes["joining"]}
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
    if node["relay_home"] != "empty":  # The playbook refuses to install a relay beside the key.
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
