"""Compare the inventory with the addresses that the replicas dial, to find the ones to add and to remove.

An address is removed only if the inventory retires it, or if a relay with another ID now listens there. Even then, it
stays for as long as any replica serves a node through it.

`replicas`, `nodes` and `chain` are `_cmkms_replica_facts`, `_cmkms_node_facts` and `_cmkms_chain` (vars/main.yaml).
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "plugin_utils"))
from cmkms_addresses import Address

Facts = Mapping[str, Any]


def node_changes(replicas: Sequence[Facts], nodes: Sequence[Facts], chain: Facts) -> Facts:
    """Return what remains to be done until the replicas dial exactly the inventory's nodes.

    Returns:
        nodes: All of the inventory's nodes.
        joining: The nodes that have a new relay, or that a replica does not dial.
        awaits_node: Whether no node is connected until one of those has joined.
        postpones_upgrade: Whether services must be left running as they are, because a move is under way.
        edits: By replica, the addresses to `add` and `remove`, the resulting `validator_addr`, and the flag or
            variable that would `override` it, if any.
        warnings: One for each address that the replicas will keep dialing, although the inventory does not list it.
    """
    saved = {replica["name"]: replica["saved"] for replica in replicas if replica["saved"]}
    dialed = {address for settings in saved.values() for address in settings.get("validator_addr", ())}
    reports = chain.get("nodes", ())
    owners = {address: _owner(address, nodes, reports) for address in dialed}
    direct = replicas[0]["cluster_settings"].get("validator_addr", ())
    unlisted = sorted(address for address in dialed if not owners[address] and address not in direct)

    served = [report["address"] for report in reports if report["served_by"]]
    obsolete = [*replicas[0]["retired_addrs"], *(node["relay_address"] for node in nodes)]
    retired = [address for address in unlisted if _is_among(address, obsolete)]
    removed = [address for address in retired if not _is_among(address, served)]

    edits = {}
    joining = {node["name"] for node in nodes if node["relay_home"] != "complete"}
    has_new_relay = bool(joining)
    for name, settings in saved.items():
        known = [owners[address] for address in settings.get("validator_addr", ())]
        absent = [node for node in nodes if node["name"] not in known]
        joining.update(node["name"] for node in absent)
        edit = _edit(settings, absent, removed)
        if edit["add"] or edit["remove"]:
            edits[name] = edit

    awaits_node = bool(joining) and not served
    # Without cmkms_nodes, the operator manages validator_addr by hand.
    left_over = [address for address in (unlisted if nodes else retired) if address not in removed]
    return {
        "nodes": nodes,
        "joining": [node for node in nodes if node["name"] in joining],
        "awaits_node": awaits_node,
        "postpones_upgrade": awaits_node or has_new_relay,
        "edits": edits,
        "warnings": [_warning(address, is_retired=address in retired) for address in left_over],
    }


def _owner(address: str, nodes: Sequence[Facts], reports: Sequence[Facts]) -> str | None:
    """Return the name of the node whose relay is at `address`. `reports` are the `nodes` in the chain's status."""
    if pinned_id := Address.parse(address).pinned_id:
        return next((node["name"] for node in nodes if node["relay_id"] == pinned_id), None)
    for node in nodes:
        # The replicas may reach the relay under another name, at which they have seen its ID.
        aliases = [report["address"] for report in reports if report["id"] and report["id"] == node["relay_id"]]
        if _is_among(address, (node["relay_address"], node["relay_listen"], *aliases)):
            return node["name"]
    return None


def _is_among(address: str, others: Iterable[str]) -> bool:
    return any(Address.parse(address).matches(Address.parse(other)) for other in others)


def _edit(saved: Facts, absent: Sequence[Facts], removed: Sequence[str]) -> Facts:
    before = saved.get("validator_addr", [])
    added = [f"tcp://{node['relay_id'] or 'ID'}@{node['relay_address']}" for node in absent]
    return {
        "add": added,
        "remove": [address for address in before if address in removed],
        "validator_addr": [address for address in before if address not in removed] + added,
        "override": saved.get("validator_addr_override", ""),
    }


def _warning(address: str, *, is_retired: bool) -> str:
    if is_retired:
        return (
            f"{address} was not retired, because the replicas still serve a node there. Once `cmkms status` shows "
            "another node voting, stop that node and its relay, and run the playbook again."
        )
    return (
        f"The replicas also dial {address}, which the inventory does not list. If that node is gone for good, add the "
        "address to cmkms_retired_addrs, and run the playbook again."
    )


class FilterModule:
    """The entry point through which Ansible loads the filter."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_node_changes": node_changes}
