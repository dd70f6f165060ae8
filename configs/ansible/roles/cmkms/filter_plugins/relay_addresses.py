"""Determine each relay's addresses, and refuse those at which the old signer still serves the node.

A starting node takes the first signer that connects, and exits if that signer hangs up. Until the cutover, neither the
replicas nor the relay may therefore dial the node's current address, and the relay may not occupy it.

A `node` is a host's entry in `_cmkms_host` (tasks/inspect.yaml).
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "plugin_utils"))
from cmkms_addresses import Address

Facts = Mapping[str, Any]

_SIGNER_ADDRESS = re.compile(r"unix://[^,\s]+|(\w+://)?[^/,\s]*:[0-9]+")


def with_relay(node: Facts) -> Facts:
    """Add the addresses of a node's relay. An existing relay keeps those in its config.toml.

    Returns:
        relay_listen: Where the relay listens.
        relay_address: Where the replicas reach it.
        relay_http_addr: Where it serves its status page.
        relay_laddr: The `priv_validator_laddr` with which the node uses it.
        node_rpc: The RPC endpoint of its node, or `none`.
    """
    settings = node["saved_relay"] or node["relay_settings"]
    interface = node["address"] if node["owns_address"] else ""
    listen = settings.get("listen") or Address(interface, int(node["relay_port"])).endpoint
    laddr = settings.get("node", node["node_laddr"])
    return {
        **node,
        "relay_listen": listen,
        "relay_address": Address(node["address"], Address.parse(listen).port).endpoint,
        "relay_http_addr": settings.get("http_addr", "127.0.0.1:8081"),
        # The relay names the node's Noise ID, whereas the node names the relay's.
        "relay_laddr": node.get("noise_laddr") or re.sub(r"^noise://\w+@", "noise://RELAY_ID@", laddr),
        "node_rpc": settings.get("node_rpc", "http://127.0.0.1:26657"),
    }


def old_signer_problems(node: Facts) -> list[str]:
    """Describe how the relay of `node`, a result of `with_relay`, could disturb the old signer."""
    name = node["name"]
    old_signer = node["old_signer_addr"]
    if old_signer == "none":
        return []
    if not _SIGNER_ADDRESS.fullmatch(old_signer):
        expected = "the priv_validator_laddr that the node has now, or to none if it has no remote signer"
        return [f"Set cmkms_old_signer_addr on {name} to {expected}."]
    addresses = (
        (node["relay_listen"], "listen", "cmkms_relay_port"),
        (node["relay_laddr"], "node", "cmkms_node_laddr"),
        (node["relay_http_addr"], "http_addr", "--http-addr in cmkms_relay_options"),
    )
    problems = []
    for address, key, variable in addresses:
        if Address.parse(address).is_like(Address.parse(old_signer)):
            setting = f"{key} in /var/lib/cmkms-relay/config.toml" if node["saved_relay"] else variable
            problems.append(
                f"The relay on {name} cannot use {address}, because the old signer serves the node at {old_signer}. "
                f"The node could miss blocks or fail to start. Change {setting}."
            )
    return problems


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_with_relay": with_relay, "cmkms_old_signer_problems": old_signer_problems}
