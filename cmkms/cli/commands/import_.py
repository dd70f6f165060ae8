"""`cmkms import`: migrate from tmkms, Horcrux, cosmos/kms, the Go CometKMS or a node.

The command generates replica homes from the other signer's keys and settings. It never modifies that signer's files,
and it does not copy its sign state, because the signer may still be running.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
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
from cmkms.cli.migration.signers import ForeignChain, ForeignDevice, dialable
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.migration.states import ambiguous_states, describe_ambiguity, last_signature_of
from cmkms.cli.options import argument, flag, takes_settings
from cmkms.cli.terminal import printable
from cmkms.common.hardening import harden_process
from cmkms.config.ids import key_named
from cmkms.config.model import CELESTIA, HostPort, Peer
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags, split_list
from cmkms.config.writing import check_flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.keys.file import genesis_pub_key
from cmkms.keys.types import KEY_TYPES, WholeKey, signed_by
from cmkms.signing.shares.epoch import take_shares
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import usual_threshold

_SINGLE_NODE: Final = "node-0=127.0.0.1:9430"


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
    key_type: Annotated[
        str | None,
        flag("--type TYPE", f"Type of a bare key: {' or '.join(KEY_TYPES)}. Default: as in the validator set."),
    ] = None,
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
        chains.append(_read_chain(chain_id, with_key_type(chain_sources, rpcs[chain_id], key_type)))
    given_nodes = _values_by_chain("--validator-addr", flags.validator_addr, selected_ids)
    chains = [replace(chain, nodes=given_nodes[chain.id] or chain.nodes) for chain in chains]
    for chain in chains:
        _show(chain)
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
    typer.echo(f"\nCreated {', '.join(str(homes.path(replica)) for replica in homes.replicas)}.")
    state_options = FROM_STATE
    has_node = any(source.node is not None for chain in chains for source in chain.sources)
    if has_node:
        state_options = "--from COPY_OF_STATE_FILE    (the node resets the original when it starts without its key)"
    elif all(chain.last != NEVER for chain in chains):
        state_options = " ".join(f"--from {shlex.quote(str(path.absolute()))}" for path in paths)
        if not homes.is_local:
            state_options += "    (on another host, use a copy taken after the signer stopped)"
    # Without a chain ID, the command activates every chain.
    chain_argument = f" {shlex.quote(chains[0].id or '')}" if len(chains) == 1 else ""
    if has_node and len(chains) > 1:
        chain_argument = " CHAIN"  # A state file alone does not name its chain.

    def activation_step(home: str) -> str:
        command = command_for_home(home, f"cluster activate{chain_argument}")
        return cutover_step(f"{command} {state_options}", is_key_in_store=any(chain.device for chain in chains))

    check_nodes = "In every config.toml, check that validator_addr has an address that this replica's host can reach."
    print_setup_steps(homes, [check_nodes, *_access_steps(chains)], activation_step)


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
            "--chain-id. Once the replicas exist, add the remaining chains with `cmkms chain add`"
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
    left_out = [*chain.left_out for chain in sources]
    for addr in dict.fromkeys(addr for chain in sources for addr in chain.nodes):
        try:
            nodes.append(dialable(addr))
        except ValueError as error:
            left_out.append(f"the node at {addr}: {error}")

    last = NEVER
    last_signed_source = "the chain ID is needed to read the state"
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
    typer.echo()
    for label, text in _findings(chain):
        # These texts come from another signer's files, and must not pass for lines of their own.
        typer.echo(printable(f"{label:12} {text}").replace("\n", "\\n"))


def _findings(chain: _ImportedChain) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each thing that was found for a chain, or is missing."""
    yield "chain", chain.id or "unknown; add --chain-id"
    yield from (("from", f"{source.signer}: {source.home}") for source in chain.sources)
    if chain.key:
        yield "validator", chain.key.address
        yield "key from", ", ".join(map(str, dict.fromkeys(key_files(list(chain.sources)))))
        yield "public key", genesis_pub_key(chain.key.pub_key)["value"]
    elif chain.device:
        yield "key from", chain.device.description
    else:
        yield "validator", chain.no_key_reason
    last = "unknown" if chain.last == NEVER else chain.last.words
    yield "last signed", f"{last} ({chain.last_signed_source})"
    yield "node", ", ".join(chain.nodes) or "unknown; add --validator-addr"
    if chain.id and CELESTIA.fullmatch(chain.id):
        yield "raw bytes", 'also signed; the new homes set raw_bytes = "celestia"'
    yield from (("not imported", text) for text in chain.left_out)


def _home_set(
    flags: Flags, replica_texts: list[str], out: Path, chains: list[_ImportedChain], *, in_shares: bool
) -> HomeSet:
    """Describe the homes to create, raising OperatorError if required information is missing."""
    replicas = parse_replicas(replica_texts)
    rpcs = _values_by_chain("--rpc", flags.rpc, [chain.id for chain in chains])
    for imported in chains:
        if not imported.key and not imported.place:
            raise OperatorError(f"{imported.id or 'the key'}: {imported.no_key_reason}. Nothing was written")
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
            which = "; ".join(f"{chain.id} in {chain.device.description}" for chain in chains if chain.device)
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
