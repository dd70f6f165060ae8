"""Reads the configurations of other signers: their chains, and the files with keys and states.

A reader takes a parsed configuration and its path. It raises KeyError or TypeError if something is missing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from msgspec import Struct

from cmkms.config.syntax import parse_listen_addr, parse_log_format, parse_log_level
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.json_text import read_json

Document = dict[str, Any]

SHARE_STATE: Final = "_share_sign_state.json"
"""The state of one cosigner of Horcrux. Its signature is partial."""

_NO_KEY: Final = "no key is configured for it. Also name a file with the key"
_MANUAL_STEPS: Final = 'Make the homes with `cmkms cluster init`, and write key = "{}" into each config.toml'
_DEVICES: Final = {
    "yubihsm": f"a YubiHSM. {_MANUAL_STEPS.format('pkcs11:LABEL')}",
    "ledgertm": "a Ledger, which cmkms does not support. Also name a file with the key, if there is one",
    "fortanixdsm": f"Fortanix DSM. {_MANUAL_STEPS.format('pkcs11:LABEL')}",
    "hashicorp": f"HashiCorp Vault. {_MANUAL_STEPS.format('vault-transit:KEY')}",
}
"""The providers of tmkms that do not release a key (its src/keyring/providers), and what to do."""

_YUBIHSM: Final = {"module": "/usr/lib/x86_64-linux-gnu/pkcs11/yubihsm_pkcs11.so", "token": "YubiHSM"}
"""The module of Yubico's packages, and its name for each device."""

_USUAL_REPLICAS: Final = 3
"""Replicas of the Go CometKMS, if its peer list is on the command line, not in the file."""

_KEPT_SETTINGS: Final[dict[str, Callable[[str], object]]] = {
    "http_addr": parse_listen_addr,
    "log_format": parse_log_format,
    "log_level": parse_log_level,
}
"""Settings of the Go CometKMS that a new replica keeps. The Go CometKMS accepts any level and format."""

_MAX_GENESIS_BYTES: Final = 64 * 1024 * 1024
"""Some chains have a genesis of gigabytes. Then the operator has to give the chain id."""


class ForeignChain(Struct, frozen=True):
    """One chain in one home of another signer. The files may be missing.

    `state_files` have the last signed height only if `homes_needed` homes of that signer were read. `id` is None for a
    key or state without a configuration. `key_type` is for key files that do not contain it. `left_out` names settings
    that cmkms does not have. `settings` are those of `replica` that cmkms has, too.

    `device` is the name of a key in a PKCS#11 device, `device_table` the known part of the table `[pkcs11]`, and
    `device_pin` describes the PIN.
    """

    signer: str
    home: Path
    id: str | None = None
    key_file: Path | None = None
    key_type: str = "ed25519"
    why_no_key: str = "has no key. Also name a file with the key"
    state_files: tuple[Path, ...] = ()
    homes_needed: int = 1
    nodes: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    device: str = ""
    device_table: Mapping[str, str] = {}
    device_pin: str = ""
    replica: str = ""
    settings: Mapping[str, str] = {}


def _by_id(key_id: bytes) -> str:
    """Name a key in a device by its id, as the URI of a key does (RFC 7512)."""
    return "id=" + "".join(f"%{byte:02x}" for byte in key_id)


def _yubihsm(providers: Document, chain_id: str) -> tuple[str, str]:
    """Return the name of a chain's key in a YubiHSM of tmkms, and a description of the PIN; empty if there is none."""
    for device in providers.get("yubihsm", ()):
        for key in device.get("keys", ()):
            if chain_id in key["chain_ids"]:
                login = int(device.get("auth", {}).get("key", 1))
                pin = f"{login:04x}, followed by the password of authentication key {login}"
                # The PKCS#11 id is the object's number, in two bytes.
                return _by_id(int(key["key"]).to_bytes(2, "big")), pin
    return "", ""


def _left_out(table: Document, taken: str, of: str = "") -> list[str]:
    """Name the settings of a table that are not `taken`, so that the operator sees all that is lost."""
    names = ", ".join(sorted(table.keys() - taken.split()))
    return [f"{names}{of}"] if names else []


def _tmkms(path: Path, document: Document) -> list[ForeignChain]:
    """`tmkms.toml`: several chains, with keys in files or devices."""
    found: list[ForeignChain] = []
    providers = document["providers"]
    device = next((_DEVICES.get(name, name) for name in providers if name != "softsign"), "")
    for chain in document["chain"]:
        name = chain["id"]
        soft = [key for key in providers.get("softsign", ()) if name in key["chain_ids"]]
        keys = {key.get("key_type", "consensus"): key["path"] for key in soft}
        # An "account" key (secp256k1) signs votes only if there is no other key.
        kind = "consensus" if "consensus" in keys or device else "account"
        in_yubihsm, pin = _yubihsm(providers, name) if kind not in keys else ("", "")
        nodes = [node for node in document.get("validator", ()) if node["chain_id"] == name]
        left_out = [f"max_height {node['max_height']} of {node['addr']}" for node in nodes if "max_height" in node]
        left_out += _left_out(chain, "id state_file")
        left_out += [
            text for node in nodes for text in _left_out(node, "addr chain_id max_height", f" of {node['addr']}")
        ]
        found.append(
            ForeignChain(
                "tmkms",
                path,
                name,
                key_file=_find_file(keys[kind], path.parent) if kind in keys else None,
                key_type="ed25519" if kind == "consensus" else "secp256k1",
                why_no_key=f"its key is in {device}" if device else _NO_KEY,
                state_files=(_find_file(chain.get("state_file", f"{name}_priv_validator_state.json"), path.parent),),
                nodes=tuple(node["addr"] if "://" in node["addr"] else f"tcp://{node['addr']}" for node in nodes),
                left_out=tuple(left_out),
                device=in_yubihsm,
                device_table=_YUBIHSM if in_yubihsm else {},
                device_pin=pin,
            )
        )
    return found


def _cosmos_kms(path: Path, document: Document) -> list[ForeignChain]:
    """cosmos/kms' `kms.yaml`: keys in files, PKCS #11 tokens or AWS KMS."""
    found: list[ForeignChain] = []
    for chain in document["chains"]:
        name = chain["id"]
        key = next((key for key in document.get("keys", ()) if name in key["chain_ids"]), None)
        kind = str((key or {}).get("algorithm") or "ed25519").lower()
        backend = (key or {}).get("backend") or "file"
        why = (
            f"its key is in {backend}, which does not release it, and which cmkms does not support" if key else _NO_KEY
        )
        if kind != "ed25519":
            why = f"its key is a {kind} key, which cmkms cannot use"
        file = key and kind == "ed25519" and key.get("key_file")
        in_device = backend == "pkcs11" and kind == "ed25519"
        nodes = [node for node in document.get("validators", ()) if node["chain_id"] == name]
        left_out = _left_out(chain, "id state_file")
        left_out += [text for node in nodes for text in _left_out(node, "addr chain_id", f" of {node['addr']}")]
        if in_device and key and "slot" in key:
            left_out.append(f"slot {key['slot']}: write the label of the token there as `token` into [pkcs11]")
        found.append(
            ForeignChain(
                "cosmos/kms",
                path,
                name,
                key_file=_find_file(file, path.parent) if file else None,
                why_no_key=why,
                state_files=(_find_file(chain.get("state_file") or f"state/{name}.json", path.parent),),
                nodes=tuple(node["addr"] for node in nodes),
                left_out=tuple(left_out),
                device=_cosmos_device(key) if key and in_device else "",
                device_table=_cosmos_table(key) if key and in_device else {},
                device_pin="the one that cosmos/kms has" if in_device else "",
            )
        )
    return found


def _cosmos_table(key: Document) -> dict[str, str]:
    """Return the table `[pkcs11]`. cosmos/kms names a token by its label or by its slot (config/config.go)."""
    label = key.get("token_label")
    return {"module": str(key["module"])} | ({"token": str(label)} if label else {})


def _cosmos_device(key: Document) -> str:
    return str(key.get("key_label") or "") or _by_id(bytes.fromhex(str(key["key_id"]).removeprefix("0x")))


def _horcrux(path: Path, document: Document) -> list[ForeignChain]:
    """Horcrux' `config.yaml`. Its chains are those with a key or state file in the home.

    `threshold` cosigners made a signature, so any n - threshold + 1 homes include one of them.
    """
    home, shared = path.parent, document.get("thresholdMode")
    keys, states = home / (document.get("keyDir") or ""), home / "state"
    key = "_shard.json" if shared else "_priv_validator_key.json"
    endings = ["_priv_validator_state.json", *([SHARE_STATE] if shared else [])]
    chains = {file.name.removesuffix(key) for file in keys.glob(f"*{key}")}
    chains |= {file.name.removesuffix(ending) for ending in endings for file in states.glob(f"*{ending}")}
    nodes = tuple(node["privValAddr"] for node in document.get("chainNodes") or ())
    left_out = _left_out(document, "keyDir signMode thresholdMode chainNodes")
    left_out += _left_out(shared or {}, "threshold cosigners")
    if len(chains) > 1:
        left_out.append("chainNodes, which do not name the chain of each node")
    return [
        ForeignChain(
            "Horcrux",
            path,
            chain,
            key_file=keys / f"{chain}{key}",
            state_files=tuple(states / f"{chain}{ending}" for ending in endings),
            homes_needed=len(shared["cosigners"]) - int(shared["threshold"]) + 1 if shared else 1,
            nodes=nodes if len(chains) == 1 else (),
            left_out=tuple(left_out),
        )
        for chain in sorted(chains)
    ]


def _horcrux_2(path: Path, _document: Document) -> NoReturn:
    """Horcrux before version 3 has other files. Its own program converts them."""
    raise OperatorError(f"{path}: is of Horcrux 2. Convert the home with Horcrux 3 first: horcrux config migrate")


def _node(path: Path, document: Document) -> list[ForeignChain]:
    """The `config/config.toml` of a CometBFT node."""
    home = path.parent.parent if path.parent.name == "config" else path.parent
    genesis, chain_id = home / document.get("genesis_file", "config/genesis.json"), None
    with suppress(OperatorError, OSError, ValueError, LookupError, TypeError):
        chain_id = str(read_json(read_bounded(genesis, _MAX_GENESIS_BYTES))["chain_id"])
    key = document.get("priv_validator_key_file", "config/priv_validator_key.json")
    state = document.get("priv_validator_state_file", "data/priv_validator_state.json")
    return [
        ForeignChain(
            "a CometBFT node",
            path,
            chain_id,
            # A node with a remote signer also has a key file, which signs nothing.
            key_file=None if document["priv_validator_laddr"] else _find_file(key, home),
            why_no_key="priv_validator_laddr shows that another program signs for this node. Name its home",
            state_files=(_find_file(state, home),),
        )
    ]


def _node_035(path: Path, document: Document) -> list[ForeignChain]:
    """The configuration of Tendermint 0.35 and 0.36, which has a table for the validator, and hyphens."""
    of_validator = {f"priv-validator-{name}": value for name, value in document["priv-validator"].items()}
    return _node(path, {name.replace("-", "_"): value for name, value in (document | of_validator).items()})


def _cometkms(path: Path, document: Document) -> list[ForeignChain]:
    """One home of the Go CometKMS. Only former leaders have a state, and it may be old, so all homes are needed."""
    priv, settings = path.parent / "priv", dict[str, str]()
    for name, parse in _KEPT_SETTINGS.items():
        with suppress(ValueError):
            parse(text := str(document.get(name, "")))
            settings[name] = text
    return [
        ForeignChain(
            "the Go CometKMS",
            path,
            # Empty if it was a flag.
            document.get("chain_id") or None,
            key_file=priv / "priv_validator_key.json",
            state_files=(priv / "priv_validator_state.json",),
            homes_needed=len(_items(document.get("peer", ""))) or _USUAL_REPLICAS,
            nodes=_items(document.get("validator_addr", "")),
            left_out=tuple(_left_out(document, " ".join(["chain_id id peer raft_addr validator_addr", *settings]))),
            replica=str(document.get("id", "")),
            settings=settings,
        )
    ]


def _items(value: str | list[str]) -> tuple[str, ...]:
    texts = [value] if isinstance(value, str) else value
    return tuple(item.strip() for text in texts for item in text.split(",") if item.strip())


def _find_file(text: str, folder: Path) -> Path:
    """Find the file that a configuration in `folder` names.

    The path may be that of a container (`/tmkms/state/x.json`) or of another machine. Then the file may be below
    `folder`, under the end of that path.
    """
    named = folder / text
    if named.exists():
        return named
    parts = [part for part in Path(text).parts if part != "/"]
    ends = (folder.joinpath(*parts[start:]) for start in range(len(parts)))
    return next((path for path in ends if path.is_file()), named)


READERS: Final[dict[str, Callable[[Path, Document], list[ForeignChain]]]] = {
    "providers": _tmkms,
    "chains": _cosmos_kms,
    "chainNodes": _horcrux,
    "thresholdMode": _horcrux,
    "chain-nodes": _horcrux_2,
    "cosigner": _horcrux_2,
    "priv_validator_laddr": _node,
    "priv-validator": _node_035,
    "raft_addr": _cometkms,
    "validator_addr": _cometkms,
}
"""By a top-level field that only this signer's configuration has."""
