"""Choose the settings for new homes, and compare those of existing homes with the inventory.

A `host` is the fact `_cmkms_host` (tasks/inspect.yaml). Its `saved` and `saved_relay` come from files/read_config.py,
and are empty if it has no such home.

`cmkms cluster init` gives all homes the same settings. Each replica's own are edited into the generated config.toml
with sed, which keeps the file's comments. Each item of a `sed_script` is one sed command.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

Facts = Mapping[str, Any]

_LOG_DEFAULTS = {"log_level": "info", "log_format": "auto"}
DEFAULTS = _LOG_DEFAULTS | {"http_addr": "127.0.0.1:8080", "default_ttl": "400ms"}
RELAY_DEFAULTS = _LOG_DEFAULTS | {"http_addr": "127.0.0.1:8081", "node_rpc": "http://127.0.0.1:26657"}
_NOT_IN_CONFIG = ("key", "generate_key", "type", "state", "shares", "threshold")


def with_settings(replicas: Sequence[Facts]) -> list[Facts]:
    """Add the `settings` that each replica has or will get, and the `sed_script` for a home in a new cluster."""
    return [_plan(host) for host in replicas]


def _plan(host: Facts) -> Facts:
    if host["saved"]:
        return {**host, "settings": host["saved"]}
    # A replica whose address is not local listens on all of its addresses.
    listener = {} if host["owns_address"] else {"raft_addr": f":{host['peer_port']}"}
    settings = listener | host["replica_settings"]
    return {**host, "settings": settings, "sed_script": _replace_lines(settings)}


def _replace_lines(settings: Facts) -> list[str]:
    """Return the sed commands that change (`c`) each setting's line, even if it is commented out."""
    return [f"/^[# ]*{key} = /c {_line(key, value)}" for key, value in settings.items()]


def _line(key: str, value: object) -> str:
    """Return a line of TOML, escaped for sed. These values are written the same way in JSON."""
    return f"{key} = {json.dumps(value, ensure_ascii=False)}".replace("\\", "\\\\")


def _redacted(settings: Facts) -> Facts:
    """Replace the parts of each RPC URL that may hold a password or an API key with three dots."""

    def redact(url: str | list[str]) -> object:
        if isinstance(url, list):
            return [redact(one) for one in url]
        return re.sub(r"(?<=[^:/])[/?#][^/].*", "/...", re.sub(r"^(\w+://)?.*@", r"\1...@", url))

    return {key: redact(value) if key.endswith("rpc") else value for key, value in settings.items()}


def not_applied(hosts: Sequence[Facts]) -> list[str]:
    """Describe every setting in the inventory that differs from the one in an existing home."""
    found: dict[str, list[str]] = {}
    for host in hosts:
        for difference in (*_replica_differences(host), *_relay_differences(host)):
            found.setdefault(difference, []).append(host["name"])
    return [f"Not applied on {', '.join(names)}: {difference}" for difference, names in found.items()]


def _replica_differences(host: Facts) -> Iterator[str]:
    if not host["saved"]:
        return
    saved = DEFAULTS | host["saved"]
    wanted = {key: value for key, value in host["cluster_settings"].items() if key not in _NOT_IN_CONFIG}
    if set(wanted.get("validator_addr", ())) <= set(saved.get("validator_addr", ())):
        wanted.pop("validator_addr", None)  # The other addresses are the relays'.
    for key, difference in _differences(wanted | host["replica_settings"], saved):
        restart = "" if key == "rpc" else " and restart cmkms, on one host at a time"
        yield f"{difference} Edit /var/lib/cmkms/config.toml{restart}."
    own = f"{saved.get('id')}={saved.get('peer_address', host['peer_address'])}"
    listed = f"{host['id'] if 'cmkms_id' in host['given'] else saved.get('id')}={host['peer_address']}"
    if own.lower() != listed.lower():
        yield (
            f"the replica is {own}, but the inventory has {listed}. Correct cmkms_id, cmkms_address or "
            "cmkms_peer_port, or see 'Adding, replacing and removing replicas' in docs/OPERATING.md."
        )


def _relay_differences(host: Facts) -> Iterator[str]:
    if not host["saved_relay"]:
        return
    if host["relay_user"] != host["node_user"]:
        yield (
            f"the relay runs as {host['relay_user']}, but the inventory has {host['node_user']}. Run the release's "
            f"`install.sh --relay {host['node_user']}`."
        )
    saved = RELAY_DEFAULTS | host["saved_relay"]
    wanted = {}
    if "cmkms_node_laddr" in host["given"]:
        wanted["node"] = host["node_laddr"]
    if "cmkms_relay_port" in host["given"]:
        wanted["listen"] = f"{saved.get('listen', '').rpartition(':')[0]}:{host['relay_port']}"
    # The playbook itself keeps `replica` in line with the members.
    wanted |= {key: value for key, value in host["relay_settings"].items() if key != "replica"}
    for key, difference in _differences(wanted, saved):
        replicas = " Then update validator_addr on the replicas." if key == "listen" else ""
        yield f"the relay's {difference} Edit /var/lib/cmkms-relay/config.toml and restart cmkms-relay.{replicas}"


def _differences(wanted: Facts, saved: Facts) -> Iterator[tuple[str, str]]:
    for key, value in wanted.items():
        if _comparable(value) != _comparable(saved.get(key)):
            old, new = (_show(_redacted(settings).get(key)) for settings in (saved, wanted))
            yield key, f"{key} is {old}, but the inventory has {'other credentials' if new == old else new}."


def _comparable(value: object) -> set[str]:
    items = value if isinstance(value, list) else [value]
    return {re.sub(r"^(http|tcp)://|^0\.0\.0\.0|/$", "", str(item)) for item in items if item}


def _show(value: object) -> str:
    return ", ".join(value) if isinstance(value, list) and value else str(value or "not set")


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_with_settings": with_settings, "cmkms_not_applied": not_applied}
