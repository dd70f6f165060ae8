"""Prepare a hard fork: give a new chain the key and settings of the chain whose node it will take over.

The old chain keeps its key and its guards. The chain ID is part of everything that is signed, so the two chains
cannot conflict.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote

from cmkms.config.files import is_missing
from cmkms.config.key_reference import FILE, KeyReference
from cmkms.config.model import ChainConfig, NodeConfig, ValidatorAddress
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys
from cmkms.config.settings import INHERITED_BY_FORKS, RPC
from cmkms.config.writing import chain_values
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of, number_of
from cmkms.keys.derived_identities import settle_noise_identity, settled_noise_identity, stored_noise_identity
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.types import WholeKey
from cmkms.replica.home.bare_keys import load_typed
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.home.key_loading import load_key, public_key_of, share_store
from cmkms.signing.shares.store import KeyMarker, read_key_marker, share_files


class HardFork:
    """The addition of the key `new` to the nodes for which the key `old` signs."""

    def __init__(self, config: NodeConfig, old: ChainConfig, new: KeyId) -> None:
        self._config = config
        self._home = config.home
        self._stores = KeyStores(config.home.path, config.key_stores)
        self._shares_marker = read_key_marker(config.home, old.id)
        self.old = old
        self._new_id = new

    @classmethod
    def find(cls, config: NodeConfig, new: KeyId, nodes: Collection[ValidatorAddress]) -> HardFork | None:
        """Return the fork that adding a chain with these nodes amounts to, or None if no other chain has them.

        Raises `OperatorError` if the nodes belong to several chains, unless those are earlier forks of one another.
        """
        chains = dict.fromkeys(chain for node in nodes for chain in config.chains_at(node) if chain != chain_of(new))
        candidates = [stored_key_in_use(config, chain) for chain in chains]
        if not candidates:
            return None
        if len(candidates) > 1:
            _require_one_validator(config, candidates, new)
        return cls(config, old=candidates[-1], new=new)

    @property
    def settings(self) -> dict[str, str | list[str]]:
        """The settings that the new chain inherits, as values for config.toml."""
        values = chain_values(self.old, INHERITED_BY_FORKS)
        if len(self.old.rpc) == 1:
            values[RPC.key] = self.old.rpc[0]
        return values

    @property
    def key(self) -> KeyReference:
        """The new chain's key. A file is copied, because it may be bound to its chain or be deleted with it."""
        old = self.old.key
        new_file = str(self._home.chain_key_file(self._new_id))
        if self._shares_marker is not None:
            return KeyReference(FILE, new_file)
        if old.path is None:
            return old  # Both chains use the same key in its store.
        return KeyReference(old.store, new_file, old.pub_key)

    def require_same_key(self, pub_key: bytes) -> None:
        """Raise `OperatorError` for another key, which suggests a mistyped address rather than a fork."""
        if pub_key != public_key_of(self._config, self.old):
            raise OperatorError(
                f"chains {self.old.chain_id} and {self._new_id} would share the validator address, but not the key. "
                "Correct --validator-addr or, to prepare a hard fork, omit --key and --generate-key"
            )

    def copy_key(self) -> None:
        """Copy the key or this host's share of it. This is safe to repeat. May raise `CmkmsError`."""
        self._require_no_rotation()
        self._require_no_other_guard()
        if self._shares_marker is not None:
            self._copy_share(self._shares_marker)
        elif (path := self.key.path) is not None:
            key = load_typed(self._config.home, self.old, partial(self._stores.load, owner=self._owner(self.old.id)))
            if isinstance(key, WholeKey):
                make_private_dir(path.parent)
                self._stores.create(self.key, self._owner(self._new_id), key)

    def copy_noise_identity(self) -> None:
        """Keep the identity that `noise://` nodes admit, which cannot be derived from a rotated or split key."""
        identity = stored_noise_identity(self._home, self.old.id)
        if identity is not None and settled_noise_identity(self._home, self._new_id) is None:
            settle_noise_identity(self._home, self._new_id, identity)

    def _require_no_rotation(self) -> None:
        chain = self.old.chain_id
        stored = read_rotated_keys(self._home)
        later = (key.id for key in self._config.keys_of(chain) if number_of(key.id) > number_of(self.old.id))
        if not all(stored.get(key_id, RotatedKey()).is_discarded for key_id in later):
            raise OperatorError(
                f"chain {chain} has a pending key, so it is unknown which key the fork will use. Finish the rotation, "
                f"or run `cmkms key rotate {quote(chain)} --abort`"
            )

    def _require_no_other_guard(self) -> None:
        path = self._home.guard_file(self._new_id)
        if is_missing(path) or (record := readable_record(path)) is None:
            return
        if record.key_hash != load_key(self._config, self.old, ask=False).files.key_hash:
            next_key_id = key_id_of(chain_of(self._new_id), number_of(self._new_id) + 1)
            raise OperatorError(
                f"{self._new_id} already has a guard for another key than the one that {self.old.chain_id} uses now. "
                f"To give it the current key, add it as {quote(next_key_id)} on every host"
            )

    def _copy_share(self, marker: KeyMarker) -> None:
        """Give the new chain this host's latest share of the old chain's key, which `marker` describes."""
        existing = read_key_marker(self._home, self._new_id)
        has_other_key = existing is not None and existing.key != marker.key
        if not marker.key or has_other_key:
            raise OperatorError(
                f"{self._new_id} cannot use the key of {self.old.chain_id}: either it has shares of another key, or "
                "that key has not been generated yet. Check --validator-addr"
            )
        if not is_missing(self._home.activation_marker(self._new_id)):
            return  # The new chain is active already, and renews its own shares.
        source = share_store(self._config, self.old.id, marker, is_owner=False)
        target = share_store(self._config, self._new_id, marker, is_owner=False)
        # The new chain would adopt an older share's lower threshold, so we copy only the latest, if there is one.
        if complete := [epoch for epoch in source.epochs if epoch.id not in source.staged]:
            for epoch in target.epochs:
                target.wipe(epoch.id)
            target.stage(complete[-1])
            target.use(complete[-1].id)
        target.mark(marker)

    def _owner(self, key_id: KeyId) -> Owner:
        return Owner(self._config.id, key_id)


def _require_one_validator(config: NodeConfig, candidates: Sequence[ChainConfig], new: KeyId) -> None:
    """Raise `OperatorError` unless these chains have the same key and a node in common, so that any will do."""
    ambiguity = f"cannot tell which of {', '.join(key.chain_id for key in candidates)} is forking into {new}"
    first, *others = candidates
    if not set(first.validator_addrs).intersection(*(key.validator_addrs for key in others)):
        raise OperatorError(f"{ambiguity}; pass only that chain's addresses as --validator-addr. Nothing was changed")
    if len({public_key_of(config, key) for key in candidates}) > 1:
        raise OperatorError(
            f"{ambiguity}, and their keys differ; first remove the one that has ended with `cmkms chain remove CHAIN`. "
            "Nothing was changed"
        )


def redundant_share_files(config: NodeConfig, chain: ChainId) -> list[Path]:
    """Return those of a chain's share files whose key is also in shares on another, active chain."""
    home = config.home
    pub_keys = _pub_keys_in_shares(config)
    activated = [key_id for key_id in pub_keys if not is_missing(home.activation_marker(key_id))]
    used_by_other_chains = {pub_keys[key_id] for key_id in activated if chain_of(key_id) != chain}
    redundant = [entry.id for entry in config.keys_of(chain) if pub_keys.get(entry.id) in used_by_other_chains]
    return [*share_files(home, key_id) for key_id in redundant]


def _pub_keys_in_shares(config: NodeConfig) -> dict[KeyId, bytes]:
    """Return the public key of each key that has share files in this home, unless its marker cannot be read."""
    pub_keys = dict[KeyId, bytes]()
    for entry in config.chains:
        with suppress(OperatorError):
            marker = read_key_marker(config.home, entry.id)
            if marker is not None and share_files(config.home, entry.id):
                pub_keys[entry.id] = marker.key
    return pub_keys
