"""Plan the network test, which library/cmkms_network.py carries out.

`replicas` and `nodes` are `_cmkms_replica_facts` and `_cmkms_node_facts` (vars/main.yaml). The test never connects to a
node's own signer port, because a starting node would take the connection for its signer.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "plugin_utils"))
from cmkms_addresses import Address

Facts = Mapping[str, Any]


def ports(name: str, replicas: Sequence[Facts], nodes: Sequence[Facts], has_signed: bool) -> dict[str, Facts]:
    """Return the ports to test on the host `name`, by service."""
    found = {}
    for host in replicas:
        if host["name"] == name and not host["replica"]:
            peer, http = (host["settings"].get(key) for key in ("raft_addr", "http_addr"))
            found["replica"] = _port(peer or host["peer_address"], "cmkms_peer_port", stand_in=True)
            # The operator has yet to fill in a placeholder.
            if not (http or "").startswith("ADDRESS:"):
                found["replica's status page"] = _port(http or "127.0.0.1:8080", "--http-addr in cmkms_init_options")
    for host in nodes:
        # These fail other checks. The port may be the node's own, or that of a relay that was stopped on purpose.
        if host["relay_problems"] or (host["relay_home"] == "complete" and not host["relay"]):
            continue
        if host["name"] == name and host["relay"]:
            # A validator in service needs its relay's port back the moment that its node starts.
            found["relay"] = _port(host["relay_listen"], "listen in the relay's config.toml", stand_in=not has_signed)
            found["relay"]["is_running"] = True
        elif host["name"] == name:
            http = host["relay_settings"].get("http_addr", "127.0.0.1:8081")
            found["relay"] = _port(host["relay_listen"], "cmkms_relay_port", stand_in=True)
            found["relay's status page"] = _port(http, "--http-addr in cmkms_relay_options")
    return found


def _port(address: str, setting: str, *, stand_in: bool = False) -> dict[str, object]:
    return {"address": address, "setting": setting, "stand_in": stand_in, "is_running": False}


def targets(replica: Facts, replicas: Sequence[Facts], nodes: Sequence[Facts], listeners: Facts) -> list[Facts]:
    """Return what a replica must be able to reach. `listeners` holds each host's result of opening its `ports`."""
    found = []
    for peer in replicas:
        # Running replicas test the connections between them on their own.
        if peer["name"] != replica["name"] and not (replica["replica"] and peer["replica"]):
            token = listeners[peer["name"]]["tokens"].get("replica", "")
            address = peer["saved"].get("peer_address", peer["peer_address"])
            found.append(_target("replica", peer, address, token, is_saved=bool(peer["saved"])))
    for node in nodes:
        if (token := listeners[node["name"]]["tokens"].get("relay")) is not None:
            saved = _saved_addresses(replica, node)
            addresses = saved or [node["relay_address"]]
            found += [_target("relay", node, address, token, is_saved=bool(saved)) for address in addresses]
    return found


def _target(service: str, host: Facts, address: str, token: str, is_saved: bool) -> Facts:
    saved = f"{'peer' if service == 'replica' else 'validator_addr'} in /var/lib/cmkms/config.toml on the replicas"
    setting = saved if is_saved else f"cmkms_address for {host['name']}"
    return {"name": f"the {service} on {host['name']}", "address": address, "token": token, "setting": setting}


def _saved_addresses(replica: Facts, node: Facts) -> list[str]:
    """Return the addresses at which an existing home dials this relay."""
    if node["relay_home"] == "empty":
        return []
    known = (node["relay_address"], node["relay_listen"])
    return [
        dialed.endpoint
        for dialed in map(Address.parse, replica["settings"].get("validator_addr", ()))
        if (dialed.pinned_id == node["relay_id"] if dialed.pinned_id and node["relay_id"] else dialed.endpoint in known)
    ]


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_ports": ports, "cmkms_targets": targets}
