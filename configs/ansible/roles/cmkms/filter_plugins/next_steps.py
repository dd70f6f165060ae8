"""Write the steps that the playbook leaves to the operator: the cutover, or those that connect a new node.

`changes` comes from filter_plugins/node_changes.py. A step is a list of lines, in which those to copy are indented.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

Facts = Mapping[str, Any]
Step = list[str]

_CMKMS = "sudo -u cmkms cmkms"


def cutover_steps(
    changes: Facts,
    nodes: Sequence[Facts],
    validator: str,
    chain_id: str,
    replica: str,
    *,
    is_new_key: bool,
    has_sentry: bool,
) -> list[str]:
    """Return the steps after which a cluster signs for the first time. Commands are to be run on `replica`."""
    lines = [f"The replicas are running for validator {validator}, but have not signed anything yet."]
    if is_new_key:
        steps = [[f"Register the new key on the chain. To print it, run this on {replica}:", f"  {_CMKMS} key show"]]
    else:
        lines.append(
            "Until you complete these steps, doctor reports that they cannot sign and that no node is listening."
        )
        steps = [["While the old signer is still signing, back up the key offline."]]
    steps += _edit_replicas(changes, chain_id)
    steps += [_point_at_relay(node) for node in nodes] or [["Set priv_validator_laddr in the node's config.toml."]]
    if not is_new_key:
        steps.append(["Stop the node and the old signer. Disable that signer, and remove the key from its host."])
    steps += [_start(node, "start") for node in nodes] or [["Start the node."]]
    if not is_new_key:
        source = "" if has_sentry else " --from STATE_FILE"
        steps.append([f"Activate the cluster on {replica}:", f"  {_CMKMS} cluster activate{source}"])
    return [*lines, *_numbered(steps)]


def node_steps(changes: Facts, chain_id: str, replica: str) -> list[str]:
    """Return the steps that connect the joining nodes to a cluster that has signed before, if there are any."""
    if not (joining := changes["joining"]):
        return []
    names = " and ".join(node["name"] for node in joining)
    # A node exits unless a signer answers within 3 s of its start, so the replicas must dial its relay by then.
    connect = _edit_replicas(changes, chain_id) + [_point_at_relay(node) + _start(node, "restart") for node in joining]
    status = f"  {_CMKMS} status"
    if changes["awaits_node"]:
        headline = "No node is connected, so the validator is NOT SIGNING until you complete these steps in order."
        check = [f"On {replica}, check that the status says CAN SIGN. It will once the node has caught up:", status]
        steps = [*connect, check]
    else:
        headline = f"The replicas keep serving the current node. To add {names}, complete these steps in order."
        sync = [f'Wait until the node on {names} is in sync, which its /status shows as "catching_up": false.']
        check = [f"On {replica}, repeat this until it {_awaited_status(changes)}:", status]
        steps = [sync, *connect, check, *_retire(changes, chain_id)]
    return [headline, *_numbered(steps)]


def _awaited_status(changes: Facts) -> str:
    """Describe the status once the joining nodes vote. It counts the voting nodes only if there are several."""
    addresses = " and ".join(node["relay_address"] for node in changes["joining"])
    shown = f"shows the node at {addresses} voting"
    voting = len(changes["joining"]) + sum(node["is_served"] for node in changes["former"])
    return f"says `{voting} nodes are voting` and {shown}" if voting > 1 else shown


def _edit_replicas(changes: Facts, chain_id: str) -> list[Step]:
    return [_set_nodes(", ".join(edit["replicas"]), chain_id, edit["validator_addr"]) for edit in changes["edits"]]


def _set_nodes(replicas: str, chain_id: str, addresses: Sequence[str]) -> Step:
    return [
        f"On {replicas}, replace the validator_addr of {chain_id} in /var/lib/cmkms/config.toml. Do not restart.",
        f"  validator_addr = {list(map(str, addresses))}",  # Ansible would escape double quotes.
    ]


def _point_at_relay(node: Facts) -> Step:
    laddr = node["relay_laddr"]
    config = (
        f"{node['node_homes'][0]['path']}/config/config.toml" if len(node["node_homes"]) == 1 else "its config.toml"
    )
    step = [f"On {node['name']}, point the node at the relay. In {config}:", f"  priv_validator_laddr = '{laddr}'"]
    if "RELAY_ID" in laddr:
        step.append(f"`install.sh --relay {node['node_user']}` prints this line with the ID filled in.")
    unit = _unit(node)
    if directory := re.match("unix:///run/([^/]+)/", laddr):
        step += [
            f"In the [Service] section of {unit or 'its systemd unit'}:",
            f"  RuntimeDirectory={directory[1]}",
            f"  ExecStartPre=-/bin/rm -f {laddr.removeprefix('unix://')}",
            "Reload the unit:",
            "  sudo systemctl daemon-reload",
        ]
    return step


def _start(node: Facts, verb: str) -> Step:
    start, unit = f"{verb.capitalize()} the node on {node['name']}", _unit(node)
    return [f"{start}:", f"  sudo systemctl {verb} {unit}"] if unit else [f"{start}."]


def _unit(node: Facts) -> str:
    """Return the name of the node's unit, or an empty string unless it is certain."""
    return node["node_units"][0] if len(node["node_units"]) == len(node["node_homes"]) == 1 else ""


def _retire(changes: Facts, chain_id: str) -> Iterator[Step]:
    if not (former := changes["former"]):
        return
    why = "If this is a move, retire the old node now, because two nodes should overlap only briefly."
    if len(former) > 1:
        yield [why, "Stop it and its relay, remove it from cmkms_nodes, and run the playbook again for the last step."]
        return
    address, node = former[0]["address"], former[0]["node"]
    if not node:
        yield [why, f"Stop and disable the node at {address.rpartition('@')[2]}, and any relay there."]
    elif unit := _unit(node):
        yield [why, f"On {node['name']}:", f"  sudo systemctl disable --now {unit} cmkms-relay"]
    else:
        yield [
            why,
            f"On {node['name']}, stop and disable the node, and then:",
            "  sudo systemctl disable --now cmkms-relay",
        ]
    yield _set_nodes("every replica", chain_id, [other for other in changes["listed"] if other != address])
    if node:
        yield [f"Remove {node['name']} from cmkms_nodes in the inventory."]


def _numbered(steps: Iterable[Step]) -> Iterator[str]:
    for number, (first, *others) in enumerate(steps, 1):
        yield f"{number}. {first}"
        yield from (f"   {line}" for line in others)


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_cutover_steps": cutover_steps, "cmkms_node_steps": node_steps}
