"""Print the table that adds a hard fork to the config.toml on standard input: `python3 -c PROGRAM OLD_CHAIN NEW_CHAIN`.

This runs in a replica's pod, so the operator's machine needs no Python. It prints nothing if the chain exists.
"""

from __future__ import annotations

import json
import sys
import tomllib

from cmkms.config.settings import CHAIN_SETTINGS  # The pod may run the previous release, so use nothing newer.

_NOT_INHERITED = ("chain_id", "state", "sign_without_proof")
"""As in `cmkms chain add`, `sign_without_proof` is left out, because the new chain may have stake at risk."""


def fork_table(config: str, old: str, new: str) -> str:
    """Return a table for the chain `new` with the settings of the chain `old`, each on one line."""
    settings = tomllib.loads(config)  # noqa: TID251 - the operator's own file, and cmkms may be another release
    chains = {table["id"]: table for table in settings.get("chain", ())}
    if "chain_id" in settings:
        chains[settings["chain_id"]] = settings
    if new in chains:
        return ""
    if old not in chains:
        sys.exit(f"config.toml has no chain {old}. Its chains are: {', '.join(chains)}")
    keys = [setting.key for setting in reversed(CHAIN_SETTINGS) if setting.key not in _NOT_INHERITED]
    nodes_and_key_first = ("validator_addr", "rpc", "key", *keys)
    table = {"id": new} | {key: chains[old][key] for key in nodes_and_key_first if key in chains[old]}
    # These values are written the same way in JSON.
    return "[[chain]]\n" + "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in table.items())


if __name__ == "__main__":
    sys.stdout.write(fork_table(sys.stdin.read(), *sys.argv[1:]))
