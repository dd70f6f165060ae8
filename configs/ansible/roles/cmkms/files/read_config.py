"""Print a host's saved settings for one chain as JSON. Key stores are left out, because they hold credentials.

usage: python read_config.py CHAIN_ID REPLICA_CONFIG RELAY_CONFIG /proc/REPLICA_PID

The path of a config.toml is empty if the host has no such home.
"""

# ruff: noqa: INP001 - the playbook passes this file to the installed release's Python

import json
import re
import sys
import tomllib
from pathlib import Path
from typing import Any

# The host may run the previous release, so use nothing newer.
from cmkms.config.settings import CHAIN_ID, CHAIN_SETTINGS, NODE_SETTINGS, Kind

_LISTS = [setting.key for setting in (*NODE_SETTINGS, *CHAIN_SETTINGS) if setting.kind is Kind.LIST]
_REPLICA_KEYS = [setting.key for setting in NODE_SETTINGS if setting.flag]
_CHAIN_KEYS = [setting.key for setting in CHAIN_SETTINGS if setting.flag and setting is not CHAIN_ID]
_OVERRIDES = {"--validator-addr": "cmdline", "CMKMS_VALIDATOR_ADDR": "environ", "COMETKMS_VALIDATOR_ADDR": "environ"}
"""What overrides `validator_addr`, in order of precedence, and the file in /proc/PID that shows it."""


def _load(path: str) -> dict[str, Any]:
    text = Path(path).read_text(encoding="utf-8-sig") if path else ""
    return tomllib.loads(text)  # noqa: TID251 - the operator's own file


def _items(value: str | list[str]) -> list[str]:
    text = value if isinstance(value, str) else " ".join(value)
    return [item for item in text.replace(",", " ").split() if item != "none"]


def replica_settings(config: dict[str, Any], chain_id: str) -> dict[str, Any]:
    """Return the replica's and the chain's settings that an inventory can set."""
    settings = {key: config[key] for key in _REPLICA_KEYS if key in config}
    top_level_chain = config | {"id": config.get("chain_id", chain_id)}
    for table in (top_level_chain, *config.get("chain", ())):
        if table.get("id") == chain_id:
            settings |= {key: table[key] for key in _CHAIN_KEYS if key in table}
    # This is set even if it is None, because empty settings would mean that the host has no home.
    settings["recovery"] = config.get("shares", {}).get("recovery")
    settings |= {key: _items(settings[key]) for key in _LISTS if key in settings}
    for line in settings.pop("peer", ()):
        name, _, address = line.partition("#")[0].partition("=")
        if name == settings.get("id"):
            settings["peer_address"] = address
    return settings


def _override(process: Path) -> dict[str, Any]:
    """Return the `validator_addr` that a running replica was given outside config.toml, if any, and its source."""
    for source, file in _OVERRIDES.items():
        try:
            words = (process / file).read_text(errors="replace")
        except OSError:
            return {}  # The replica is stopped.
        values = re.findall(f"(?:^|\0){source}[=\0]([^\0]*)", words)
        if addresses := _items([value.strip("\"'") for value in values]):
            return {"validator_addr": addresses, "validator_addr_override": source}
    return {}


def _effective_settings(path: str, chain_id: str, process: str) -> dict[str, Any]:
    config = _load(path)
    settings = replica_settings(config, chain_id)
    # Flags and variables apply only to the chain at the top level.
    if config.get("chain_id", chain_id) == chain_id:
        settings |= _override(Path(process))
    return settings


def main(chain_id: str, replica: str, relay: str, process: str) -> dict[str, Any]:
    try:
        saved = _effective_settings(replica, chain_id, process) if replica else {}
        return {"saved": saved, "saved_relay": _load(relay)}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        return {"config_error": str(error)}


if __name__ == "__main__":
    json.dump(main(*sys.argv[1:]), sys.stdout, default=str)
