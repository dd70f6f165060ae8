"""Read a node's `config.toml` as the node does, with CometBFT's default for every setting that it omits."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from msgspec import Struct

from cmkms.config.model import HostPort
from cmkms.config.syntax import parse_listen_addr

SIGNER_SETTING: Final = "priv_validator_laddr"
SIGNER_TABLE: Final = "priv-validator"
"""Where Tendermint 0.35 and its descendant, Sei, keep the signer's settings. They also hyphenate all names."""

_TYPICAL_FIELDS: Final = frozenset({SIGNER_SETTING, SIGNER_TABLE, "proxy_app", "proxy-app"})


class NodeSettings(Struct, frozen=True):
    """The settings of a CometBFT node that matter for a migration. Paths are as written, and relative to `home`."""

    home: Path
    genesis: str
    key: str
    """The key file, which is only a dummy once the node uses a remote signer."""
    state: str
    databases: str
    signer_laddr: str
    has_signer_line: bool
    """Whether the file sets the signer's address at all, even if to nothing."""
    rpc_laddr: str
    checks_double_sign: bool
    """Whether the node refuses to start while recent blocks have its key's votes."""
    is_sei: bool
    uses_autobahn: bool
    is_gno: bool

    @property
    def rpc_url(self) -> str | None:
        """The URL at which the node's own host reaches its RPC, or None if that is not served over TCP."""
        with suppress(ValueError):
            # The setting may list several addresses.
            listening = parse_listen_addr(self.rpc_laddr.partition(",")[0].removeprefix("tcp://"))
            return f"http://{HostPort('127.0.0.1', listening.port) if listening.is_every_interface else listening}"
        return None

    @classmethod
    def parse(cls, path: Path, document: dict[str, Any]) -> Self:
        """Return the settings in the file at `path`. May raise TypeError, ValueError or AttributeError."""
        folder = Path(os.path.abspath(path.parent))  # noqa: PTH100 - `config` itself may be a link to another directory
        signer = {f"{SIGNER_TABLE}-{name}": value for name, value in document.get(SIGNER_TABLE, {}).items()}
        settings = _underscored(document | signer)
        consensus = _underscored(settings.get("consensus", {}))
        return cls(
            home=folder.parent if folder.name == "config" else folder,
            genesis=str(settings.get("genesis_file", "config/genesis.json")),
            key=settings.get("priv_validator_key_file", "config/priv_validator_key.json"),
            state=settings.get("priv_validator_state_file", "data/priv_validator_state.json"),
            databases=str(settings.get("db_dir", "data")),
            signer_laddr=str(settings.get(SIGNER_SETTING, "")),
            has_signer_line=SIGNER_SETTING in settings,
            rpc_laddr=str(settings.get("rpc", {}).get("laddr", "tcp://127.0.0.1:26657")),
            checks_double_sign=int(consensus.get("double_sign_check_height", 0)) > 0,
            is_sei=SIGNER_TABLE in document or "proxy-app" in document,
            uses_autobahn=bool(settings.get("autobahn_config_file")),
            is_gno="priv_validator" in consensus,
        )


def _underscored(table: dict[str, Any]) -> dict[str, Any]:
    return {name.replace("-", "_"): value for name, value in table.items()}


def is_node_config(path: Path, document: dict[str, Any]) -> bool:
    """Return True if a file is where a node keeps its settings, or has one that is typical. None is required."""
    return path.absolute().match("config/config.toml") or not _TYPICAL_FIELDS.isdisjoint(document)
