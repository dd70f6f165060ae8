"""A node on this machine that signs with its own key file, or is about to again.

A node keeps its key in memory, and its RPC looks the same whoever signs for it. We therefore recognize its process by
the locks on its databases, and take that process to be signing unless it listens for a remote signer.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, override

from cmkms.cli.migration.export import ExportFormat
from cmkms.cli.migration.locations import locate
from cmkms.cli.migration.node_settings import SIGNER_SETTING, SIGNER_TABLE, NodeSettings
from cmkms.cli.migration.old_signer import OldSigner
from cmkms.cli.migration.process import Process, visible_processes
from cmkms.cli.migration.signers import ForeignChain
from cmkms.cli.migration.sources import read_text
from cmkms.config.cutover_record import SignerKind
from cmkms.config.value_sources import toml_string
from cmkms.config.writing import with_table_values, with_top_level_values
from cmkms.core.errors import OperatorError
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import encode_key, generate_key
from cmkms.keys.types import WholeKey, type_of

_OVERRIDES: Final = (SIGNER_SETTING, "priv_validator_key_file", "priv_validator_state_file")
"""The settings that must come from the file, because we read or edit them there."""
_STARTING_SECONDS: Final = 1.0
"""Upper bound on the time from when a node loads its key until it locks a database, which it does next."""


class LocalNode(OldSigner):
    """The node whose configuration is `chain.home`."""

    kind = SignerKind.NODE
    name = "the node"
    format = ExportFormat.COMETBFT

    def __init__(self, chain: ForeignChain, settings: NodeSettings) -> None:
        if settings.is_gno:
            raise OperatorError(
                f"{chain.home} is a gno.land node's, whose RPC cmkms cannot read. Nothing was changed. Migrate by hand "
                "as in docs/CHAINS.md#gnoland"
            )
        files = locate(settings.home, [settings.key], settings.state)
        directories = {settings.home / settings.databases, *(state.parent for state in files.states)}
        super().__init__(chain, files, _holders([*data.glob("*/LOCK") for data in directories]))
        self.settings: Final = settings

    @override
    def signing(self, pub_key: bytes) -> list[Process]:
        return [process for process in self.processes if not self._uses_remote_signer(process)]

    def _uses_remote_signer(self, process: Process) -> bool:
        with suppress(OSError):
            return process.listens_at(self.settings.signer_laddr)
        return False

    @override
    def require_replaceable(self) -> None:
        if self.config.with_name("story.toml").exists():
            raise OperatorError(
                "a Story node pays your fees to whichever key is in its key file, so that cannot be a dummy. Nothing "
                "was changed. Create a second key for it, and migrate by hand as in docs/CHAINS.md#story"
            )
        if self.settings.uses_autobahn:
            raise OperatorError(
                f"{self.config} enables Autobahn, with which a node accepts no remote signer. Nothing was changed"
            )
        self.require_writable(self.key)

    def require_no_overrides(self) -> None:
        for process in self.processes:
            if name := _override_of(process):
                raise OperatorError(
                    f"the node (process {process.pid}) was started with {name}, which overrides {self.config}. Nothing "
                    "was changed. Move that setting into the file, and restart the node"
                )

    @override
    def encode_key(self, key: WholeKey) -> bytes | None:
        return None if isinstance(key, Ed25519ScalarKey) else encode_key(key, indent=2)

    @override
    def set_key_aside(self, pub_key: bytes) -> None:
        """Also leave a dummy key. Without one, the node would reset its state, and fail if it could not write a key."""
        super().set_key_aside(pub_key)
        if not os.path.lexists(self.key):
            self.write(self.key, encode_key(generate_key(type_of(pub_key)), indent=2))
        if not self.settings.signer_laddr:
            time.sleep(_STARTING_SECONDS)  # Let a node that has just loaded the key become visible.

    def describe_edit(self, address: str) -> str:
        """Tell the operator how to make the node listen for a signer at `address`."""
        if self.settings.is_sei:
            return f"In {self.config}, under [{SIGNER_TABLE}], set:\n\n    laddr = {toml_string(address)}\n"
        # A line that is appended would land in the file's last table, where the node ignores it.
        edit = f"change the existing {SIGNER_SETTING} line to" if self.settings.has_signer_line else "add at the top"
        return f"In {self.config}, {edit}:\n\n    {SIGNER_SETTING} = {toml_string(address)}\n"

    def clear_signer_address(self) -> None:
        """Edit the configuration, so that the node signs with its own key from its next start."""
        if not self.settings.signer_laddr:
            return
        file = self.config.resolve()
        if self.settings.is_sei:
            edited = with_table_values(read_text(file), SIGNER_TABLE, {"laddr": ""})
        else:
            edited = with_top_level_values(read_text(file), {SIGNER_SETTING: ""})
        self.write(file, edited.encode(), like=file)


def _holders(locks: list[Path]) -> list[Process]:
    holders: list[Process] = []
    for process in visible_processes() if locks else ():
        with suppress(OSError):
            if process.has_open(locks):
                holders.append(process)
    return holders


def _override_of(process: Process) -> str | None:
    """Return a flag or variable with which the process overrides one of `_OVERRIDES`, if there is one."""
    with suppress(OSError):
        flags = [word.partition("=")[0] for word in process.command_line() if word.startswith("--")]
        # A variable has a prefix, which is CMT_ or the name of the chain's executable. An empty one is ignored.
        variables = [name for name, value in process.environment().items() if value]
        for name in (*flags, *variables):
            if name.lower().replace("-", "_").replace(".", "_").endswith(_OVERRIDES):
                return name
    return None
