"""Write the steps that the playbook leaves to the operator: the cutover, or those that connect a new node.

`changes` comes from filter_plugins/node_changes.py, and `results` holds each replica's result of
library/cmkms_validator_addr.py. A step is a list of lines, in which those to copy are indented.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

Facts = Mapping[str, Any]
Step = list[str]

_CMKMS = "sudo -u cmkms cmkms"
_STATE_COPY = "/run/old-state.json"


def cutover_steps(
    changes: Facts,
    validator: str,
    chain_id: str,
    replica: str,
    *,
    results: Facts,
    is_new_key: bool,
    has_sentry: bool,
) -> list[str]:
    """Return the steps after which a cluster signs for the first time. Commands are to be run on `replica`."""
    nodes = changes["nodes"]
    lines = [f"The replicas are running for validator {validator}, but have not signed anything yet."]
    if is_new_key:
        steps = [[f"Register the new key on the chain. To print it, run this on {replica}:", f"  {_CMKMS} key show"]]
    else:
        lines.append(
            "Next, cut over. Until then, `cmkms doctor` reports that they cannot sign and that no node is listening."
        )
        steps = [["While the old signer is still signing, back up the key offline."]]
    names = " and ".join(node["name"] for node in nodes)
    stop = "Stop the node and the old signer, and disable that signer."
    key_places = "its host"
    if len(nodes) > 1:
        steps.append([f"Check that the nodes on {names} are in sync, and that each has its own node_key.json."])
        stop = f"Stop the nodes on {names}, and the old signer, and disable that signer."
        key_places = "its host and from every node's home"
    steps += _manual_edits(changes, chain_id, results)
    steps += [_point_at_relay(node) for node in nodes] or [["Set priv_validator_laddr in the node's config.toml."]]
    if not is_new_key:
        copy = [
            f"Copy the old signer's state file to {_STATE_COPY} on {replica}, readable by the cmkms user.",
            "A node that starts without its key resets its own, data/priv_validator_state.json.",
        ]
        steps += [[stop], copy, [f"Only then remove the old signer's key from {key_places}."]]
    steps += [[f"Start the node on {node['name']}."] for node in nodes] or [["Start the node."]]
    if not is_new_key:
        source = "" if has_sentry else f" --from {_STATE_COPY}"
        steps.append([f"Activate the cluster on {replica}:", f"  {_CMKMS} cluster activate{source}"])
        if has_sentry:
            steps[-1].append(f"If the chain cannot advance without this validator, add --from {_STATE_COPY}.")
    return [*lines, *_numbered(steps)]


def node_steps(changes: Facts, chain_id: str, replica: str, results: Facts) -> list[str]:
    """Return the steps that complete the changes to a cluster that has signed before, if there are any."""
    if not (joining := changes["joining"]):
        return list(_numbered(_manual_edits(changes, chain_id, results)))
    names = " and ".join(node["name"] for node in joining)
    # A node exits unless a signer answers within 3 s of its start, so the replicas must dial its relay by then.
    connect = _manual_edits(changes, chain_id, results)
    connect += [[*_point_at_relay(node), f"Restart the node on {node['name']}."] for node in joining]
    status = f"  {_CMKMS} status"
    if changes["awaits_node"]:
        headline = "No node is connected, so the validator is NOT SIGNING until you complete these steps in order."
        check = [f"On {replica}, check that the status says CAN SIGN. It will once the node has caught up:", status]
        steps = [*connect, check]
    else:
        headline = f"The replicas keep serving the current node. To add {names}, complete these steps in order."
        sync = [f'Wait until the node on {names} is in sync, which its /status shows as "catching_up": false.']
        addresses = " and ".join(node["relay_address"] for node in joining)
        check = [f"On {replica}, repeat this until it shows the node at {addresses} voting:", status]
        steps = [sync, *connect, check]
    return [headline, *_numbered(steps), "Until then, doctor reports that it cannot reach the new node."]


def _manual_edits(changes: Facts, chain_id: str, results: Facts) -> list[Step]:
    """Return the edits of `validator_addr` that the playbook could not make, with one step for identical ones."""
    replicas: dict[tuple[str, str], list[str]] = {}
    for name, edit in changes["edits"].items():
        addresses = list(map(str, edit["validator_addr"]))
        if source := edit["override"]:
            action = (
                f"{source} overrides config.toml. Change it in the cmkms service, and restart one replica at a time:"
            )
            line = f"{source}={','.join(addresses)}"
        elif reason := results.get(name, {}).get("msg"):
            action = (
                f"the playbook could not edit /var/lib/cmkms/config.toml: {reason}. Replace the validator_addr of "
                f"{chain_id} there, and do not restart:"
            )
            line = f"validator_addr = {addresses}"  # Ansible would escape double quotes.
        else:
            continue
        replicas.setdefault((action, line), []).append(name)
    return [[f"On {', '.join(names)}, {action}", f"  {line}"] for (action, line), names in replicas.items()]


def _point_at_relay(node: Facts) -> Step:
    laddr = node["relay_laddr"]
    step = [
        f"On {node['name']}, point the node at the relay. In its config.toml:",
        f"  priv_validator_laddr = '{laddr}'",
    ]
    if "RELAY_ID" in laddr:
        step.append(f"`install.sh --relay {node['node_user']}` prints this line with the ID filled in.")
    if directory := re.match("unix:///run/([^/]+)/", laddr):
        step += [
            "In the [Service] section of its systemd unit:",
            f"  RuntimeDirectory={directory[1]}",
            f"  ExecStartPre=-/bin/rm -f {laddr.removeprefix('unix://')}",
            "Reload the unit:",
            "  sudo systemctl daemon-reload",
        ]
    return step


def _numbered(steps: Iterable[Step]) -> Iterator[str]:
    for number, (first, *others) in enumerate(steps, 1):
        yield f"{number}. {first}"
        yield from (f"   {line}" for line in others)


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_cutover_steps": cutover_steps, "cmkms_node_steps": node_steps}
