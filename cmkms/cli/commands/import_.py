"""`cmkms import`: migrate from tmkms, Horcrux, cosmos/kms, the Go CometKMS or a node.

The command generates replica homes from the other signer's keys and settings. It never modifies that signer's files,
and it does not copy its sign state, because the signer may still be running.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from msgspec import Struct
from msgspec.structs import asdict, replace

from cmkms.cli.home_setup import (
    FROM_STATE,
    HomeChain,
    HomeSet,
    command_for_home,
    cutover_step,
    make_homes,
    parse_replicas,
    print_setup_steps,
)
from cmkms.cli.migration.keys import key_files, prefer_named_key, read_key, read_shares, with_key_type
from cmkms.cli.migration.signers import ForeignChain, ForeignDevice
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.migration.states import ambiguous_states, describe_ambiguity, last_signature_of
from cmkms.cli.options import argument, flag, takes_settings
from cmkms.cli.tables import aligned, short_address
from cmkms.cli.terminal import printable
from cmkms.common.hardening import harden_process
from cmkms.config.ids import key_named
from cmkms.config.model import CELESTIA, HostPort, Peer, Scheme
from cmkms.config.syntax import parse_listen_addr, parse_validator_addr
from cmkms.config.value_sources import Flags, split_list
from cmkms.config.writing import check_flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.keys.file import genesis_pub_key
from cmkms.keys.types import WholeKey, signed_by
from cmkms.monitoring.summaries import group_by_text, name_some, summarize_problems
from cmkms.signing.shares.epoch import take_shares
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import usual_threshold

_SINGLE_NODE: Final = "node-0=127.0.0.1:9430"
_ADD_THE_OTHERS: Final = "Once the replicas exist, add the remaining chains with `cmkms chain add`"


class _ImportedChain(Struct, frozen=True):
    """What was found for one of the other signer's chains. If `key` is None, `no_key_reason` explains why."""

    id: str | None
    key: WholeKey | None
    no_key_reason: str
    nodes: tuple[str, ...]
    sources: tuple[ForeignChain, ...]
    last: HRS
    last_signed_source: str
    """The file that contains the last signed height, or the reason that there is none."""
    left_out: tuple[str, ...]
    device: ForeignDevice | None
    """The device that holds the key, if the key is not in a file."""

    @property
    def place(self) -> str | None:
        """The key reference, if the key is in a device."""
        return self.device.place if self.device else None

    @property
    def key_origin(self) -> str | None:
        """Where the key was found, or None if it was not."""
        if self.device:
            return self.device.description
        if not self.key:
            return None
        paths = dict.fromkeys(str(path) for path in key_files(list(self.sources)))
        return ", ".join(paths)

    @property
    def old_ports(self) -> set[int]:
        """The TCP ports that the other signer dials, even if --validator-addr overrides its addresses."""
        ports: set[int] = set()
        for chain in self.sources:
            for addr in chain.nodes:
                with suppress(ValueError):
                    ports.add(parse_validator_addr(addr).port)
        return ports - {0}  # A Unix socket has no port.

    @property
    def missing_details(self) -> list[str]:
        """Descriptions of the information that the operator still has to provide."""
        missing_details: list[str] = []
        if not self.key and not self.place:
            missing_details.append(self.no_key_reason)
        if not self.nodes:
            missing_details.append("its node's address is unknown")
        if self.last == NEVER:
            missing_details.append(f"its last signed height is unknown: {self.last_signed_source}")
        return missing_details


@takes_settings(without=("home", "id", "peer", "sign_without_proof"))
def import_(
    flags: Flags,
    paths: Annotated[
        list[Path], argument("PATH...", "A tmkms.toml, one or more home directories of another signer, or a key file.")
    ],
    node: Annotated[
        list[str] | None, flag("--replica ID=HOST:PORT", "ID and peer address of a replica. Repeat for each replica.")
    ] = None,
    out: Annotated[
        Path | None, flag("--out DIR", "Create a home for each replica in this directory, named after its ID.")
    ] = None,
    shares: Annotated[
        bool, flag("--shares", "Split the key so that no host holds all of it. Existing Horcrux shares are reused.")
    ] = False,
) -> None:
    """Import the keys and settings from another signer.

    Supports tmkms, Horcrux, cosmos/kms, the Go CometKMS, a node's home directory and plain key files. Without --out, it
    only shows what it found. With --out, it creates a home for each --replica, or for a single replica if none is
    given.

    The old signer can keep running during the import. Stop it before you start replicas that dial the same address. At
    the cutover, `cmkms cluster activate --from` reads its last signed height.

    A key file among the paths overrides the key named in a configuration. With several chains, write --rpc and
    --validator-addr values as CHAIN=ADDRESS.
    """
    harden_process()
    sources = find_chains(paths)
    ids: list[str | None] = list(dict.fromkeys(chain.id for chain in sources if chain.id is not None))
    ids = ids or [flags.chain_id]
    if flags.chain_id not in {None, *ids}:
        raise OperatorError(f"--chain-id {flags.chain_id}: no such chain; found {', '.join(map(str, ids))}")
    selected_ids = [chain_id for chain_id in ids if flags.chain_id in {None, chain_id}]
    # A source without a chain ID, such as a plain key file, applies to every chain.
    _reject_ambiguous_key_file([chain for chain in sources if chain.id in {None, *selected_ids}])
    rpcs = _values_by_chain("--rpc", flags.rpc, selected_ids)
    chains: list[_ImportedChain] = []
    for chain_id in selected_ids:
        chain_sources = [chain for chain in sources if chain.id in {None, chain_id}]
        chains.append(_read_chain(chain_id, with_key_type(chain_sources, rpcs[chain_id])))
    given_nodes = _values_by_chain("--validator-addr", flags.validator_addr, selected_ids)
    chains = [replace(chain, nodes=given_nodes[chain.id] or chain.nodes) for chain in chains]
    if len(chains) > 1:
        _show_all(chains)
    else:
        _show(chains[0])
    if out is None:
        typer.echo(
            "\nNothing was written. To create the homes, add --out DIR, and --replica ID=HOST:PORT for each replica."
        )
        return
    homes = _home_set(flags, node or [_SINGLE_NODE], out, chains, in_shares=shares)
    make_homes(homes)
    _print_result(homes, chains, paths)


def _print_result(homes: HomeSet, chains: list[_ImportedChain], paths: list[Path]) -> None:
    """Say which homes were created from the files at `paths`, and what to do next."""
    created = ", ".join(str(homes.path(replica)) for replica in homes.replicas)
    in_device = ", ".join(chain.place for chain in chains if chain.place)
    contents = "the keys" if len(chains) > 1 else "the key"
    if in_device:
        contents = f"{contents} at {in_device}"
    elif homes.threshold:
        contents = f"a share of {contents}"
    typer.echo(f"\nCreated {created}, {'each ' if len(homes.replicas) > 1 else ''}with {contents}.")
    state_options = _state_options(homes, chains, paths)
    # Without a chain ID, the command activates every chain.
    chain_argument = f" {shlex.quote(chains[0].id or '')}" if len(chains) == 1 else ""

    def activation_step(home: str) -> str:
        command = command_for_home(home, f"cluster activate{chain_argument}")
        return cutover_step(f"{command} {state_options}", is_key_in_store=bool(in_device))

    print_setup_steps(homes, [*_node_steps(homes), *_access_steps(chains)], activation_step)


def _state_options(homes: HomeSet, chains: list[_ImportedChain], paths: list[Path]) -> str:
    """Return the `--from` options for the activation, or a placeholder unless `paths` clearly lead to the state."""
    sources = [source for chain in chains for source in chain.sources]
    if not any(source.files.states for source in sources):
        return FROM_STATE
    if any(ambiguous_states(chain.sources) for chain in chains):
        return FROM_STATE
    if not all(source.is_key_file or source.files.states for source in sources):
        return FROM_STATE  # A key file has overridden a configuration's key, and with it the state.
    options = " ".join(f"--from {shlex.quote(str(path.absolute()))}" for path in paths)
    if not homes.is_local:
        options += "    (on another host, use a copy taken after the signer stopped)"
    return options


def _reject_ambiguous_key_file(sources: list[ForeignChain]) -> None:
    """Reject a key file that would override different keys on several chains."""
    key_file = next((chain.home for chain in sources if chain.is_key_file), None)
    # Two chains have the same key if they name the same files and devices, or lack a key for the same reason.
    keys = {
        chain.id: (chain.files.keys, chain.devices, chain.no_key_reason) for chain in sources if chain.id is not None
    }
    if key_file is not None and len(set(keys.values())) > 1:
        raise OperatorError(
            f"{key_file}: cannot tell which of {', '.join(map(str, keys))} this key belongs to; select the chain with "
            f"--chain-id. {_ADD_THE_OTHERS}"
        )


def _find_key(sources: list[ForeignChain]) -> WholeKey | ForeignDevice:
    """Return the key in these homes, raising OperatorError unless there is exactly one."""
    devices = dict.fromkeys(device for chain in sources for device in chain.devices)
    files = key_files(sources)
    if not devices:
        return read_key(sources)
    if any(chain.is_key_file for chain in sources):
        # An intact key file would have overridden the devices, so this one is damaged. Reading it raises the reason.
        read_key(sources)
    if len(devices) > 1 or files:
        places = " and ".join([*map(str, files), *(device.description for device in devices)])
        raise OperatorError(
            f"{places} may be different keys; make a copy of the configuration that lists only one of them, and "
            "import that"
        )
    return next(iter(devices))


def _read_chain(chain_id: str | None, sources: list[ForeignChain]) -> _ImportedChain:
    """Read one chain's key, nodes and last signed height, raising OperatorError if its state is corrupt."""
    sources = prefer_named_key(sources)
    key = None
    device = None
    no_key_reason = ""
    try:
        located = _find_key(sources)
        if isinstance(located, ForeignDevice):
            device = located
        else:
            key = located
    except OperatorError as error:
        no_key_reason = str(error)

    nodes: list[str] = []
    left_out = [setting for chain in sources for setting in chain.left_out]
    for addr in dict.fromkeys(addr for chain in sources for addr in chain.nodes):
        try:
            parsed = parse_validator_addr(addr)
            # Keep only a noise:// ID, because a node that listens on tcp:// generates a new one on every start.
            nodes.append(str(parsed if parsed.scheme is Scheme.NOISE else replace(parsed, node_id=None)))
        except ValueError as error:
            left_out.append(f"the node at {addr}: {error}")

    last = NEVER
    last_signed_source = ""
    if candidates := ambiguous_states(sources):
        last_signed_source = describe_ambiguity(candidates)
    elif chain_id is not None:
        # For a key in a device, the state's signature is verified at the cutover instead.
        verify = partial(signed_by, key.pub_key) if key else lambda *_: True
        state, last_signed_source = last_signature_of(sources, key_named(chain_id), verify)
        last = state.hrs
    return _ImportedChain(
        id=chain_id,
        key=key,
        no_key_reason=no_key_reason,
        nodes=tuple(nodes),
        sources=tuple(sources),
        last=last,
        last_signed_source=last_signed_source,
        left_out=tuple(dict.fromkeys(left_out)),
        device=device,
    )


def _show(chain: _ImportedChain) -> None:
    """Print what was found for a single chain."""
    last = f"{chain.last.words} ({chain.last_signed_source})"
    if chain.last == NEVER:
        last = f"unknown: {chain.last_signed_source}" if chain.last_signed_source else "unknown"
    lines = [("chain", chain.id or "unknown; add --chain-id")]
    lines += [("from", f"{source.signer}: {source.home}") for source in chain.sources]
    if chain.key:
        lines.append(("validator", chain.key.address))
    else:
        lines.append(("validator", chain.place or chain.no_key_reason))
    if chain.key_origin:
        lines.append(("key from", chain.key_origin))
    if chain.key:
        lines.append(("public key", genesis_pub_key(chain.key.pub_key)["value"]))
    lines.append(("last signed", last))
    lines.append(("node", ", ".join(chain.nodes) or "unknown; add --validator-addr"))
    typer.echo()
    _print_labeled([*lines, *_differences([chain])])


def _show_all(chains: list[_ImportedChain]) -> None:
    """Print a table of several chains, starting with those that are missing information."""
    incomplete = [chain for chain in chains if chain.missing_details]
    complete = [chain for chain in chains if not chain.missing_details]
    rows = [_table_row(chain) for chain in incomplete + complete]
    typer.echo()
    typer.echo("\n".join(aligned(("chain", "validator", "key", "node", "last signed"), rows)))
    for line in summarize_problems((chain.id or "", ". ".join(chain.missing_details)) for chain in incomplete):
        typer.echo(printable(line))
    typer.echo()
    _print_labeled(_origins(chains))
    _print_labeled(_differences(chains))


def _table_row(chain: _ImportedChain) -> tuple[str, ...]:
    validator = short_address(chain.key.address) if chain.key else ""
    if chain.key:
        key = chain.key.type_name
    elif chain.device:
        key = f"in {chain.device.store}"
    else:
        key = "MISSING"
    nodes = ", ".join(map(_short_node_address, chain.nodes)) or "unknown"
    last_signed = "unknown" if chain.last == NEVER else f"{chain.last.height}/{chain.last.round}"
    return chain.id or "", validator, key, nodes, last_signed


def _short_node_address(addr: str) -> str:
    """Shorten `tcp://ID@HOST:PORT` to `HOST:PORT`."""
    return addr.rpartition("@")[2].removeprefix("tcp://")


def _origins(chains: list[_ImportedChain]) -> list[tuple[str, str]]:
    """Return a label and a text for each home that was read, and for each key that was found."""
    homes = dict.fromkeys(f"{source.signer}: {source.home}" for chain in chains for source in chain.sources)
    lines = [("from", home) for home in homes]
    for chain in chains:
        if chain.key_origin:
            validator = f", validator {chain.key.address}" if chain.key else ""
            lines.append(("key from", f"{chain.id}: {chain.key_origin}{validator}"))
    return lines


def _differences(chains: list[_ImportedChain]) -> list[tuple[str, str]]:
    """Return a label and a text for each way in which the new homes differ from the old signer."""
    lines: list[tuple[str, str]] = []
    celestia_ids = [chain.id for chain in chains if chain.id and CELESTIA.fullmatch(chain.id)]
    if celestia_ids:
        scope = f" for {name_some(celestia_ids)}" if len(chains) > 1 else ""
        lines.append(("raw bytes", f'also signed{scope}; the new homes set raw_bytes = "celestia"'))
    if any(source.has_extension_setting for chain in chains for source in chain.sources):
        lines.append(("extensions", "always signed on request, so sign_extensions is not needed"))
    lines += [("not imported", text) for text in _settings_left_out(chains)]
    return lines


def _settings_left_out(chains: list[_ImportedChain]) -> list[str]:
    """Describe the settings that were not imported. Lines that differ only in a node's address become one."""
    masked_and_original = [
        (_mask_node_addresses(text, chain.nodes), text) for chain in chains for text in chain.left_out
    ]
    groups = group_by_text(masked_and_original)
    return [masked if len(originals) > 1 else originals[0] for masked, originals in groups.items()]


def _mask_node_addresses(text: str, nodes: Iterable[str]) -> str:
    for addr in nodes:
        text = text.replace(addr, "each node")
    return text


def _print_labeled(lines: Iterable[tuple[str, str]]) -> None:
    for label, text in lines:
        typer.echo(printable(f"{label:12} {text}"))


def _home_set(
    flags: Flags, replica_texts: list[str], out: Path, chains: list[_ImportedChain], *, in_shares: bool
) -> HomeSet:
    """Describe the homes to create, raising OperatorError if required information is missing."""
    replicas = parse_replicas(replica_texts)
    rpcs = _values_by_chain("--rpc", flags.rpc, [chain.id for chain in chains])
    for imported in chains:
        if not imported.key and not imported.place:
            prefix = f"{imported.id}: " if len(chains) > 1 else ""
            raise OperatorError(f"{prefix}{imported.no_key_reason}. Nothing was written")
    usable = [
        HomeChain(chain.id, chain.nodes, chain.key, chain.place or "", rpcs[chain.id]) for chain in chains if chain.id
    ]
    if len(usable) < len(chains):
        raise OperatorError("the chain ID is unknown; add --chain-id ID. Nothing was written")
    if in_shares:
        _require_splittable(usable, replicas)

    stores = _store_tables(chains)
    flags, http_addrs = _keep_settings(flags, replicas, chains[0].sources)
    for chain in usable:
        chain_flags = replace(flags, chain_id=chain.id, validator_addr=chain.validator_addr, rpc=chain.rpc)
        check_flags(replace(chain_flags, id=replicas[0].id, peer=tuple(map(str, replicas))))
        # A single chain's settings are written at the top level, whereas several chains each get a table.
        flags = chain_flags if len(usable) == 1 else replace(flags, validator_addr=(), rpc=())
    homes = HomeSet(out.absolute(), replicas, flags, tuple(usable), key_stores=stores, http_addrs=http_addrs)
    homes = replace(homes, old_signer_ports=frozenset(port for chain in chains for port in chain.old_ports))
    return _with_key_shares(homes, chains[0].sources) if in_shares else homes


def _require_splittable(chains: Sequence[HomeChain], replicas: Sequence[Peer]) -> None:
    if len(replicas) == 1:
        raise OperatorError("--shares requires several replicas; specify each with --replica")
    if len(chains) > 1:
        raise OperatorError(
            "--shares works with only one chain. Omit it, and split each key after activation with `cmkms cluster "
            "change CHAIN --shares`"
        )
    if chains[0].place:
        raise OperatorError(f"--shares: the key is in {chains[0].place} and cannot be exported")


def _values_by_chain(
    option: str, values: Sequence[str], ids: Sequence[str | None]
) -> dict[str | None, tuple[str, ...]]:
    """Assign an option's values to chains. With several chains, each value must start with `CHAIN=`."""
    assigned: dict[str | None, tuple[str, ...]] = dict.fromkeys(ids, ())
    any_id = "|".join(re.escape(name or "") for name in ids)
    next_chain = re.compile(rf",\s*(?=(?:{any_id})=)")  # A comma that is followed by `CHAIN=`.
    parts = [part for text in values for part in next_chain.split(text) if part]
    for value in parts:
        matching = [name for name in ids if name and value.startswith(f"{name}=")]
        chain = max(matching, key=len, default=None)  # A chain ID may itself contain "=".
        if chain is None and len(ids) > 1:
            example = shlex.quote(f"{ids[0]}=ADDRESS")
            raise OperatorError(
                f"{option}: there are several chains, so prefix each address with its chain ID, as in {option} "
                f"{example}. The chains are {', '.join(map(str, ids))}"
            )
        assigned[chain or ids[0]] += split_list([value.removeprefix(f"{chain}=")])
    return assigned


def _keep_settings(
    flags: Flags, replicas: Sequence[Peer], sources: Sequence[ForeignChain]
) -> tuple[Flags, dict[str, HostPort]]:
    """Carry over the old replicas' settings unless a flag overrides them, and choose each HTTP address.

    A new replica inherits the address of the old replica with the same name or, failing that, in the same position.
    """
    old_homes = [home for home in sources if home.settings]
    if not old_homes:
        return flags, {}
    given = {name: value for name, value in asdict(flags).items() if value}
    kept = replace(flags, **{**old_homes[0].settings, **given})
    by_name = {home.replica: home for home in old_homes}
    http_addrs = dict[str, HostPort]()
    for replica, same_position in zip(replicas, old_homes, strict=False):
        predecessor = by_name.get(replica.id, same_position)
        if addr := predecessor.settings.get("http_addr"):
            listening = parse_listen_addr(addr)
            # The new host cannot bind to an address that belongs to the old one, so it uses its own.
            is_valid_on_any_host = listening.is_every_interface or listening.is_loopback
            host = listening.host if is_valid_on_any_host else replica.addr.host
            http_addrs[replica.id] = HostPort(host, listening.port)
    distinct = {(replica.addr.host, http_addrs[replica.id].port) for replica in replicas if replica.id in http_addrs}
    if flags.http_addr or len(distinct) != len(replicas):
        return kept, {}  # The old addresses are overridden, or do not give every replica its own.
    return kept, http_addrs


def _store_tables(chains: list[_ImportedChain]) -> dict[str, dict[str, str]]:
    """Return the table for each signing store that holds a key. All chains on a replica share these tables."""
    tables: dict[str, dict[str, str]] = {}
    devices = [chain.device for chain in chains if chain.device]
    slot_or_connector: dict[str, str] = {}
    for device in devices:
        # The first key that needs a setting determines its value, and the others must agree.
        table = tables.setdefault(device.store, {})
        for name, value in device.table:
            table.setdefault(name, value)
        slot_or_connector.setdefault(device.store, device.slot_or_connector)
        has_other_settings = any(table[name] != value for name, value in device.table)
        if has_other_settings or slot_or_connector[device.store] != device.slot_or_connector:
            same_store = (chain for chain in chains if chain.device and chain.device.store == device.store)
            which = "; ".join(f"{chain.id} in {chain.key_origin}" for chain in same_store)
            raise OperatorError(
                f"the keys need different [{device.store}] settings, but a replica supports only one set: {which}. "
                "Import each chain into a separate cluster, using --chain-id, a different --out, and different ports "
                "in --replica and --http-addr"
            )
    return {store: {name: value for name, value in table.items() if value} for store, table in tables.items()}


def _access_steps(chains: list[_ImportedChain]) -> list[str]:
    steps = dict.fromkeys(chain.device.access for chain in chains if chain.device)
    return [f"{step}, then verify access to the key with `cmkms key check`." for step in steps]


def _with_key_shares(homes: HomeSet, sources: tuple[ForeignChain, ...]) -> HomeSet:
    """Give each replica one Horcrux cosigner's share, or arrange for the key to be split."""
    threshold, shares = read_shares(list(sources))
    count = len(homes.replicas)
    if not shares or len(shares) != count or homes.key is None:  # Horcrux's shares cannot be reused one for one.
        return replace(homes, threshold=usual_threshold(count))
    share_of = {replica.id: share for replica, share in zip(homes.replicas, shares.items(), strict=True)}
    public = ED25519.decode_element(homes.key.pub_key)
    return replace(homes, threshold=threshold, shares=take_shares(ED25519, public, threshold, share_of))


def _node_steps(homes: HomeSet) -> list[str]:
    """Return the steps needed for node addresses that are missing or only valid on the old signer's host."""
    addrs = {chain.id: [parse_validator_addr(text) for text in chain.validator_addr] for chain in homes.chains}
    steps: list[str] = []
    if missing := [chain for chain, chain_addrs in addrs.items() if not chain_addrs]:
        steps.append(f"In every config.toml, set validator_addr for {', '.join(missing)} to the node's address.")
    all_addrs = [addr for chain_addrs in addrs.values() for addr in chain_addrs]
    local = [str(addr) for addr in all_addrs if addr.path or HostPort(addr.host, addr.port).is_loopback]
    if local and not homes.is_local:
        reason = f"{name_some(local)} was reachable only from the old signer's host"
        steps.append(f"In every config.toml, set validator_addr to the node's network address: {reason}.")
    return steps
