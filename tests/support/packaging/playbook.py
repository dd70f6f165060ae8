"""Build the facts that the playbook's filters take, without running Ansible."""

import runpy
import tomllib

import yaml

from tests.support.packaging.installation import REPOSITORY

ROLE = REPOSITORY / "configs/ansible/roles/cmkms"
INVENTORY = runpy.run_path(ROLE / "filter_plugins/inventory.py")
SETTINGS = runpy.run_path(ROLE / "filter_plugins/settings.py")
RELAYS = runpy.run_path(ROLE / "filter_plugins/relay_addresses.py")
_replica_settings = runpy.run_path(ROLE / "files/read_config.py")["replica_settings"]
_DEFAULTS = yaml.safe_load((ROLE / "defaults/main.yaml").read_text())
_ADDRESSES = {"kms0": "10.0.0.10", "kms1": "10.0.0.11", "kms2": "10.0.0.12", "validator": "10.0.0.20"}


def hosts(shared=(), **own):
    """Return three empty replicas and a node, given shared and per-host variables without their `cmkms_` prefix."""
    return [_host(name, dict(shared) | own.get(name, {})) for name in _ADDRESSES]


def _host(name, variables):
    given = {f"cmkms_{key}": value for key, value in ({"chain_id": "testnet-1"} | variables).items()}
    values = _DEFAULTS | {"cmkms_id": name, "cmkms_address": _ADDRESSES[name]} | given
    empty = {"home": "empty", "relay_home": "empty", "replica": "", "relay": "", "relay_id": ""}
    empty |= {"saved": {}, "saved_relay": {}}
    facts = {
        "name": name,
        "machine": name,
        "is_replica": name != "validator",
        "is_node": name == "validator",
        "variables": {key: INVENTORY["texts"](value) for key, value in values.items()},
        "given": list(given),
    }
    return INVENTORY["describe"](empty | facts, [_ADDRESSES[name]])


def with_homes(inventory, config):
    """Give each replica a running service whose config.toml has these lines."""

    def running(name):
        table = {"id": name, "peer": f"{name}={_ADDRESSES[name]}:9430"} | tomllib.loads(config)
        return {"home": "complete", "replica": "1", "saved": _replica_settings(table, "testnet-1")}

    return [host | running(host["name"]) if host["is_replica"] else host for host in inventory]
