"""Choose the settings for new homes, and compare those of existing homes with the inventory.

A `host` is the fact `_cmkms_host` (tasks/inspect.yaml). Its `saved` and `saved_relay` come from files/read_config.py,
and are empty if it has no such home.

Some settings of a new home cannot be passed to the command that creates it. They are edited into the generated
config.toml with sed, which keeps the file's comments. Each item of a `sed_script` is one sed command.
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
_PER_REPLICA = ("log_level", "log_format", "rpc")
_INHERITED = (*_PER_REPLICA, "default_ttl", "validator_addr", "allow_unsafe_disk", "sign_without_proof")
_FILE_ONLY = ("on_outage", "raw_bytes")
_SHARES_TABLE = ("renew", "recovery")
_NOT_IN_CONFIG = ("key", "generate_key", "type", "state", "shares", "threshold")


def with_settings(replicas: Sequence[Facts]) -> list[Facts]:
    """Add the `settings` that each replica has or will get, and the `sed_script` for those that have no option."""
    model = next((host for host in replicas if host["saved"]), None)
    return [_plan(host, model) for host in replicas]


def _plan(host: Facts, model: Facts | None) -> Facts:
    """Plan one replica. `model` is a replica that already has a home, if there is one."""
    if host["saved"]:
        return {**host, "settings": host["saved"]}
    if model is None:
        # `cmkms cluster init` gives all homes the same settings, so sed adds this replica's own.
        settings = _own_settings(host)
        return {**host, "settings": settings, "sed_script": _replace_lines(settings)}
    return {**host, "settings": _joining_settings(host, model), "sed_script": _copy_file_settings(model["saved"])}


def _own_settings(host: Facts) -> Facts:
    """Return the settings that the inventory gives a replica. One whose address is not local listens on all."""
    listener = {} if host["owns_address"] else {"raft_addr": f":{host['peer_port']}"}
    return listener | host["replica_settings"]


def _joining_settings(host: Facts, model: Facts) -> Facts:
    """Return the settings of `model` for a replica that joins it, except where the inventory singles that one out."""
    settings = {key: model["saved"][key] for key in _INHERITED if key in model["saved"]}
    own = _own_settings(host)
    for key in _PER_REPLICA:
        if own.get(key) != model["replica_settings"].get(key):
            settings[key] = own.get(key)
    # The model's listen addresses may be on interfaces that only its host has.
    settings["raft_addr"] = own.get("raft_addr")
    settings["http_addr"] = own.get("http_addr", DEFAULTS["http_addr"])
    return {key: value for key, value in settings.items() if value}


def _copy_file_settings(saved: Facts) -> list[str]:
    """Return the sed commands that copy the settings for which `cmkms init` has no option."""
    script = _replace_lines({key: saved[key] for key in _FILE_ONLY if key in saved})
    shares = [_line(key, saved[key]) for key in _SHARES_TABLE if key in saved]
    if shares:
        script += _append_lines(["[shares]", *shares])
    return script


def _replace_lines(settings: Facts) -> list[str]:
    """Return the sed commands that change (`c`) each setting's line, even if it is commented out."""
    return [f"/^[# ]*{key} = /c {_line(key, value)}" for key, value in settings.items()]


def _append_lines(lines: Sequence[str]) -> list[str]:
    """Return the sed commands that append (`a`) lines after the last one (`$`)."""
    return [f"$a {line}" for line in lines]


def _line(key: str, value: object) -> str:
    """Return a line of TOML, escaped for sed. These values are written the same way in JSON."""
    return f"{key} = {json.dumps(value, ensure_ascii=False)}".replace("\\", "\\\\")


def redacted(settings: Facts) -> Facts:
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
            old, new = (_show(redacted(settings).get(key)) for settings in (saved, wanted))
            yield key, f"{key} is {old}, but the inventory has {'other credentials' if new == old else new}."


def _comparable(value: object) -> set[str]:
    items = value if isinstance(value, list) else [value]
    return {re.sub(r"^(http|tcp)://|^0\.0\.0\.0|/$", "", str(item)) for item in items if item}


def _show(value: object) -> str:
    return ", ".join(value) if isinstance(value, list) and value else str(value or "not set")


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_with_settings": with_settings, "cmkms_redacted": redacted, "cmkms_not_applied": not_applied}
