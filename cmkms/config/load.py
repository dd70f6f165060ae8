"""Load and validate the configuration from flags, environment variables and config.toml.

Values are parsed individually and then checked against each other, and all errors are reported together. Missing values
are never guessed; the error shows the line to add.
"""

import contextlib
import os
import socket
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple, cast

from msgspec import structs

from cmkms.config import settings, syntax
from cmkms.config.chain_conflicts import (
    chain_conflicts,
    check_key_limit,
    within_key_limit,
    without_faulty,
    without_own_addresses,
)
from cmkms.config.home import Home, is_private
from cmkms.config.invitation import pending_join
from cmkms.config.key_reference import KeyReference, parse_key_reference
from cmkms.config.model import MAX_CLUSTER_KEYS, ChainConfig, HostPort, LogFormat, NodeConfig, OnOutage, Peer
from cmkms.config.rotated_keys import with_rotated_keys
from cmkms.config.saved_peers import SavedPeerList, merge_peer_list, read_saved_peers, write_saved_peers
from cmkms.config.secret_sources import names_source
from cmkms.config.settings import CHAIN_TABLE, Setting
from cmkms.config.value_sources import (
    EffectiveValue,
    Flags,
    Reader,
    check_variables,
    find_home,
    given_outside_file,
    raise_problems,
    read_config_file,
)
from cmkms.core.errors import ConfigError
from cmkms.core.votes.names import KeyId
from cmkms.problems import Problem
from cmkms.problems.configuration import IdentityOfOtherReplica, WrongOwnFingerprint

MAX_REPLICAS: Final = 9
"""Upper bound on the cluster size. Nine replicas tolerate four failures, and more would only add latency."""

MAX_CHAINS: Final = 2048
"""Upper bound on the chains in one file, which take about a second to examine. A cluster's key limit is lower."""

_STANDALONE_ADDR: Final = HostPort("127.0.0.1", settings.PEER_PORT)
"""A standalone replica's peer address. It has no peers, so the address only needs to be valid and local."""


def load_config(flags: Flags, environ: Mapping[str, str]) -> NodeConfig:
    """Load the configuration, raising a ConfigError that lists every problem."""
    return resolve_config(flags, environ)[0]


def load_running_config(flags: Flags, environ: Mapping[str, str], content: str | None = None) -> NodeConfig:
    """Load the configuration for a running replica, so that an error in one chain does not affect the others.

    If `content` is given, it is used in place of config.toml. Errors outside the chain tables raise ConfigError.
    """
    return resolve_config(flags, environ, content, skip_faulty=True)[0]


def resolve_config(
    flags: Flags, environ: Mapping[str, str], content: str | None = None, *, skip_faulty: bool = False
) -> tuple[NodeConfig, tuple[EffectiveValue, ...]]:
    """Load the configuration, and return it together with each effective value and its source.

    With `skip_faulty`, a chain with invalid settings is moved to `NodeConfig.faulty` instead of raising ConfigError.
    """
    home, home_source = find_home(flags, environ)
    if content is None and (joining := pending_join(home)):
        raise ConfigError(joining.problem)

    # Parse each value by itself.
    table = read_config_file(home, content)
    reader = Reader(home.config_file, table, flags, environ)
    reader.faulty = {} if skip_faulty else None
    _check_keys(reader)
    check_variables(environ, reader.problems)
    reader.record(settings.HOME, (str(home.path),), home_source)
    given_peers = reader.given(settings.PEER)
    if given_peers and not skip_faulty:
        # Check this early too, because examining thousands of tables is slow.
        check_key_limit(_count_chains(table), len(given_peers.texts))
    config = read_values(reader, home)
    raise_problems(reader.problems)

    # Check the values against each other.
    _check_peers(config, label=given_peers.label if given_peers else settings.PEER.key)
    config = without_own_addresses(config)
    if reader.faulty is None:
        raise_problems(chain_conflicts(config))
    else:
        config = without_faulty(config, reader.faulty)

    # The saved peer list comes before the key limit, which applies only to a cluster.
    config = replace(config, given=given_outside_file(flags, environ))
    config = _with_saved_peers(config, reader)
    if skip_faulty:
        config = within_key_limit(config)
    check_key_limit(len(config.chains), len(config.peers))
    return config, tuple(reader.values)


def _check_peers(config: NodeConfig, label: str) -> None:
    """Raise ConfigError if the peer list is invalid or cannot reach us. `label` says where the list came from."""
    faults = [f"{label}: {fault}" for fault in peer_list_errors(config.peers, config.id)]
    if config.raft_addr.port == 0 and len(config.peers) > 1:
        message = f"raft_addr {config.raft_addr}: port 0 selects a random port, which the other replicas cannot find"
        faults.append(f"{message}. Use the port from this replica's entry in peer")
    raise_problems(faults)


def _with_saved_peers(config: NodeConfig, reader: Reader) -> NodeConfig:
    """Apply the peer list saved by operator commands, raising ConfigError if `peer` conflicts with it."""
    saved = read_saved_peers(config.home)
    if saved is None:
        return config
    file = config.home.saved_peers_file
    peers = merge_peer_list(config.peers, saved)
    raise_problems(
        [f"{file}, merged with later changes to peer: {fault}" for fault in peer_list_errors(peers, config.id)]
    )
    reader.values = [value for value in reader.values if value.key != settings.PEER.key]
    reader.record(settings.PEER, tuple(map(str, peers)), file.name)
    return _with_peers(config, peers, saved.removed)


def _with_peers(config: NodeConfig, peers: tuple[Peer, ...], removed: Iterable[str]) -> NodeConfig:
    return replace(config, peers=peers, removed=frozenset(removed) - {peer.id for peer in peers})


def save_peer_list(config: NodeConfig, lines: Sequence[str]) -> NodeConfig:
    """Replace this host's peer list and return the new configuration.

    This must only be called on behalf of an operator command on this host. Raises ConfigError if the list is invalid.
    """
    try:
        peers = tuple(sorted(map(syntax.parse_peer, lines), key=lambda peer: peer.id))
    except ValueError as error:
        raise ConfigError(f"the peer list: {error}") from None
    raise_problems([f"the peer list {fault}" for fault in peer_list_errors(peers, config.id)])
    # Every ID that has been listed, and is not in the new list, counts as removed.
    known_ids = config.removed.union(peer.id for peer in config.peers)
    new_config = _with_peers(config, peers, removed=known_ids)
    check_key_limit(len(new_config.chains), len(new_config.peers))
    write_saved_peers(config.home, SavedPeerList(peers, config.peer_setting, tuple(sorted(new_config.removed))))
    return new_config


def load_unfinished(flags: Flags, environ: Mapping[str, str]) -> NodeConfig:
    """Load a possibly incomplete configuration, in which missing values are None or empty.

    Unknown keys and malformed values still raise ConfigError.
    """
    home, _ = find_home(flags, environ)
    reader = Reader(home.config_file, read_config_file(home), flags, environ, partial=True)
    _check_keys(reader)
    config = read_values(reader, home)
    raise_problems(reader.problems)
    return config


def read_values(reader: Reader, home: Home) -> NodeConfig:
    """Parse every value. The caller must raise the reader's problems before using the result."""
    replica_id = _read_id(reader)
    peers = _read_peers(reader)
    shares = _open_table(reader, settings.SHARES_TABLE, (settings.RENEW, settings.RECOVERY, settings.SEALED_BY))
    recovery = shares.optional(settings.RECOVERY, syntax.parse_recovery_key)
    sealed_by = shares.optional(settings.SEALED_BY, syntax.parse_secret_source)
    return NodeConfig(
        home=home,
        id=replica_id,
        peers=peers,
        peer_setting=peers,
        raft_addr=_read_raft_addr(reader, replica_id),
        http_addr=reader.one(settings.HTTP_ADDR, syntax.parse_listen_addr),
        default_ttl_seconds=reader.one(settings.DEFAULT_TTL, syntax.parse_ttl),
        log_level=reader.one(settings.LOG_LEVEL, syntax.parse_log_level),
        log_format=reader.one(settings.LOG_FORMAT, syntax.parse_log_format),
        allow_unsafe_disk=reader.one(settings.ALLOW_UNSAFE_DISK, syntax.parse_switch),
        chains=with_rotated_keys(home, _read_chains(reader, home)),
        key_stores=_read_key_stores(reader),
        renew_seconds=shares.one(settings.RENEW, syntax.parse_renewal),
        recovery_key=recovery or b"",
        shares_sealed_by=sealed_by or "",
    )


def _check_keys(reader: Reader) -> None:
    """Report any unknown key at the top level of the file."""
    top_level = (*settings.NODE_SETTINGS, *settings.CHAIN_SETTINGS)
    tables = (CHAIN_TABLE, settings.SHARES_TABLE, *settings.STORE_TABLES, *settings.KEY_STORE_ALIASES)
    reader.check_keys([*(setting.key for setting in top_level), *tables], ignored=[settings.IGNORED_SETTING])


def _open_table(reader: Reader, name: str, allowed: tuple[Setting, ...]) -> Reader:
    table_reader = reader.within(name, reader.table.get(name, {}))
    table_reader.check_keys([setting.key for setting in allowed])
    return table_reader


def _read_key_stores(reader: Reader) -> dict[str, Mapping[str, str]]:
    """Read the key store tables. Missing values are reported by the store when it is first used."""
    stores: dict[str, Mapping[str, str]] = {}
    for store, allowed in settings.STORE_TABLES.items():
        table_reader = _open_table(reader, table_name_of(store, reader.table), allowed)
        given = [setting for setting in allowed if table_reader.given(setting) is not None]
        if given:
            # Joining with commas is safe because none of these values can contain one.
            stores[store] = {setting.key: ",".join(map(str, table_reader.many(setting, str))) for setting in given}
        _check_inline_secrets(table_reader, allowed)
    return stores


def table_name_of(store: str, file: Container[str]) -> str:
    """Return the name of a store's table in a file, which may be one of the store's aliases."""
    aliases = [alias for alias, name in settings.KEY_STORE_ALIASES.items() if name == store]
    return next((name for name in (store, *aliases) if name in file), store)


def _check_inline_secrets(reader: Reader, table_settings: tuple[Setting, ...]) -> None:
    """Report each secret that is written directly into a table, if other users can read the file."""
    for setting in table_settings:
        if not setting.secret or setting.key not in reader.table:
            continue
        is_inline = not names_source(str(reader.table[setting.key]))
        if is_inline and not is_private(reader.file):
            reason = f"this is a secret, but other users can read the file; run: chmod 600 {quote(str(reader.file))}"
            reader.refuse_key(setting.key, reason)


# -------------------------------------------------------------------------------------------------------- replicas


def _read_id(reader: Reader) -> str:
    """Read this replica's ID, which defaults to the hostname as it does in the Go CometKMS."""
    if reader.given(settings.ID) is None:
        with contextlib.suppress(ValueError):
            name = syntax.parse_replica_id(socket.gethostname())
            reader.record(settings.ID, (name,), "host name")
            return name
    return reader.one(settings.ID, syntax.parse_replica_id)


def _read_peers(reader: Reader) -> tuple[Peer, ...]:
    """Read the peer list. It has no default, because replicas that each ran standalone would double-sign."""
    given = reader.given(settings.PEER)
    if given is not None and not given.is_empty:
        return reader.many(settings.PEER, syntax.parse_peer)
    if not reader.partial:
        reader.problems.append(_describe_missing_peers(reader))
    return ()


def _describe_missing_peers(reader: Reader) -> str:
    key = settings.PEER.key
    return (
        f'{key} is missing. List every replica as "id=host:port" under {key} in {reader.file}, or pass each with '
        f"{settings.PEER.flag}, using the same list on every replica. A standalone replica lists only itself"
    )


def standalone_entry(replica_id: str, listening: HostPort | None) -> Peer:
    """Return a standalone replica's peer list entry, using its listen address if it includes a host and port."""
    if listening is not None and _can_be_dialed(listening):
        return Peer(replica_id, listening)
    return Peer(replica_id, _STANDALONE_ADDR)


def _can_be_dialed(listening: HostPort) -> bool:
    """Return True if a listen address names a specific host and port."""
    return listening.port != 0 and not listening.is_every_interface


def _read_raft_addr(reader: Reader, replica_id: str) -> HostPort:
    """Read the listen address, which defaults to this replica's address in the peer list."""
    if reader.given(settings.RAFT_ADDR) is not None:
        return reader.one(settings.RAFT_ADDR, syntax.parse_listen_addr)
    listed_addr = _listed_addr(reader, replica_id)
    if listed_addr is not None:
        reader.record(settings.RAFT_ADDR, (str(listed_addr),), settings.PEER.key)
    # The fallback is never used, because a replica that is missing from its own peer list is rejected.
    return listed_addr or _STANDALONE_ADDR


def _listed_addr(reader: Reader, replica_id: str | None) -> HostPort | None:
    """Return a replica's address from the peer list, ignoring any malformed entries."""
    given = reader.given(settings.PEER)
    if given is None:
        return None
    for text in given.texts:
        with contextlib.suppress(ValueError):
            without_fingerprint, _, _ = text.partition("#")
            peer = syntax.parse_peer(without_fingerprint)
            if peer.id == replica_id:
                return peer.addr
    return None


def find_log_format(flags: Flags, environ: Mapping[str, str], home_setting: Setting) -> LogFormat:
    """Return the log format even if the configuration is invalid, so that its errors can be logged."""
    for with_file in (True, False):  # If the file is invalid, flags and variables still apply.
        with contextlib.suppress(ConfigError):
            home, _ = find_home(flags, environ, home_setting)
            table = read_config_file(home) if with_file else {}
            reader = Reader(home.config_file, table, flags, environ, partial=True)
            return reader.one(settings.LOG_FORMAT, syntax.parse_log_format) or LogFormat.AUTO
    return LogFormat.AUTO


class OwnEntry(NamedTuple):
    """A replica's home, with its ID and the address at which peers reach it. Either is None if it is not set."""

    home: Home
    id: str | None
    addr: HostPort | None


def find_own_entry(flags: Flags, environ: Mapping[str, str]) -> OwnEntry:
    """Return what a possibly incomplete configuration says about this replica's entry in the peer list.

    Errors in unrelated settings are ignored. Raises ConfigError if one of these values is malformed.
    """
    home, _ = find_home(flags, environ)
    reader = Reader(home.config_file, read_config_file(home), flags, environ, partial=True)
    replica_id = reader.one(settings.ID, syntax.parse_replica_id)
    listen_addr = reader.optional(settings.RAFT_ADDR, syntax.parse_listen_addr)
    raise_problems(reader.problems)
    listed_addr = _listed_addr(reader, replica_id)
    if listen_addr is None or not _can_be_dialed(listen_addr):
        return OwnEntry(home, replica_id, listed_addr)
    # The flag overrides the peer list, whereas `raft_addr` from any other source is only a fallback.
    if flags.raft_addr or listed_addr is None:
        return OwnEntry(home, replica_id, listen_addr)
    return OwnEntry(home, replica_id, listed_addr)


def peer_list_errors(peers: tuple[Peer, ...], replica_id: str | None) -> list[str]:
    """Return the errors in a peer list, in which fingerprints are optional.

    The list must include `replica_id`, unless that is None. A valid list never lets two replicas each form a majority.
    """
    faults = [f"lists {name} twice; expected each replica once" for name in _repeated(peer.id for peer in peers)]
    faults += [
        f"lists {addr} twice; each replica needs its own address"
        for addr in _repeated(str(peer.addr) for peer in peers)
    ]
    for pin in _repeated(peer.pin for peer in peers if peer.pin):
        names = " and ".join(peer.id for peer in peers if peer.pin == pin)
        message = f"{names} have the same fingerprint, {pin}, but each replica needs its own identity"
        faults.append(f"{message}. Never copy a home; run `cmkms identity show` on each replica to get its entry")
    if len(peers) > MAX_REPLICAS:
        faults.append(f"lists {len(peers)} replicas, but the maximum is {MAX_REPLICAS}; use three or five")
    if replica_id is not None and all(peer.id != replica_id for peer in peers):
        names = ", ".join(peer.id for peer in peers)
        message = f"lists {names}, but not this replica ({replica_id})"
        faults.append(f"{message}; it must list every member, including this one")
    return faults


def _repeated(values: Iterable[str]) -> list[str]:
    return sorted(value for value, count in Counter(values).items() if count > 1)


def fingerprint_problem(peers: tuple[Peer, ...], own: Peer, pin: str) -> Problem | None:
    """Return a problem if the entry `own` in `peers` is inconsistent with the local fingerprint `pin`."""
    other = next((peer.id for peer in peers if peer.pin == pin and peer.id != own.id), None)
    if other is not None:
        return IdentityOfOtherReplica(own.id, other)
    if own.pin is None or own.pin == pin:
        return None
    return WrongOwnFingerprint(own.id, str(own.addr), own.pin, pin)


# ---------------------------------------------------------------------------------------------------------- chains


def _count_chains(table: Mapping[str, object]) -> int:
    """Count the chains in a file without examining them: one for each table, and one for a top-level `chain_id`."""
    tables = table.get(CHAIN_TABLE)
    in_tables = len(tables) if isinstance(tables, list) else 0
    at_top_level = 1 if settings.CHAIN_ID.key in table else 0
    return in_tables + at_top_level


def _read_chains(reader: Reader, home: Home) -> tuple[ChainConfig, ...]:
    """Read all chains. The top-level settings, flags and variables define one chain, and each table another."""
    tables = reader.table.get(CHAIN_TABLE, [])
    if not isinstance(tables, list):
        reader.refuse_key(CHAIN_TABLE, f"expected [[{CHAIN_TABLE}]] tables, one for each chain")
        tables = []
    if (count := _count_chains(reader.table)) > MAX_CHAINS:
        raise ConfigError(
            f"{reader.file} has {count:,} chains, but a standalone replica serves at most "
            f"{MAX_CHAINS:,} chains, and a cluster {MAX_CLUSTER_KEYS}; move the rest to another home"
        )
    if not tables:
        return (_read_chain(reader, settings.CHAIN_ID, home, has_own_directory=False),)

    chains: list[ChainConfig] = []
    if settings.CHAIN_ID.key in reader.table:
        chains.append(_read_chain(reader, settings.CHAIN_ID, home, has_own_directory=False))
    else:
        _refuse_top_level_chain_settings(reader)

    has_own_directory = len(tables) + len(chains) > 1
    state_files = {chain.state_file for chain in chains}
    for number, table in enumerate(cast("list[object]", tables), 1):
        chain = _read_chain_table(reader, table, number, home, has_own_directory=has_own_directory)
        if chain is not None:
            chain = _with_own_state(chain, state_files, home)
            chains.append(chain)
            state_files.add(chain.state_file)
    return tuple(chains)


def _refuse_top_level_chain_settings(reader: Reader) -> None:
    """Report each chain setting outside the tables. Without a top-level chain ID, it belongs to no chain."""
    for setting in settings.CHAIN_SETTINGS:
        if given := reader.given(setting):
            message = f"cannot be combined with the [[{CHAIN_TABLE}]] tables in {reader.file}, which set it per chain"
            reader.problems.append(f"{given.label}: {message}; use one form or the other")


def _read_chain_table(
    reader: Reader, table: object, number: int, home: Home, *, has_own_directory: bool
) -> ChainConfig | None:
    """Read one `[[chain]]` table. If it is invalid and `reader` skips faulty chains, record why and return None."""
    table_reader = reader.within(_table_label(table, number), table)
    if reader.faulty is not None:
        table_reader.problems = []  # Collect this chain's problems separately, so that they do not fail the others.
    table_reader.check_keys([setting.key for setting in settings.CHAIN_TABLE_SETTINGS])
    chain = _read_chain(table_reader, settings.CHAIN_TABLE_ID, home, has_own_directory=has_own_directory)
    if reader.faulty is not None and table_reader.problems:
        reader.faulty[chain.id or KeyId(table_reader.name)] = "; ".join(table_reader.problems)
        return None
    return chain


def _table_label(table: object, number: int) -> str:
    """Name a chain's table by its ID or, if it has none, by its position."""
    chain_id = table.get("id") if isinstance(table, dict) else None
    if chain_id and isinstance(chain_id, str):
        return f"{CHAIN_TABLE} {chain_id}"
    return f"{CHAIN_TABLE} {number}"


def _with_own_state(chain: ChainConfig, taken: Container[Path], home: Home) -> ChainConfig:
    """Give a chain its own default state file if its key shares a directory with another chain's."""
    if chain.names_state or chain.state_file not in taken:
        return chain
    return structs.replace(chain, state_file=home.chain_state_file(chain.id))


def _read_chain(reader: Reader, id_setting: Setting, home: Home, *, has_own_directory: bool) -> ChainConfig:
    """Read one chain, from the top level or from its table. Invalid values are read as None."""
    key = reader.one(settings.KEY, partial(parse_key_reference, home=home.path))
    key_id = KeyId(reader.one(id_setting, syntax.parse_chain_id) or "")
    if reader.given(settings.STATE) is not None or key is None:
        state_file = reader.one(settings.STATE, partial(_path_within, home))
    else:
        state_file = default_state_file(home, key, key_id if has_own_directory else None)
        reader.record(settings.STATE, (str(state_file),), "default")

    # An invalid list is read as `(None,)`, and `none` parses to an empty value, so keep only the other items.
    validator_addrs = tuple(filter(None, reader.many(settings.VALIDATOR_ADDR, syntax.parse_validator_addr)))
    on_outage = reader.one(settings.ON_OUTAGE, partial(syntax.parse_choice, choices=OnOutage))
    rpc_urls = [url for url in reader.many(settings.RPC, syntax.parse_rpc) if url]
    raw_bytes_ids = [ids for ids in reader.many(settings.RAW_BYTES, syntax.parse_raw_bytes) if ids]
    return ChainConfig(
        id=key_id,
        validator_addrs=validator_addrs,
        key=key,
        state_file=state_file,
        names_state=reader.given(settings.STATE) is not None,
        on_outage=on_outage,
        sign_without_proof=reader.one(settings.SIGN_WITHOUT_PROOF, syntax.parse_switch),
        rpc=tuple(dict.fromkeys(rpc_urls)),  # Drop duplicates, but keep the order.
        raw_bytes=frozenset().union(*raw_bytes_ids),
    )


def default_state_file(home: Home, key: KeyReference, one_of_several: KeyId | None) -> Path:
    """Return the default state file, which is next to the key file or where a key file would be.

    `one_of_several` is the chain's key ID if each chain has its own directory.
    """
    if key.path is not None:
        return key.path.with_name(home.default_state_file.name)
    return home.chain_state_file(one_of_several) if one_of_several else home.default_state_file


def _path_within(home: Home, text: str) -> Path:
    return Path(os.path.normpath(home.path / syntax.parse_path(text)))
