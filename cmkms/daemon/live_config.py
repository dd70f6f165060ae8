"""A running replica's configuration, whose chains and peer list can change without restarting the process."""

import asyncio
import dataclasses
from collections.abc import Callable, Sequence
from typing import Final

from cmkms.config.load import save_peer_list
from cmkms.config.model import NodeConfig, ValidatorAddress
from cmkms.core.votes.names import ChainId, KeyId


def with_chains(config: NodeConfig, other: NodeConfig) -> NodeConfig:
    """Return `config` with the chains and key stores of `other`."""
    return dataclasses.replace(config, chains=other.chains, faulty=other.faulty, key_stores=other.key_stores)


class LiveConfig:
    """The effective configuration and its reload hooks."""

    def __init__(self, config: NodeConfig, read: Callable[[], NodeConfig]) -> None:
        self.at_start = config
        """The configuration at the start of this run, with the peer list that the replica is using."""
        self.current = config
        """`at_start`, updated with the chains being served and the last peer list that was saved."""
        self.read: Final = read
        """Reads the configuration from disk. It blocks and may raise `CmkmsError`."""
        self.reload_wanted: Final = asyncio.Event()
        """Set to request an immediate reload."""
        self.removed_chains: Final[set[str]] = set()
        """The chains that an operator has removed since the last reload."""
        self.generated_keys: Final[set[KeyId]] = set()
        """The keys that the cluster generated during this run, which have never signed."""
        self.has_new_peers = False
        """Whether the next reload must switch to the peer list in `current`."""

    def chains_at(self, address: ValidatorAddress) -> tuple[ChainId, ...]:
        return self.current.chains_at(address)

    def use_chains(self, config: NodeConfig) -> None:
        self.current = with_chains(self.current, config)

    def with_saved_chains(self) -> NodeConfig:
        """Return `current` with the possibly newer chains and key stores on disk. May raise `CmkmsError`."""
        return with_chains(self.current, self.read())

    def save_peer_lines(self, lines: Sequence[str]) -> bool:
        """Save a peer list, and return True if it differs from the one in use. May raise `CmkmsError`."""
        if len(self.current.peers) == 1:
            # Gaining peers restarts a standalone replica in process, which is the moment to move to its real address.
            edited = self.read()
            self.current = dataclasses.replace(
                self.current, raft_addr=edited.raft_addr, peer_setting=edited.peer_setting
            )
        self.current = save_peer_list(self.current, lines)
        return self.current.peers != self.at_start.peers

    def save_members(self, members: tuple[str, ...]) -> None:
        """Save `members` as the peer list, using the addresses entered on this host. May raise `CmkmsError`."""
        config = self.current
        known_peers = (*config.peer_setting, *self.at_start.peers, *config.peers)
        lines_by_id = {peer.id: str(peer) for peer in known_peers}  # The latest address wins.
        new_lines = [lines_by_id[member] for member in sorted({*members, config.id}) if member in lines_by_id]
        if new_lines != [str(peer) for peer in config.peers]:
            self.save_peer_lines(new_lines)
