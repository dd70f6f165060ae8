"""Configuration precedence (flag, `CMKMS_*`, `COMETKMS_*`, file, default) for every setting and combination."""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain, combinations

import pytest

from cmkms.config.load import load_config
from cmkms.config.model import NodeConfig
from cmkms.config.settings import CHAIN_SETTINGS, NODE_SETTINGS
from cmkms.config.value_sources import Flags, show_toml

LAYERS = ("flag", "CMKMS", "COMETKMS", "file")
"""The configuration sources, from highest to lowest precedence."""

SUBSETS = list(chain.from_iterable(combinations(LAYERS, size) for size in range(len(LAYERS) + 1)))


@dataclass(frozen=True)
class Case:
    """A setting's value in each layer, and a getter for the result. A `default` of None means it is required."""

    values: tuple[str, str, str, str]
    seen: Callable[[NodeConfig], str]
    default: str | None = None


CASES = {
    "id": Case(("a", "b", "c", "d"), lambda config: config.id),
    "raft_addr": Case(("h:1", "0.0.0.0:1", "[::]:1", ":1"), lambda config: str(config.raft_addr), "h:1"),
    "http_addr": Case(("g:1", "g:2", "g:3", ":4"), lambda config: str(config.http_addr), "127.0.0.1:8080"),
    "default_ttl": Case(("1s", "2s", "3s", "4s"), lambda config: f"{config.default_ttl_seconds:.0f}s", "0s"),
    "peer": Case(("n=h:1", "n=h:2", "n=h:3", "n=h:4"), lambda config: str(config.peers[0])),
    "chain_id": Case(("a", "b", "c", "d"), lambda config: config.chains[0].id),
    "validator_addr": Case(
        ("tcp://h:1", "tcp://h:2", "unix:///3", "tcp://h:4"), lambda config: str(config.chains[0].validator_addrs[0])
    ),
    "rpc": Case(("http://h:1", "http://h:2", "http://h:3", "http://h:4"), lambda config: config.chains[0].rpc[0]),
    "log_level": Case(("debug", "warning", "error", "info"), lambda config: config.log_level, "info"),
    "log_format": Case(("json", "plain", "console", "auto"), lambda config: config.log_format, "auto"),
    "sign_without_proof": Case(
        ("true", "false", "true", "false"), lambda config: str(config.chains[0].sign_without_proof).lower(), "false"
    ),
    "allow_unsafe_disk": Case(
        ("true", "false", "true", "false"), lambda config: str(config.allow_unsafe_disk).lower(), "false"
    ),
}

# The required settings, so that everything except the one under test is valid.
REST = {"id": "n", "peer": ("n=h:1",), "chain_id": "c", "validator_addr": ("tcp://h:1",)}


def as_flag(key, text):
    match key:
        case "peer" | "validator_addr" | "rpc":
            return (text,)
        case "allow_unsafe_disk" | "sign_without_proof":
            return text == "true"
        case _:
            return text


def given(tmp_path, key, layers):
    """Set `key` in each of `layers`, and supply the other required settings as flags."""
    flags = REST | {"home": str(tmp_path)}
    flags.pop(key, None)
    if key == "id":
        # The peer list must include whichever ID wins.
        flags["peer"] = (f"{next(iter(layers.values()), 'n')}=h:1",)
    if "flag" in layers:
        flags[key] = as_flag(key, layers["flag"])
    environ = {f"{layer}_{key.upper()}": layers[layer] for layer in ("CMKMS", "COMETKMS") if layer in layers}
    (tmp_path / "config.toml").unlink(missing_ok=True)
    if "file" in layers:
        setting = next(setting for setting in (*NODE_SETTINGS, *CHAIN_SETTINGS) if setting.key == key)
        (tmp_path / "config.toml").write_text(f"{key} = {show_toml(setting, (layers['file'],))}\n")
    return Flags(**flags), environ


def test_cases_cover_all_settings():
    assert set(CASES) == {setting.key for setting in (*NODE_SETTINGS, *CHAIN_SETTINGS) if setting.hint}


@pytest.mark.parametrize("key", CASES)
def test_highest_precedence_source_wins(tmp_path, key):
    case = CASES[key]
    for subset in SUBSETS:
        layers = {layer: case.values[LAYERS.index(layer)] for layer in subset}
        expected = layers[subset[0]] if layers else case.default
        if expected is not None:
            flags, environ = given(tmp_path, key, layers)
            assert case.seen(load_config(flags, environ)) == expected, subset
