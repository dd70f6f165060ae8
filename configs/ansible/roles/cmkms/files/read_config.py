"""Print a host's saved settings for one chain as JSON. Key store tables hold credentials, so only their names appear.

usage: python read_config.py CHAIN_ID REPLICA_CONFIG RELAY_CONFIG, where a path is empty if the host has no such home
"""

# ruff: noqa: INP001 - the playbook passes this file to the installed release's Python

import json
import sys
import tomllib
from pathlib import Path
from typing import Any

_LISTS = ("peer", "validator_addr", "rpc")
_CHAIN_KEYS = ("validator_addr", "key", "on_outage", "raw_bytes", "rpc")


def _load(path: str) -> dict[str, Any]:
    text = Path(path).read_text(encoding="utf-8-sig") if path else ""
    return tomllib.loads(text)  # noqa: TID251 - the installed release may lack our own parser


def _items(value: str | list[str]) -> list[str]:
    text = value if isinstance(value, str) else " ".join(value)
    return [item for item in text.replace(",", " ").split() if item != "none"]


def replica_settings(config: dict[str, Any], chain_id: str) -> dict[str, Any]:
    """Return the top-level settings together with the chain's, and list what remains under `omitted`."""
    settings = {key: value for key, value in config.items() if not isinstance(value, dict) and key != "chain"}
    shares = config.get("shares", {})
    omitted = [f"[{key}]" for key, value in config.items() if isinstance(value, dict) and key != "shares"]
    omitted += ["sealed_by"] if "sealed_by" in shares else []
    top_level = {key: settings.pop(key) for key in _CHAIN_KEYS if key in settings}
    for table in ({"id": config.get("chain_id", chain_id), **top_level}, *config.get("chain", ())):
        if table.get("id") == chain_id:
            settings |= {key: value for key, value in table.items() if key != "id"}
        else:
            omitted.append(f"chain {table.get('id')}")
    omitted += ["key"] if ":" in settings.pop("key", "") else []
    settings |= {key: shares[key] for key in ("renew", "recovery") if key in shares}
    settings |= {key: _items(settings[key]) for key in _LISTS if key in settings}
    for line in settings.pop("peer", ()):
        name, _, address = line.partition("#")[0].partition("=")
        if name == settings.get("id"):
            settings["peer_address"] = address
    return settings | {"omitted": omitted}


def main(chain_id: str, replica: str, relay: str) -> dict[str, Any]:
    try:
        return {"saved": replica_settings(_load(replica), chain_id) if replica else {}, "saved_relay": _load(relay)}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        return {"config_error": str(error)}


if __name__ == "__main__":
    json.dump(main(*sys.argv[1:]), sys.stdout, default=str)
