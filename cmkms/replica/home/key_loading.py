"""Loads the consensus key of a configured chain, and finds the files of its guard.

The running replica and all commands use it, so that none accepts what another one refuses.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.load import default_state_file
from cmkms.config.model import ChainConfig, NodeConfig, Scheme, ValidatorAddress
from cmkms.core.errors import OperatorError, SecretFileError, UnavailableError
from cmkms.core.files import make_private_dir
from cmkms.core.limits import hint_if_hidden, is_service
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import ConsensusKey, KeyInShares, trouble_of
from cmkms.keys.derived_identities import identity_for_nodes
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import Identity, load_identity, write_identity
from cmkms.keys.loading import KeyStores, Owner
from cmkms.keys.stores.store import SILENT, KeyLog
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.signing.shares.epoch import whole_key
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker

if TYPE_CHECKING:
    from cmkms.keys.sealed import OwnSealer

_SEALERS: Final[dict[tuple[Path, str, str, str], OwnSealer]] = {}
"""Passphrases that opened shares in this process. Their store may be offline when the shares are opened again."""


class KeyToComeError(UnavailableError):
    """The shares of this key do not exist yet, or this replica has none yet."""


class LoadedKey(Struct, frozen=True):
    """A chain's key and the files of its guard. `notice`: a note about the key, which can sign all the same.

    `former_nodes` are those before a change of the configuration. They are served until one of the new nodes is
    connected.
    """

    config: ChainConfig
    key: ConsensusKey
    files: GuardFiles
    notice: str = ""
    former_nodes: tuple[ValidatorAddress, ...] = ()


def open_shares(config: NodeConfig, key_id: KeyId) -> ShareStore | None:
    """Open a chain's key shares; None if its key is not in shares. Raises OperatorError, UnavailableError."""
    marker = read_key_marker(config.home, key_id)
    if marker is None:
        return None
    open_store = partial(ShareStore, config.home, key_id, marker)
    source = config.shares_sealed_by or str(config.key_stores.get("encrypted-file"))
    place = (config.home.path, config.id, key_id, source)
    if place in _SEALERS:
        with suppress(OperatorError):  # The file was changed since.
            return open_store(sealer=_SEALERS[place])
    sealer = _share_sealer(config, key_id)
    store = open_store(sealer=sealer)
    if sealer is not None:
        sealer.prepare()  # New shares arrive while votes are signed.
        _SEALERS[place] = sealer
    return store


def unsplit_shares(config: NodeConfig, loaded: LoadedKey) -> ShareStore | None:
    """Return a store from which a whole key can be split into shares; None if this key cannot be."""
    key, members = loaded.key, [peer.id for peer in config.peers]
    if not isinstance(key, WholeKey) or KEY_TYPES[key.type_name].why_not_in_shares or len(members) == 1:
        return None
    whole = whole_key(key.pub_key, key.scalar(), members, config.id)
    return ShareStore(config.home, loaded.config.id, KeyMarker(), whole, _share_sealer(config, loaded.config.id))


def _share_sealer(config: NodeConfig, key_id: KeyId) -> OwnSealer | None:
    stores = KeyStores(config.home.path, config.key_stores)
    return stores.share_sealer(Owner(config.id, key_id), config.shares_sealed_by)


def load_key(
    config: NodeConfig,
    chain: ChainConfig,
    log: KeyLog | None = None,
    *,
    ask: bool = True,
    waits: bool = True,
    former: LoadedKey | None = None,
) -> LoadedKey:
    """Load a chain's key and this replica's identity. A running replica passes its log, and may get its key later.

    Without `ask`, no store and no person is asked for a passphrase before something is signed. Without `waits`, an
    offline store is an error immediately. `former`: the chain as it is served now. Its key is used again if its place
    is the same, because the store may be offline now.

    Raises OperatorError, UnavailableError, KeyToComeError.
    """
    key, notice = _load_key(config, chain, log, ask=ask, waits=waits, former=former)
    usual = default_state_file(config.home, chain.key, chain.id if len(config.chain_ids) > 1 else None)
    identity = load_identity(config.home.identity_file)
    files = GuardFiles(
        home=config.home,
        key_id=chain.id,
        member_id=config.id,
        # Members are identified by the hash of their public identity key, which a certificate pin can contain, too.
        identity=hashlib.sha256(identity.public_key).digest(),
        key_type=key.type_name,
        pub_key=key.pub_key,
        state_file=chain.state_file,
        members=tuple(peer.id for peer in config.peers),
        needs_state=chain.names_state and chain.state_file != usual,
        typed=frozenset(peer.identity for peer in config.peers if peer.pin and peer.id != config.id),
    )
    return LoadedKey(chain, key, files, notice, () if former is None else _former_nodes(config, former))


def _former_nodes(config: NodeConfig, former: LoadedKey) -> tuple[ValidatorAddress, ...]:
    """Return the nodes that were served and are in no chain's settings any more."""
    nodes = (*former.config.validator_addrs, *former.former_nodes)
    return tuple(addr for addr in nodes if not config.has_node_at(addr))


def noise_identity(chain: ChainConfig, home: Home, key: ConsensusKey) -> Identity | None:
    """Return this replica's identity for `noise://` nodes, if there are any. Raises OperatorError, UnavailableError.

    It is stored, because nodes must recognise this replica even if the key is split or its store is offline.
    """
    if all(address.scheme is not Scheme.NOISE for address in chain.validator_addrs):
        return None
    identity, file = identity_for_nodes(home, chain.id, key), home.noise_key_file(chain.id)
    if is_missing(file):
        make_private_dir(file.parent)
        write_identity(file, identity)
    return identity


def _load_key(
    config: NodeConfig, chain: ChainConfig, log: KeyLog | None, *, ask: bool, waits: bool, former: LoadedKey | None
) -> tuple[ConsensusKey, str]:
    if (marker := read_key_marker(config.home, chain.id)) is not None:
        if not marker.key:
            raise KeyToComeError(
                f"chain {chain.id} has no key here yet. The replicas make it when all of them have met. If they made "
                f"it before, run `cmkms shares show`"
            )
        return KeyInShares(marker.key), ""
    if former is not None and former.config.key == chain.key and not trouble_of(former.key):
        return former.key, former.notice
    if chain.key.path is not None and is_missing(chain.key.path):
        markers = {*config.home.shares_marker(chain.id).parent.glob("*.shares")}
        if markers and (others := sorted(markers - {config.home.shares_marker(key.id) for key in config.chains})):
            raise SecretFileError(
                f"chain {chain.id} has no key here, and {others[0].stem} has one in shares: if that is its former id, "
                f"stop this replica and run `cmkms shares rename {quote(others[0].stem)} {quote(chain.id)}`"
            )
        raise SecretFileError(
            f"{chain.key.path}: no such file; the configuration has the key of chain {chain.id} there. Put it there "
            f"(mode 0600), or correct the configuration{hint_if_hidden(str(chain.key.path)) if is_service() else ''}"
        )
    stores, owner = KeyStores(config.home.path, config.key_stores, log or SILENT), Owner(config.id, chain.id)
    if log is not None:
        return stores.load_for_service(chain.key, owner, waits=waits)
    return stores.check(chain.key, owner) if ask else stores.defer(chain.key, owner), ""
