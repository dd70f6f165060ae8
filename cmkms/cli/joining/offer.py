"""Translate a member's configuration into the settings for a new host.

The offer leaves out whatever belongs to this host alone, and every credential. A key is offered in the same kind of
place as the member keeps it, so that it is as well protected.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from cmkms.cli.joining.protocol import ChainOffer, Offer, Table
from cmkms.cli.replica_client import ReplicaClient
from cmkms.config import settings
from cmkms.config.ids import key_named
from cmkms.config.key_reference import FILE
from cmkms.config.model import ChainConfig, HostPort, NodeConfig, Peer, Scheme, ValidatorAddress
from cmkms.config.redaction import redact_url
from cmkms.config.secret_sources import names_source
from cmkms.config.syntax import parse_renewal, parse_ttl
from cmkms.config.writing import chain_values
from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded
from cmkms.keys.identity import load_identity
from cmkms.nodes.known_relays import known_relay_file
from cmkms.replica.control.requests import GetKeyHistory
from cmkms.replica.home.stored_members import stored_members
from cmkms.signing.shares.store import read_key_marker

_MAX_RELAY_ID_BYTES: Final = 4096


def keys_in_use(config: NodeConfig) -> list[ChainConfig]:
    """Return each chain's key in use according to the running replica, with its public key in the reference.

    A new member fetches any other keys of a rotation from its peers.
    """
    by_id = {key.id: key for key in config.chains}
    keys = []
    for chain in config.chain_ids:
        history = ReplicaClient(str(config.home.path), chain).call(GetKeyHistory())
        key = by_id[history.key_id]
        keys.append(replace(key, key=replace(key.key, pub_key=history.pub_key)))
    return keys


def member_entries(config: NodeConfig) -> list[Peer]:
    """Return the members' entries with their fingerprints, starting with this replica's.

    A member whose fingerprint this replica has never seen is left out. The others announce it to a new host.
    """
    own = replace(config.own_peer, pin=load_identity(config.home.identity_file).public_key.hex())
    others = (peer for peer in stored_members(config).values() if peer and peer.pin and peer.id != own.id)
    return [own, *others]


def chain_name(key: ChainConfig) -> str:
    """Return the ID under which a new host configures a key. It learns a rotated key's own ID from its peers."""
    return key.chain_id if key.is_rotated else key.id


def build_offer(
    config: NodeConfig, keys: Sequence[ChainConfig], joiner: Peer, others: Sequence[Peer], *, keeps_size: bool
) -> Offer:
    """Return the offer for `joiner`, whose peers will be `others`.

    `keeps_size` says that the number of replicas stays the same. Any other change resets a custom threshold.
    """
    top_level: Table = {}
    if config.default_ttl_seconds != parse_ttl(settings.DEFAULT_TTL.default or ""):
        top_level[settings.DEFAULT_TTL.key] = _duration(config.default_ttl_seconds)
    tables = {store: _store_table(config, store, table, joiner) for store, table in config.key_stores.items()}
    if shares := _shares_table(config, joiner):
        tables[settings.SHARES_TABLE] = shares

    chains = []
    for key in keys:
        offer = ChainOffer(chain_name(key), bytes.fromhex(key.key.pub_key), "", _chain_settings(config, key, joiner))
        marker = read_key_marker(config.home, key.id)
        if marker is None:
            offer = replace(offer, place=_key_place(config, key))
        elif keeps_size:
            offer = replace(offer, threshold=marker.threshold, threshold_reason=marker.why)
        chains.append(offer)
    return Offer([*map(str, others)], top_level, tables, chains)


def withheld_endpoints(key: ChainConfig, joiner: Peer) -> dict[str, str]:
    """Return the `rpc` endpoints that a new host does not get, each with the reason."""
    withheld = {}
    for url in key.rpc:
        if redact_url(url) != url.rstrip("/"):
            withheld[url] = "its URL may contain a credential"
        elif is_local_url(url) and not joiner.addr.is_loopback:
            withheld[url] = "it is reachable only from this host"
    return withheld


def is_local_url(url: str) -> bool:
    return HostPort(urlsplit(url).hostname or "", 0).is_loopback


def _chain_settings(config: NodeConfig, key: ChainConfig, joiner: Peer) -> Table:
    withheld = withheld_endpoints(key, joiner)
    offered = replace(key, rpc=tuple(url for url in key.rpc if url not in withheld))
    addresses = [str(_with_relay_id(config, address)) for address in key.validator_addrs]
    table: Table = {settings.VALIDATOR_ADDR.key: addresses} if addresses else {}
    return table | chain_values(offered, settings.INHERITED_BY_REPLICAS)


def _with_relay_id(config: NodeConfig, address: ValidatorAddress) -> ValidatorAddress:
    """Add the ID that this replica has seen at a relay's address, so that the new host need not trust its first."""
    if address.scheme is Scheme.TCP and address.node_id is None:
        with suppress(FileNotFoundError, CmkmsError):
            stored = read_bounded(known_relay_file(config.home, address), _MAX_RELAY_ID_BYTES)
            return replace(address, node_id=stored.decode(errors="replace").strip())
    return address


def _key_place(config: NodeConfig, key: ChainConfig) -> str:
    """Return the key's reference for a new host. A store is shared, whereas a file goes into that host's home."""
    home = config.home
    reference = key.key
    if reference.path is None:
        return reference.written(home.path)
    is_only_chain = len(config.chain_ids) == 1
    path = home.default_key_file if is_only_chain else home.chain_key_file(key_named(chain_name(key)))
    if reference.store == FILE:
        return str(path.relative_to(home.path))
    return replace(reference, name=str(path.with_name("validator.key"))).written(home.path)


def _store_table(config: NodeConfig, store: str, values: Mapping[str, str], joiner: Peer) -> Table:
    """Return a key store's table without its credentials. It only says where the new host finds its own."""
    table: Table = {}
    for setting in settings.STORE_TABLES[store]:
        value = values.get(setting.key)
        if value is None or setting.names_account:
            continue
        if not setting.secret:
            has_password = "@" in value and "://" in value
            if not has_password:
                table[setting.key] = value
        elif names_source(value):
            table[setting.key] = _source_for(joiner, value, config.id)
        else:
            table[setting.key] = f"file:priv/{store}-{setting.key}"
    return table


def _shares_table(config: NodeConfig, joiner: Peer) -> Table:
    table: Table = {}
    if config.renew_seconds != parse_renewal(settings.RENEW.default or ""):
        table[settings.RENEW.key] = _duration(config.renew_seconds) if config.renew_seconds else "never"
    if config.recovery_key:
        table[settings.RECOVERY.key] = config.recovery_key.hex()
    if config.shares_sealed_by:
        table[settings.SEALED_BY.key] = _source_for(joiner, config.shares_sealed_by, config.id)
    return table


def _source_for(joiner: Peer, source: str, member: str) -> str:
    """Rename a secret that is named after its replica, as in `vault:secret/kms-0`."""
    is_per_replica = source.endswith(f"/{member}")
    return source.removesuffix(member) + joiner.id if is_per_replica else source


def _duration(seconds: float) -> str:
    return f"{seconds:.0f}s" if seconds.is_integer() else f"{seconds * 1000:.0f}ms"
