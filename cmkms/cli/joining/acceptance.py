"""Check a member's offer on the new host, and store it.

Everything that can fail is tried before any key is sent. A setting that the host's operator has already made stays as
it is. The peer list is never changed, because it decides who may receive key shares.
"""

import os
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cmkms.cli.joining.protocol import ChainOffer, Keys, Offer, Table
from cmkms.config import settings
from cmkms.config.ids import key_named
from cmkms.config.invitation import Invitation, InvitedKey, finish_join
from cmkms.config.key_reference import parse_key_reference
from cmkms.config.load import load_unfinished, resolve_config
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.syntax import parse_peer
from cmkms.config.value_sources import Flags, read_config_text
from cmkms.config.writing import with_missing_settings, write_config
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir
from cmkms.keys.file import parse_key
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.stores.store import MissingKeyError
from cmkms.keys.types import type_of
from cmkms.replica.home.startup_checks import check_home
from cmkms.signing.shares.store import KeyMarker, write_key_marker

_NEW_INVITATION: Final = "repeat the join command with a new invitation"
_RECEIVED: Final = Path("the key from the member")
"""Stands in for a file name in the errors of `parse_key`."""


class Acceptance:
    """An offer that this host can run with. Creating one raises `CmkmsError` with the reason if it cannot."""

    def __init__(self, flags: Flags, invitation: Invitation, offer: Offer) -> None:
        own = load_unfinished(flags, os.environ)
        _require_invited(invitation, offer, own)
        self._chains = {key_named(chain.id): chain for chain in offer.chains}
        self._content = _config_text(own, offer)
        self._config, _ = resolve_config(flags, os.environ, self._content)
        if {key.id for key in self._config.chains} != self._chains.keys():
            raise OperatorError(f"{own.home.config_file} has chains of its own; remove them")
        check_home(self._config)
        self._stores = KeyStores(own.home.path, self._config.key_stores)
        for key in self._config.chains:
            self._check_key(key, self._chains[key.id])

    def _check_key(self, key: ChainConfig, chain: ChainOffer) -> None:
        """Raise unless this host can read the key from its store, and has any passphrase that protects it."""
        owner = Owner(self._config.id, key.id)
        if not chain.place:
            self._try_passphrase(owner, self._config.shares_sealed_by)
            return
        if key.key != parse_key_reference(chain.place, self._config.home.path):
            raise OperatorError(f"{self._config.home.config_file} sets `key`; remove it, so that the member's applies")
        if key.key.path is None:
            self._stores.check(replace(key.key, pub_key=chain.pub_key.hex()), owner)
        elif not key.key.path.is_relative_to(self._config.home.priv_dir):
            raise OperatorError(f"the member wants the key stored outside {self._config.home.priv_dir}")
        if key.key.store == "encrypted-file" or self._stores.fallback(key.key, owner):
            if "encrypted-file" not in self._config.key_stores:
                raise OperatorError("the key is encrypted, so set `passphrase` under [encrypted-file] in config.toml")
            self._try_passphrase(owner, "")

    def _try_passphrase(self, owner: Owner, source: str) -> None:
        """Read the passphrase in `source` or else the default one, if there is any."""
        sealer = self._stores.share_sealer(owner, source)
        if sealer is None:
            return
        try:
            sealer.prepare()
        except MissingKeyError:
            # As with `cmkms shares seal`, each replica has a secret of its own in the store.
            if not self._stores.make_passphrase(source, owner):
                raise

    def store(self, keys: Keys) -> None:
        """Store the keys and then the settings. This can be repeated if it is interrupted."""
        home = self._config.home
        for key in self._config.chains:
            chain = self._chains[key.id]
            if not chain.place:
                write_key_marker(home, key.id, KeyMarker(chain.pub_key, chain.threshold, chain.threshold_reason))
            elif key.key.path is not None:
                whole_key = parse_key(keys.files.get(chain.id, b""), _RECEIVED, type_of(chain.pub_key))
                if whole_key.pub_key != chain.pub_key:
                    raise OperatorError(f"the member sent a key for {chain.id} that is not the invitation's")
                make_private_dir(key.key.path.parent)
                self._stores.create(key.key, Owner(self._config.id, key.id), whole_key)
        write_config(home.config_file, self._content)
        finish_join(home)


def _require_invited(invitation: Invitation, offer: Offer, own: NodeConfig) -> None:
    """Raise `OperatorError` unless the offer has the invitation's keys and members, and only approved share holders."""
    offered = {chain.id: InvitedKey(chain.pub_key, in_shares=not chain.place) for chain in offer.chains}
    if different := sorted(
        chain for chain in {*offered, *invitation.keys} if offered.get(chain) != invitation.keys.get(chain)
    ):
        raise OperatorError(
            f"its invitation does not have the current key for {', '.join(different)}; {_NEW_INVITATION}"
        )
    others = {parse_peer(line).pin: line for line in offer.lines}
    if former := [member.id for member in invitation.members if member.pin not in others and member.id != own.id]:
        raise OperatorError(f"its invitation names a former member, {', '.join(former)}; {_NEW_INVITATION}")
    approved = {peer.pin for peer in own.peers}
    unapproved = [line for pin, line in others.items() if pin not in approved]
    if unapproved and invitation.has_shares:
        options = " ".join(f"--peer {line}" for line in unapproved)
        raise OperatorError(
            "with key shares, every other replica must be approved there. Check these fingerprints, and repeat the "
            f"join command with: {options}"
        )


def _config_text(own: NodeConfig, offer: Offer) -> str:
    """Return this host's config.toml with the offered settings, of which it takes only those that a member may set."""
    top_level = _only(offer.settings, {settings.DEFAULT_TTL.key})
    tables = {name: _store_table(own, name, table) for name, table in offer.tables.items()}
    chains = {chain.id: _chain_table(chain) for chain in offer.chains}
    return with_missing_settings(read_config_text(own.home.config_file), top_level, tables, chains)


def _chain_table(chain: ChainOffer) -> Table:
    allowed = (settings.VALIDATOR_ADDR, *settings.INHERITED_BY_REPLICAS)
    table = _only(chain.settings, {setting.key for setting in allowed})
    return table | {settings.KEY.key: chain.place} if chain.place else table


def _store_table(own: NodeConfig, name: str, table: Table) -> Table:
    """Leave out where the member finds its credential if this host has its own, which may be of another kind."""
    if name == settings.SHARES_TABLE:
        return table
    if name not in settings.STORE_TABLES:
        raise OperatorError("the member uses an unknown key store; use the same release on both hosts")
    own_values: Mapping[str, str] = own.key_stores.get(name, {})
    secrets = {setting.key for setting in settings.STORE_TABLES[name] if setting.secret}
    has_credential = not secrets.isdisjoint(own_values)
    return _only(table, table.keys() - secrets) if has_credential else table


def _only(table: Table, names: AbstractSet[str]) -> Table:
    return {name: value for name, value in table.items() if name in names}
