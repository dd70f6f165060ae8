"""Parsers for the configuration files of tmkms, Horcrux, cosmos/kms, the Go CometKMS and CometBFT.

Each reader takes a parsed configuration and its path, and returns the chains with their key and state files. It raises
KeyError or TypeError if the configuration is incomplete.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from msgspec import Struct
from msgspec.structs import replace

from cmkms.cli.migration.locations import Files, locate, locate_keys
from cmkms.cli.migration.node_settings import NodeSettings, is_node_config
from cmkms.config.model import Scheme
from cmkms.config.redaction import redact_url
from cmkms.config.syntax import parse_listen_addr, parse_log_format, parse_log_level, parse_validator_addr
from cmkms.core.errors import OperatorError

Document = dict[str, Any]

SHARE_STATE: Final = "_share_sign_state.json"
"""File name suffix of a Horcrux cosigner's state, which holds only a partial signature."""

_NO_KEY: Final = "no key is configured for it; add a key file to the paths"
_OTHER_PROVIDER: Final = "its key is in {}, which cannot export it; add a key file (see docs/MIGRATING.md#tmkms)"

_YUBIHSM: Final = {"module": "/usr/lib/x86_64-linux-gnu/pkcs11/yubihsm_pkcs11.so", "token": "YubiHSM"}
"""The PKCS#11 module path in Yubico's packages, and the token label that it reports for every device."""

_TMKMS_KEY_TYPES: Final = {"consensus": "ed25519", "account": "secp256k1"}

_PIN_FILE: Final = "priv/pin"

_USUAL_REPLICAS: Final = 3
"""Assumed size of a Go CometKMS cluster whose peer list is passed on the command line."""

_KEPT_SETTINGS: Final[dict[str, Callable[[str], object]]] = {
    "http_addr": parse_listen_addr,
    "log_format": parse_log_format,
    "log_level": parse_log_level,
}
"""Go CometKMS settings to carry over, with their validators, since it accepts any log level and format."""


class ForeignDevice(Struct, frozen=True):
    """A key that stays where it is, in a PKCS#11 device or another signing store."""

    store: str
    key: str
    """The key's name, as in `key = "STORE:NAME"`."""
    table: tuple[tuple[str, str], ...]
    """The settings that the key needs in the store's table. An empty value must remain unset."""
    access: str
    """What the operator must do to give the replicas access to the key."""
    slot_or_connector: str = ""
    """A slot or connector that identifies the device but has no equivalent in the table."""

    @property
    def place(self) -> str:
        return f"{self.store}:{self.key}"

    @property
    def description(self) -> str:
        details = [f"{name} {value}" for name, value in self.table if value and name in {"serial", "region", "profile"}]
        if self.slot_or_connector:
            details.append(self.slot_or_connector)
        return f"{self.place} ({', '.join(details)})" if details else self.place


class TmkmsSettings(Struct, frozen=True):
    """The settings of a tmkms chain that matter for a cutover. Paths are as written."""

    keys: tuple[str, ...]
    state: str
    has_json_key: bool
    safety_settings: tuple[str, ...]
    """The names of the settings with which it restricts what is signed, and that have no equivalent."""


class ForeignChain(Struct, frozen=True):
    """One chain as configured in one home of another signer."""

    signer: str
    home: Path
    """The configuration file, or a standalone key or state file."""
    id: str | None = None
    """The chain ID, or None for a key or state without a configuration."""
    files: Files = Files()
    key_type: str = ""
    """The type of a bare key, or empty if the configuration does not state it."""
    no_key_reason: str = "no key was found; add a key file to the paths"
    homes_needed: int = 1
    """The number of homes that must be read to determine the last signed height reliably."""
    nodes: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    """Settings that have no cmkms equivalent."""
    devices: tuple[ForeignDevice, ...] = ()
    """Keys stored in devices. There should be only one key among these and the key files."""
    replica: str = ""
    settings: Mapping[str, str] = {}
    """The settings of `replica` that cmkms supports as well."""
    node: NodeSettings | None = None
    """The node's settings, if this is a node's home."""
    tmkms: TmkmsSettings | None = None
    """Likewise for tmkms."""

    @property
    def is_key_file(self) -> bool:
        """Whether the operator named the key file itself rather than a configuration."""
        return self.files.keys == (self.home,)

    @property
    def is_state_file(self) -> bool:
        return self.files.states == (self.home,)


def dialable(addr: str) -> str:
    """Return another signer's node address as cmkms should dial it. Raises ValueError if it is invalid."""
    parsed = parse_validator_addr(addr)
    # Keep only a noise:// ID, because a node that listens on tcp:// generates a new one on every start.
    return str(parsed if parsed.scheme is Scheme.NOISE else replace(parsed, node_id=None))


def _pkcs11_key(name: str, table: dict[str, str], pin: str, slot_or_connector: str) -> ForeignDevice:
    """Describe a key in a PKCS#11 device. `pin` tells the operator what the PIN is."""
    access = (
        f"Write the device's PIN to {_PIN_FILE} in each home, with mode 0600: {pin}.\n"
        "Check the settings under [pkcs11] in each config.toml"
    )
    settings = {"module": "", "token": "", "serial": "", **table, "pin": f"file:{_PIN_FILE}"}
    return ForeignDevice("pkcs11", name, tuple(settings.items()), access, slot_or_connector)


def _by_id(key_id: bytes) -> str:
    """Format a key's object ID as it appears in a PKCS#11 URI (RFC 7512)."""
    return "id=" + "".join(f"%{byte:02x}" for byte in key_id)


def _yubihsm_keys(providers: Document, chain_id: str) -> Iterator[ForeignDevice]:
    """Yield the YubiHSM consensus keys that tmkms uses for a chain."""
    for device in providers.get("yubihsm", ()):
        auth_key = int(device.get("auth", {}).get("key", 1))
        pin = f"{auth_key:04x}, followed by the password of authentication key {auth_key}"
        # tmkms pads serial numbers to ten digits, but Yubico's module pads them to eight.
        serial = {"serial": f"{int(device['serial_number']):08}"} if "serial_number" in device else {}
        connector = device.get("adapter", {}).get("addr")
        slot_or_connector = f"connector {redact_url(connector)}" if connector else ""
        for key in device.get("keys", ()):
            if chain_id in key["chain_ids"] and key.get("type", "consensus") == "consensus":
                # The PKCS#11 ID is the object number as two bytes.
                name = _by_id(int(key["key"]).to_bytes(2, "big"))
                yield _pkcs11_key(name, _YUBIHSM | serial, pin, slot_or_connector)


def _other_providers(providers: Document, chain_id: str) -> Iterator[str]:
    """Name each provider that holds a consensus key for this chain but that cmkms cannot import from."""
    for name in sorted(providers.keys() - {"softsign", "yubihsm"}):
        entries = providers[name] if isinstance(providers[name], list) else [providers[name]]
        keys = [*_keys_of_provider(entry) for entry in entries]
        if any(_may_sign_for(key, chain_id) for key in keys):
            yield name


def _keys_of_provider(entry: Document) -> list[Document]:
    """Return the keys that a tmkms provider lists. An entry without a list is itself the key."""
    listed = entry.get("keys") or entry.get("signing_keys")
    return listed or [entry]


def _may_sign_for(key: Document, chain_id: str) -> bool:
    """Return True if a tmkms key names this chain, or does not name any."""
    if "chain_ids" in key:
        return chain_id in key["chain_ids"]
    return "chain_id" not in key or key["chain_id"] == chain_id


def _unimported_settings(table: Document, imported: str, suffix: str = "") -> list[str]:
    """List the settings in `table` that are not in `imported`, to show the operator which are not imported.

    `imported` is separated by spaces. The result is one line that ends with `suffix`, or no line at all.
    """
    names = ", ".join(sorted(table.keys() - imported.split()))
    return [f"{names}{suffix}"] if names else []


def _read_tmkms(path: Path, document: Document) -> list[ForeignChain]:
    """Read a `tmkms.toml`, which may list several chains with keys in files or devices."""
    chains: list[ForeignChain] = []
    providers = document["providers"]
    for chain in document["chain"]:
        name = chain["id"]
        softsign_keys = [key for key in providers.get("softsign", ()) if name in key["chain_ids"]]
        devices = tuple(_yubihsm_keys(providers, name))
        other_provider = next(_other_providers(providers, name), "")
        # An "account" key (secp256k1) is used for votes only if there is no consensus key.
        has_consensus_key = devices or other_provider or any(key.get("key_type") != "account" for key in softsign_keys)
        kind = "consensus" if has_consensus_key else "account"
        # If there is also a key in a device that we cannot read, a file may be the wrong key.
        keys = [key for key in softsign_keys if key.get("key_type", "consensus") == kind and not other_provider]
        state = chain.get("state_file", f"{name}_priv_validator_state.json")
        nodes = [node for node in document.get("validator", ()) if node["chain_id"] == name]
        left_out = _tmkms_left_out(chain, nodes, devices)
        settings = TmkmsSettings(
            tuple(key["path"] for key in keys),
            state,
            has_json_key=any(key.get("key_format") == "json" for key in keys),
            safety_settings=_tmkms_safety_settings(chain, nodes),
        )
        chains.append(
            ForeignChain(
                "tmkms",
                path,
                name,
                locate(path.parent, settings.keys, state),
                key_type=_TMKMS_KEY_TYPES[kind] if has_consensus_key or keys else "",
                no_key_reason=_OTHER_PROVIDER.format(other_provider) if other_provider else _NO_KEY,
                nodes=tuple(node["addr"] if "://" in node["addr"] else f"tcp://{node['addr']}" for node in nodes),
                left_out=tuple(left_out),
                devices=() if other_provider else devices,
                tmkms=settings,
            )
        )
    return chains


def _tmkms_safety_settings(chain: Document, nodes: list[Document]) -> tuple[str, ...]:
    is_set = {
        "state_hook": "state_hook" in chain,
        "max_height": any("max_height" in node for node in nodes),
        "a node ID in addr": any(re.prefixmatch(r"(?:tcp://)?\w+@", node["addr"]) for node in nodes),  # See `dialable`.
    }
    return tuple(name for name in is_set if is_set[name])


def _tmkms_left_out(chain: Document, nodes: list[Document], devices: tuple[ForeignDevice, ...]) -> list[str]:
    """Describe the settings of a tmkms chain, its nodes and its devices that are not imported."""
    left_out = [f"max_height {node['max_height']} of {node['addr']}" for node in nodes if "max_height" in node]
    left_out += _unimported_settings(chain, "id state_file sign_extensions")
    module_config = (
        "set `connector` in the file that YUBIHSM_PKCS11_CONF names (docs/reference/KEY_STORES.md#yubihsm-2)"
    )
    left_out += [f"{device.slot_or_connector or 'the USB adapter'}: {module_config}" for device in devices]
    for node in nodes:
        left_out += _unimported_settings(node, "addr chain_id max_height", f" of {node['addr']}")
    return left_out


def _read_cosmos_kms(path: Path, document: Document) -> list[ForeignChain]:
    """Read a cosmos/kms `kms.yaml`, whose keys are in files, PKCS#11 tokens or AWS KMS."""
    chains: list[ForeignChain] = []
    for chain in document["chains"]:
        name = chain["id"]
        keys = [key for key in document.get("keys", ()) if name in key["chain_ids"]]
        try:
            usable = [*map(_require_usable, keys)]
            no_key_reason = _NO_KEY
        except OperatorError as error:
            usable = []
            no_key_reason = str(error)
        devices = tuple(_COSMOS_STORES[key["backend"]](key) for key in usable if key.get("backend") in _COSMOS_STORES)
        files = [key["key_file"] for key in usable if key.get("backend") not in _COSMOS_STORES and key.get("key_file")]
        nodes = [node for node in document.get("validators", ()) if node["chain_id"] == name]
        left_out = _unimported_settings(chain, "id state_file")
        for node in nodes:
            left_out += _unimported_settings(node, "addr chain_id", f" of {node['addr']}")
        advice = "set `token` under [pkcs11] to the label of the token in that slot"
        left_out += [f"{device.slot_or_connector}: {advice}" for device in devices if device.slot_or_connector]
        chains.append(
            ForeignChain(
                "cosmos/kms",
                path,
                name,
                locate(path.parent, files, chain.get("state_file") or f"state/{name}.json"),
                no_key_reason=no_key_reason,
                nodes=tuple(node["addr"] for node in nodes),
                left_out=tuple(left_out),
                devices=devices,
            )
        )
    return chains


def _require_usable(key: Document) -> Document:
    """Return a cosmos/kms key entry unchanged, or raise OperatorError if cmkms cannot use it."""
    kind = (key.get("algorithm") or "ed25519").lower()
    backend = key.get("backend") or "file"
    if kind != "ed25519":
        raise OperatorError(f"its key type is {kind}, which cmkms does not support")
    if backend not in {"file", *_COSMOS_STORES}:
        raise OperatorError(f"its key is in {backend}, which cannot export it and which cmkms does not support")
    return key


def _cosmos_device(key: Document) -> ForeignDevice:
    """Describe a cosmos/kms PKCS#11 key, whose token is identified by label or by slot (config/config.go)."""
    name = key.get("key_label") or _by_id(bytes.fromhex(key["key_id"].removeprefix("0x")))
    table = {"module": key["module"]} | ({"token": key["token_label"]} if key.get("token_label") else {})
    slot = f"slot {key['slot']}" if "slot" in key else ""
    return _pkcs11_key(name, table, "the same PIN that cosmos/kms uses", slot)


def _cosmos_aws_key(key: Document) -> ForeignDevice:
    """Describe a cosmos/kms key in AWS KMS. An ARN includes its region, so it works with any `region` setting."""
    names = ("profile", "endpoint") if key["key_id"].startswith("arn:") else ("region", "profile", "endpoint")
    access = "Give each replica AWS credentials that allow kms:GetPublicKey and kms:Sign (docs/reference/KEY_STORES.md)"
    return ForeignDevice("aws-kms", key["key_id"], tuple((name, key.get(name, "")) for name in names), access)


_COSMOS_STORES: Final = {"pkcs11": _cosmos_device, "awskms": _cosmos_aws_key}


def _read_horcrux(path: Path, document: Document) -> list[ForeignChain]:
    """Read a Horcrux `config.yaml`, discovering its chains from the key and state files in the home."""
    home = path.parent
    threshold_mode = document.get("thresholdMode")
    key_dir = Path(document.get("keyDir") or "")
    state_dir = home / "state"
    key_suffix = "_shard.json" if threshold_mode else "_priv_validator_key.json"
    state_suffixes = ["_priv_validator_state.json", *([SHARE_STATE] if threshold_mode else [])]
    chains = {
        file.name.removesuffix(key_suffix)
        for directory in (home, home / key_dir)
        for file in _glob(directory, f"*{key_suffix}")
    }
    # Unlike `glob`, `iterdir` raises if access is denied.
    names = [file.name for file in state_dir.iterdir()] if state_dir.is_dir() else []
    chains |= {name.removesuffix(suffix) for suffix in state_suffixes for name in names if name.endswith(suffix)}
    nodes = tuple(node["privValAddr"] for node in document.get("chainNodes") or ())
    left_out = _unimported_settings(document, "keyDir signMode thresholdMode chainNodes")
    left_out += _unimported_settings(threshold_mode or {}, "threshold cosigners")
    if len(chains) > 1:
        left_out.append("chainNodes, which does not say which chain each node belongs to")
    return [
        ForeignChain(
            "Horcrux",
            path,
            chain,
            Files(
                locate_keys(home, [str(key_dir / f"{chain}{key_suffix}")]),
                tuple(state_dir / f"{chain}{suffix}" for suffix in state_suffixes),
            ),
            homes_needed=_cosigners_to_read(threshold_mode) if threshold_mode else 1,
            nodes=nodes if len(chains) == 1 else (),
            left_out=tuple(left_out),
        )
        for chain in sorted(chains)
    ]


def _cosigners_to_read(threshold_mode: Document) -> int:
    """Return how many homes are sure to include one of the `threshold` cosigners that made the last signature."""
    return len(threshold_mode["cosigners"]) - int(threshold_mode["threshold"]) + 1


def _glob(folder: Path, pattern: str) -> list[Path]:
    """Like `Path.glob`, but treat an inaccessible directory as empty, since there may be a copy elsewhere."""
    return list(folder.glob(pattern)) if os.access(folder, os.X_OK) else []


def _reject_horcrux_2(path: Path, _document: Document) -> NoReturn:
    """Reject a Horcrux 2 configuration, which must first be converted by Horcrux itself."""
    raise OperatorError(f"{path} is a Horcrux 2 configuration; convert it with Horcrux 3 first: horcrux config migrate")


def _read_node(path: Path, document: Document) -> list[ForeignChain]:
    """Read a node's `config/config.toml`, which does not name the chain."""
    settings = NodeSettings.parse(path, document)
    return [
        ForeignChain(
            "a CometBFT node",
            path,
            # A node with a remote signer also has a key file, which may be a dummy, and its state is out of date.
            files=locate(settings.home, [] if settings.signer_laddr else [settings.key], settings.state),
            no_key_reason=(
                "this node uses a remote signer (priv_validator_laddr is set); name that signer's configuration "
                "instead. If the node still signs with its own key, clear that setting until the cutover"
            ),
            node=settings,
        )
    ]


def _read_cometkms(path: Path, document: Document) -> list[ForeignChain]:
    """Read one Go CometKMS home.

    Only replicas that have been the leader have a state, and it may be stale, so every home is needed.
    """
    priv = path.parent / "priv"
    settings = dict[str, str]()
    for name, parse in _KEPT_SETTINGS.items():
        with suppress(ValueError):
            text = str(document.get(name, ""))
            parse(text)  # Leave out a value that cmkms would reject.
            settings[name] = text
    return [
        ForeignChain(
            "the Go CometKMS",
            path,
            # This is empty if the chain ID was passed as a flag.
            document.get("chain_id") or None,
            Files((priv / "priv_validator_key.json",), (priv / "priv_validator_state.json",)),
            homes_needed=len(_split_commas(document.get("peer", ""))) or _USUAL_REPLICAS,
            nodes=_split_commas(document.get("validator_addr", "")),
            left_out=tuple(
                _unimported_settings(document, " ".join(["chain_id id peer raft_addr validator_addr", *settings]))
            ),
            replica=str(document.get("id", "")),
            settings=settings,
        )
    ]


def _split_commas(value: str | list[str]) -> tuple[str, ...]:
    texts = [value] if isinstance(value, str) else value
    return tuple(item.strip() for text in texts for item in text.split(",") if item.strip())


type _Reader = Callable[[Path, Document], list[ForeignChain]]

_READERS: Final[dict[str, _Reader]] = {
    "providers": _read_tmkms,
    "chains": _read_cosmos_kms,
    "chainNodes": _read_horcrux,
    "thresholdMode": _read_horcrux,
    "chain-nodes": _reject_horcrux_2,
    "cosigner": _reject_horcrux_2,
    "raft_addr": _read_cometkms,
    "validator_addr": _read_cometkms,
}
"""Maps a top-level field that is unique to one signer's configuration to the reader for it."""


def reader_for(path: Path, document: Document) -> _Reader | None:
    """Return the reader for a file, or None if it is no signer's configuration."""
    otherwise = _read_node if is_node_config(path, document) else None
    return next((reader for field, reader in _READERS.items() if field in document), otherwise)
