"""Choose each relay's port, and find the addresses that would disturb a node that another signer still serves.

A starting node takes the first signer that connects, and exits if that signer hangs up. Until the cutover, neither the
replicas nor the relay may therefore dial an address of the node, and the relay may not occupy one.

A `node` is a host's entry in `_cmkms_host` (tasks/inspect.yaml), and `chain` is the chain's entry in `cmkms status`,
or empty if no replica is running.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import ipaddress
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "plugin_utils"))
from cmkms_addresses import Address

Facts = Mapping[str, Any]

_USUAL_NODE_PORTS = range(26656, 26661)
"""CometBFT's defaults for P2P, RPC, ABCI and Prometheus, and the customary port of `priv_validator_laddr`."""
_RELAY_HTTP_ADDR = "127.0.0.1:8081"


def with_relays(nodes: Sequence[Facts], chain: Facts) -> list[Facts]:
    """Add the facts about each node's relay.

    Returns:
        relay_listen: Where the relay listens.
        relay_address: Where the replicas reach it.
        relay_laddr: The `priv_validator_laddr` with which the node uses it.
        uses_relay: Whether the node's settings have that address.
        relay_problems: The addresses, or the identity, that it must not use.
    """
    dialed = [Address.parse(connection["address"]) for connection in chain.get("connections", ())]
    hosts = {node["address"] for node in nodes}
    # A relay's ID that is dialed at an unknown host belongs to a node that has moved.
    moved = [address for address in dialed if address.pinned_id and address.host not in hosts]
    is_active = bool(chain) and chain["guard"]["state"] != "unborn"
    planned = []
    for node in nodes:
        own = [address for address in dialed if address.host == node["address"]]
        relay = _with_relay(node, own or moved, is_active)
        relay["relay_problems"].extend(_identity_problems(node, nodes, chain))
        planned.append(relay)
    return planned


def _identity_problems(node: Facts, nodes: Sequence[Facts], chain: Facts) -> Iterator[str]:
    """Check for a relay that was copied along with its host's disk. No machine is listed twice (inventory.py)."""
    if not node.get("relay_id"):
        return
    same = [other for other in nodes if other["relay_id"] == node["relay_id"]]
    if len(same) == 1:
        return
    kept = max(same, key=lambda other: _signs_of_use(other, chain))
    copies = [other for other in same if other is not kept]
    if any(_signs_of_use(kept, chain)):
        where = f"Leave {kept['name']} as it is. On {' and '.join(other['name'] for other in copies)}"
    else:
        where = "Leave the host that validator_addr names on the replicas as it is. On the copy"
    identity = node["saved_relay"].get("identity", "")
    files = f"/var/lib/cmkms-relay and {identity}" if identity.startswith("/") else "/var/lib/cmkms-relay"
    problem = (
        f"The relays on {' and '.join(other['name'] for other in same)} have the same identity, so the replicas cannot "
        f"tell their nodes apart. {where}, stop cmkms-relay, delete {files}, and make sure that the node has its own "
        "node_key.json."
    )
    if stale := [address for other in copies for address in _dialed_at(other, chain.get("connections", ()))]:
        problem += f" Also remove {', '.join(stale)} from validator_addr on every replica."
    yield problem


def _signs_of_use(node: Facts, chain: Facts) -> tuple[bool, ...]:
    """Return the reasons to keep this relay rather than another with its identity, strongest first."""
    voting = [one for one in chain.get("nodes", ()) if one.get("is_voting")]
    return (
        bool(_dialed_at(node, voting)),
        bool(_dialed_at(node, chain.get("connections", ()))),
        _is_at(node, Address.parse(node["saved_listen"])),
    )


def _dialed_at(node: Facts, entries: Sequence[Facts]) -> list[str]:
    """Return the addresses among a status's entries that lead to this node's relay."""
    parsed = {entry["address"]: Address.parse(entry["address"]) for entry in entries}
    return [text for text, one in parsed.items() if _is_at(node, one) and one.pinned_id in {"", node["relay_id"]}]


def _is_at(node: Facts, address: Address) -> bool:
    return address.host in {node["address"], *node["ip_addresses"]}


def _with_relay(node: Facts, dialed: Sequence[Address], is_active: bool) -> Facts:
    # Without an ID, the replicas may be dialing the node itself.
    earlier = [one.port for one in dialed if one.pinned_id or not _conflict(node, _listen(node, one.port), exact=True)]
    wanted = int(node["relay_port"])
    problems: list[str] = []
    if node["saved_listen"]:
        listen = Address.parse(node["saved_listen"])
        remedy = "Change listen in the relay's config.toml and validator_addr on every replica, and restart them."
    elif earlier:
        listen = _listen(node, wanted if wanted in earlier else earlier[0])
        remedy = "Change the port in validator_addr on every replica, and restart them."
    else:
        listen = _listen(node, wanted)
        remedy = "Remove cmkms_relay_port from the inventory, or set it to a free port."

    # A relay that serves an active cluster must stay upgradable, whatever old files lie around on its host.
    if not (node["saved_listen"] and is_active):
        is_kept = bool(node["saved_listen"] or earlier)
        if why := _conflict(node, listen, exact=True) if is_kept else _suspected_conflict(node, listen):
            problems.append(
                f"The relay on {node['name']} cannot use port {listen.port}: {why}. The replicas would reach the node "
                f"instead of the relay, and could keep it from starting. {remedy}"
            )
    if not node["saved_listen"]:
        problems += _setting_problems(node, is_active)
    overrides = [] if node["saved_listen"] else _option_values(node["relay_options"], "--listen")
    laddr = node["saved_relay"].get("node", node["node_laddr"])
    return {
        **node,
        "relay_listen": [listen.endpoint, *overrides][-1],
        "relay_address": Address(node["address"], listen.port).endpoint,
        # The relay names the node's Noise ID, whereas the node names the relay's.
        "relay_laddr": node.get("noise_laddr") or re.sub(r"^noise://\w+@", "noise://RELAY_ID@", laddr),
        "uses_relay": _conflict(node, Address.parse(laddr), configured_only=True) is not None,
        "relay_problems": problems,
    }


def _setting_problems(node: Facts, is_active: bool) -> Iterator[str]:
    """Check the other addresses that a new relay would be given. Its options override the playbook's own."""
    options = node["relay_options"]
    laddr = [node["node_laddr"], *_option_values(options, "--node")][-1]
    if not is_active and (why := _suspected_conflict(node, Address.parse(laddr))):
        yield (
            f"The relay on {node['name']} cannot dial {laddr} before the cutover: {why}. It could displace the node's "
            "current signer. Set cmkms_node_laddr to an address that the node does not use yet, and point the node at "
            "it during the cutover."
        )
    for option, defaults in (("--listen", []), ("--http-addr", [_RELAY_HTTP_ADDR])):
        for text in [*defaults, *_option_values(options, option)][-1:]:
            if why := _conflict(node, Address.parse(text), configured_only=True):
                yield f"The relay on {node['name']} cannot use {text}: {why}. Set {option} in cmkms_relay_options."


def _listen(node: Facts, port: int) -> Address:
    return Address(node["address"] if node["owns_address"] else "", port)


def _conflict(node: Facts, wanted: Address, *, exact: bool = False, configured_only: bool = False) -> str | None:
    """Return the evidence that an address is taken. With `exact`, the same port on another IP address is not."""
    evidence = [(use["address"], f"{use['source']} has {use['address']}") for use in node["configured"]]
    if not configured_only:
        evidence += [(address, f"another program is listening on {address}") for address in node["listening"]]
    for text, why in evidence:
        used = Address.parse(text)
        if used.is_like(wanted) and not (exact and _are_distinct_ips(used.host, wanted.host)):
            return why
    return None


def _suspected_conflict(node: Facts, wanted: Address) -> str | None:
    """Like `_conflict`, but assume the usual ports for a node whose configuration was not found."""
    if why := _conflict(node, wanted):
        return why
    if wanted.port in _USUAL_NODE_PORTS and not node["has_node_config"]:
        return "nodes usually listen on this port, and this node's config.toml was not found"
    return None


def _are_distinct_ips(*hosts: str) -> bool:
    try:
        ips = {ipaddress.ip_address(host) for host in hosts}
    except ValueError:
        return False
    return len(ips) == len(hosts) and not any(ip.is_unspecified for ip in ips)


def _option_values(options: Sequence[object], name: str) -> list[str]:
    """Return the values of a command-line option, which may be written as `NAME VALUE` or `NAME=VALUE`."""
    values = re.findall(rf"(?:^| ){name}[= ](\S+)", " ".join(map(str, options)))
    return [part for value in values for part in value.split(",")]


class FilterModule:
    """The entry point through which Ansible loads the filter."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_with_relays": with_relays}
