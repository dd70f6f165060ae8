"""Plan the tests of the ports (tasks/network.yaml) and of the sentries (tasks/sentries.yaml), and read their results.

`replicas` and `nodes` are `_cmkms_replica_facts` and `_cmkms_node_facts` (vars/main.yaml).
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote, urlsplit

Facts = Mapping[str, Any]

_MAX_LAG_BLOCKS = 10


def ports(name: str, replicas: Sequence[Facts], nodes: Sequence[Facts], has_signed: bool) -> list[Facts]:
    """Return the ports to test on the host `name`, for library/cmkms_stand_in.py."""
    found = []
    for host in replicas:
        if host["name"] == name and not host["replica"]:
            dialed = host["saved"].get("peer_address", host["peer_address"])
            http_addr = host["settings"].get("http_addr", "127.0.0.1:8080")
            found.append(_port("replica", host["settings"].get("raft_addr", dialed), "cmkms_peer_port", dialed))
            found.append(_port("replica's status page", http_addr, "--http-addr in cmkms_init_options"))
    for host in nodes:
        if host["name"] != name:
            continue
        relay = _port("relay", host["relay_listen"], "cmkms_relay_port", host["relay_address"])
        if host["relay_home"] != "complete" and not host["relay"]:
            found += [
                relay,
                _port("relay's status page", host["relay_http_addr"], "--http-addr in cmkms_relay_options"),
            ]
        # A relay listens only while it has a node. In service, it needs the port the moment that the node starts.
        elif host["relay"] and not has_signed:
            found.append(relay | {"setting": "listen in the relay's config.toml", "is_running": True})
    return found


def _port(service: str, listen: str, setting: str, dialed: str = "") -> dict[str, object]:
    return {"service": service, "listen": listen, "setting": setting, "dialed": dialed, "is_running": False}


def status_request(endpoint: str) -> Facts:
    """Return the `url` and the `headers` that request /status from an RPC endpoint, and its printable `origin`."""
    parts = urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")
    login, _, origin = parts.netloc.rpartition("@")
    scheme = "https" if parts.scheme == "https" else "http"
    url = f"{scheme}://{origin}{parts.path.rstrip('/')}/status?{parts.query}".removesuffix("?")
    headers = {"User-Agent": "cmkms", "Accept": "application/json"}
    if login:
        credentials = unquote(f"{parts.username}:{parts.password or ''}")
        headers["Authorization"] = "Basic " + base64.b64encode(credentials.encode()).decode()
    return {"url": url, "headers": headers, "origin": origin}


class _UnusableError(Exception):
    """An RPC endpoint cannot serve as a sentry. The message gives the cause and the remedy, but never the URL."""


def _height(response: Facts, chain_id: str) -> int:
    """Return the height in a result of the `uri` module, provided that the node is in sync with the chain."""
    code = response.get("status", -1)
    if code < 0:
        # The rest of the module's message may quote the URL.
        cause = re.search(r"<urlopen error (?:\[.*?\] )?(.*)>", response.get("msg", ""))
        raise _UnusableError(
            f"{cause[1] if cause else 'no response'}. Check that the node is running, that laddr under [rpc] is not on "
            "127.0.0.1, and that no firewall blocks it"
        )
    if code != HTTPStatus.OK:
        raise _UnusableError(f"/status failed with HTTP {code}. Check the URL and its credentials")
    try:
        reply = json.loads(response["content"])
        status = reply.get("result", reply)  # Sei sends no JSON-RPC envelope.
        network = status["node_info"]["network"]
        height = int(status["sync_info"]["latest_block_height"])
    except (ValueError, LookupError, TypeError, AttributeError):
        raise _UnusableError("this is not a node's RPC endpoint, which is usually http://HOST:26657") from None
    if network != chain_id:
        raise _UnusableError(f"it is on chain {str(network)[:50]!a}, but cmkms_chain_id is {chain_id}")
    if status["sync_info"].get("catching_up"):
        raise _UnusableError("it is still catching up. Wait until it is in sync")
    return height


def _heights(responses: Sequence[Facts], chain_id: str) -> Iterator[int]:
    for response in responses:
        try:
            yield _height(response, chain_id)
        except _UnusableError:
            continue  # The validator's node need not be running.


def sentry_problems(sentries: Sequence[Facts], nodes: Sequence[Facts], chain_id: str) -> list[str]:
    """Describe each unusable sentry, given the responses of the sentries and of the validator's nodes."""
    validator_height = max(_heights(nodes, chain_id), default=0)
    problems = []
    for response in sentries:
        prefix = f"cannot use the sentry at {response['item']['origin']}"
        try:
            height = _height(response, chain_id)
        except _UnusableError as error:
            problems.append(f"{prefix}: {error}.")
            continue
        # A node that has lost its peers still claims to be in sync.
        if height + _MAX_LAG_BLOCKS < validator_height:
            problems.append(
                f"{prefix}: it is at height {height}, but the validator is at {validator_height}. Check its peers."
            )
    return problems


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_ports": ports, "cmkms_status_request": status_request, "cmkms_sentry_problems": sentry_problems}
