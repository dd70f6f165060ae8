"""The configuration of a running replica, whose chains and peer list can change without a new process."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable, Sequence
from typing import Final

from cmkms.config.load import save_peer_list
from cmkms.config.model import NodeConfig


def with_chains(config: NodeConfig, other: NodeConfig) -> NodeConfig:
    """Return a configuration with the chains and key stores of another one."""
    return dataclasses.replace(config, chains=other.chains, faulty=other.faulty, key_stores=other.key_stores)


class LiveConfig:
    """The settings in effect, and the way to newer ones.

    Attributes:
        started: The configuration at the start of this run. Its peer list is the one that the network uses.
        current: The same with the chains that are served now, and with any peer list that was saved for the next run.
        read: Reads the configuration from disk. Blocks, and raises CmkmsError.
        reload_wanted: Set when the files must be read at once.
        removed: The chains that an operator has removed since the files were last read.
    """

    def __init__(self, config: NodeConfig, read: Callable[[], NodeConfig]) -> None:
        self.started: Final = config
        self.current = config
        self.read: Final = read
        self.reload_wanted: Final = asyncio.Event()
        self.removed: Final[set[str]] = set()

    def use_chains(self, config: NodeConfig) -> None:
        self.current = with_chains(self.current, config)

    def with_saved_chains(self) -> NodeConfig:
        """Return `current` with the chains and key stores on disk, which may be newer. Raises as `read`."""
        return with_chains(self.current, self.read())

    def save_peer_lines(self, lines: Sequence[str]) -> bool:
        """Save a peer list. Returns whether it needs a restart to take effect. Raises CmkmsError."""
        self.current = save_peer_list(self.current, lines)
        return self.current.peers != self.started.peers

    def save_members(self, members: tuple[str, ...]) -> None:
        """Save these members as the peer list, with the addresses that were entered here. Raises CmkmsError."""
        config = self.current
        lines = {peer.id: str(peer) for peer in (*config.peer_setting, *self.started.peers, *config.peers)}
        wanted = [lines[member] for member in sorted({*members, config.id}) if member in lines]
        if wanted != [str(peer) for peer in config.peers]:
            self.save_peer_lines(wanted)
