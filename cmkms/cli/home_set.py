"""Makes the homes of one or all replicas: identities, fingerprints, configuration, and the key if there is one.

It never overwrites a file and never activates a guard. If it fails half-way, it names what it left.
"""

from __future__ import annotations

import asyncio
import base64
import os
import shlex
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import typer
from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.cli.options import parse_given
from cmkms.cli.terminal import print_steps
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.cluster.timing import fitting_ttl
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.home_detection import Kind, classify_folder
from cmkms.config.ids import key_named
from cmkms.config.load import list_faults
from cmkms.config.model import ChainConfig, HostPort, NodeConfig, Peer, Scheme, ValidatorAddress
from cmkms.config.settings import DEFAULT_TTL, HTTP_ADDR, KEY, NODE, RECOVERY, SHARES_TABLE
from cmkms.config.syntax import parse_listen_addr, parse_peer, parse_validator_addr
from cmkms.config.value_sources import SERVICE_HOME, Flags, split_list, toml_string
from cmkms.config.writing import ChainTable, render_sample, with_values
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError
from cmkms.core.files import create_durably, make_private_dir
from cmkms.keys.file import load_key_file, write_key_file
from cmkms.keys.identity import Identity, create_identity, load_identity, write_identity
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.replica.doctor.network import distance
from cmkms.replica.home.key_life import stored_key_in_use
from cmkms.replica.home.stored_members import stored_members
from cmkms.signing.shares.epoch import Epoch, split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker, write_key_marker

FROM_STATE: Final = "--from STATE_FILE    (or --above now; for a new key --never-signed)"
"""The option of `cmkms cluster begin` with the last signed height."""


def make_home(home: Home) -> Identity:
    """Make the folders and the identity of a home, if they are missing. Raises DiskError, OperatorError."""
    if (found := classify_folder(home.path)).kind is Kind.PART:
        # A replica with a new home inside its old one would start again without its guard.
        raise OperatorError(f"{found.description}; use that one, or choose another --home")
    for directory in (home.path, home.data_dir, home.priv_dir):
        make_private_dir(directory, parents=directory == home.path)
    return create_identity(home.identity_file) if is_missing(home.identity_file) else load_identity(home.identity_file)


class HomeChain(Struct, frozen=True):
    """A chain in a new home."""

    id: str
    validator_addr: tuple[str, ...]
    key: WholeKey | None
    place: str = ""
    """The reference to the key, if it is not a file of the home."""
    rpc: tuple[str, ...] = ()


class HomeSet(Struct, frozen=True):
    """The homes to make. `flags`: the settings of all replicas, and of a single chain; `state`: a state file's text."""

    out: Path
    nodes: tuple[Peer, ...]
    flags: Flags
    chains: tuple[HomeChain, ...]
    state: bytes | None = None
    threshold: int = 0
    """How many replicas sign together with key shares; 0: each has the whole key."""
    shares: Mapping[str, Epoch] = field(default_factory=dict)
    """The shares of a key that is split already, by replica id."""
    recovery_key: str = ""
    """The public key that shares are also encrypted for."""
    device: Mapping[str, str] = field(default_factory=dict)
    http_addrs: Mapping[str, HostPort] = field(default_factory=dict)
    """The HTTP addresses of replicas that keep one from another signer, by id."""

    def path(self, node: Peer) -> Path:
        return self.out / node.id

    @property
    def key(self) -> WholeKey | None:
        """The key of the only chain, or of the first one."""
        return self.chains[0].key

    @property
    def is_local(self) -> bool:
        return all(node.addr.is_loopback for node in self.nodes)

    def http_addr(self, node: Peer) -> HostPort:
        """The address of a replica's status page. Replicas on one host get different ports."""
        if node.id in self.http_addrs:
            return self.http_addrs[node.id]
        first = parse_listen_addr(self.flags.http_addr or HTTP_ADDR.default or "")
        here = node.addr
        before = [
            other
            for other in self.nodes[: self.nodes.index(node)]
            if other.addr.host == here.host or (other.addr.is_loopback and here.is_loopback)
        ]
        return HostPort(first.host, first.port + len(before) if first.port else 0)


def parse_nodes(texts: list[str]) -> tuple[Peer, ...]:
    """Parse `id=host:port` of each replica. Raises ConfigError."""
    nodes = tuple(map(_parse_node, split_list(texts)))
    for fault in list_faults(nodes, None):
        raise ConfigError(f"--node: {fault}")
    return nodes


def _parse_node(text: str) -> Peer:
    node, where = parse_given("--node", text, parse_peer), f"--node: {toml_string(text)}"
    if node.pin:
        raise ConfigError(f"{where}: expected no fingerprint, because this command makes the identities")
    if node.addr.is_every_interface:
        raise ConfigError(f"{where}: expected the address at which the other replicas reach it")
    if node.id in {".", ".."}:
        raise ConfigError(f"{where}: expected another id, because a folder cannot have this name")
    return node


def fit_ttl(flags: Flags, nodes: Sequence[Peer]) -> Flags:
    """Set `default_ttl` by the round-trip time to the replicas, if it can be measured from here."""
    if flags.default_ttl is not None or (seconds := asyncio.run(distance(nodes))) <= 0:
        return flags
    if (ttl := fitting_ttl(seconds)) == DEFAULT_TTL.default:
        return flags
    typer.echo(f"The replicas are {seconds:.2g} s apart, so default_ttl is {ttl}.")
    return replace(flags, default_ttl=ttl)


def make_homes(plan: HomeSet) -> tuple[Peer, ...]:
    """Make all homes, their configurations last, and return the peer list with fingerprints.

    Raises OperatorError if a home exists, before it makes anything; DiskError.
    """
    homes = {node: Home(plan.path(node)) for node in plan.nodes}
    if existing := [str(home.path) for home in homes.values() if os.path.lexists(home.path)]:
        raise OperatorError(
            f"{', '.join(existing)}: exists already. Nothing was changed. For another cluster, choose another --out; "
            f"to add a chain to these replicas, run `cmkms chain add` on each"
        )
    shares = plan.shares
    if plan.threshold and plan.key is not None and not shares:
        if why := KEY_TYPES[plan.key.type_name].why_not_in_shares:
            raise OperatorError(f"{why}. Nothing was written. Leave out --shares")
        shares = split_key(ED25519, plan.key.scalar(), plan.threshold, [node.id for node in plan.nodes])
    make_private_dir(plan.out, parents=True)
    with _explain_unfinished([home.path for home in homes.values()]):
        members = [replace(node, pin=make_home(home).public_key.hex()) for node, home in homes.items()]
        if plan.threshold:
            _write_shares(plan, homes, shares)
        for home in homes.values():
            for chain in plan.chains if not plan.threshold else ():
                if chain.key is not None:
                    make_private_dir((path := home.path / _key_reference(plan, home, chain)).parent)
                    write_key_file(path, chain.key)
            if plan.state is not None:
                create_durably(home.default_state_file, plan.state)
        for node, home in homes.items():
            create_durably(home.config_file, _config_of(plan, node, home, members).encode())
    return tuple(members)


def _config_of(plan: HomeSet, node: Peer, home: Home, members: Sequence[Peer]) -> str:
    peer = tuple(str(member) for member in members)
    flags = replace(plan.flags, id=node.id, peer=peer, http_addr=str(plan.http_addr(node)))
    tables = [
        ChainTable(chain.id, chain.validator_addr, _key_reference(plan, home, chain), chain.rpc)
        for chain in plan.chains
    ]
    content = render_sample(flags, tables if len(tables) > 1 else ())
    if plan.recovery_key:
        content += f"\n[{SHARES_TABLE}]\n{RECOVERY.key} = {toml_string(plan.recovery_key)}\n"
    if len(tables) == 1 and (place := plan.chains[0].place):
        content = with_values(content, flags.chain_id or "", {KEY.key: place}) or content
    if plan.device:
        lines = (f"{name} = {toml_string(value)}\n" for name, value in plan.device.items())
        content += f"\n[pkcs11]\n{''.join(lines)}"
    return content


def _write_shares(plan: HomeSet, homes: Mapping[Peer, Home], shares: Mapping[str, Epoch]) -> None:
    usual = plan.threshold == usual_threshold(len(plan.nodes))
    marker = KeyMarker(threshold=0 if usual else plan.threshold, why="" if usual else "cluster init --threshold")
    key_id = key_named(plan.flags.chain_id or "")
    at_noise = any(addr.startswith("noise://") for addr in plan.flags.validator_addr)
    # For such a node all replicas are one signer. Without the whole key they cannot derive its identity.
    signer = Identity.generate() if at_noise else None
    for node, home in homes.items():
        write_key_marker(home, key_id, marker)
        if signer is not None:
            write_identity(home.noise_key_file(key_id), signer)
        if (epoch := shares.get(node.id)) is not None:
            store = ShareStore(home, key_id, marker)
            store.stage(epoch)
            store.use(epoch.id)


def _key_reference(plan: HomeSet, home: Home, chain: HomeChain) -> str:
    """Return the reference to a chain's key. Each of several chains has a folder for its key and its state file."""
    file = home.chain_key_file(key_named(chain.id)) if len(plan.chains) > 1 else home.default_key_file
    return chain.place or str(file.relative_to(home.path))


@contextmanager
def _explain_unfinished(paths: list[Path]) -> Generator[None]:
    try:
        yield
    except BaseException:
        if existing := [str(path) for path in paths if os.path.lexists(path)]:
            message = f"Not finished. {', '.join(existing)} may contain identities and the key"
            typer.echo(f"{message}. Remove them before you try again.", err=True)
        raise


# ----------------------------------------------------------------------------------------------------------- next steps


def command_for_home(quoted_home: str, command: str) -> str:
    is_service = quoted_home == SERVICE_HOME
    return f"sudo -u cmkms cmkms {command}" if is_service else f"cmkms {command} --home {quoted_home}"


def print_next(plan: HomeSet, before: Sequence[str], begin: Callable[[str], str]) -> None:
    """Print the next steps: `before` the homes are copied, and until the cluster signs.

    `begin` returns the last step, for the home of one replica on its machine.
    """
    homes = [shlex.quote(str(plan.path(node))) for node in plan.nodes]
    if plan.is_local:
        start = "\n".join(["Start the replicas:", *(f"cmkms start --home {quoted}" for quoted in homes)])
        print_steps([*before, start, *_relay_step(plan), begin(homes[0])])
        return
    copy = ["Copy each home to its machine, and to no other machine. For example:"]
    for home, node in zip(homes, plan.nodes, strict=True):
        host = f"[{node.addr.host}]" if ":" in node.addr.host else node.addr.host
        copy.append(f"rsync -a --chmod=D700,F600 {home}/ root@{host}:{SERVICE_HOME}/")
    # The user is that of the unit file.
    run = f"sudo chown -R cmkms:cmkms {SERVICE_HOME} && sudo systemctl enable --now cmkms"
    key = "all shares of the key" if plan.threshold else "the key"
    secret = key if any(chain.key for chain in plan.chains) else "their identities"
    destroy = (
        f"Delete the homes here, because they contain {secret}:\n"
        f"find {' '.join(homes)} -type f -exec shred -u {{}} + ; rm -r {' '.join(homes)}"
    )
    steps = ["\n".join(copy), f"Start the replica on each machine:\n{run}", *_relay_step(plan), begin(SERVICE_HOME)]
    print_steps([*before, *steps, destroy])


def _relay_step(plan: HomeSet) -> list[str]:
    """Return how to start the relays, if the replicas have their own machines."""
    pins = {node.id: load_identity(Home(plan.path(node)).identity_file).public_key.hex() for node in plan.nodes}
    keys = [chain.key.pub_key if chain.key else b"" for chain in plan.chains]
    nodes = [map(parse_validator_addr, chain.validator_addr) for chain in plan.chains]
    if not (commands := relay_commands(zip(nodes, keys, strict=True), pins)):
        return []
    listens = f'priv_validator_laddr = "{NODE.example}"'
    why = "With a relay, the node misses no block if a machine fails (docs/OPERATING.md)."
    return ["\n".join([f"{why} On the node's machine, set {listens} in the node's config.toml, and run:", *commands])]


def begin_step(command: str) -> str:
    stop = "Stop the old signer, make sure that it cannot restart, and remove its key."
    return f"{stop} Then activate the cluster on one replica:\n{command}"


# ----------------------------------------------------------------------------------------------------------- the relays


def relay_commands(chains: Iterable[tuple[Iterable[ValidatorAddress], bytes]], pins: Mapping[str, str]) -> list[str]:
    """Return a command for each node. The relay listens at the address that the replicas dial.

    `chains`: the nodes and the public key of each chain; `pins`: the fingerprint of each replica, by id. Unknown values
    are empty, and people fill them in.
    """
    replicas = " ".join(f"--replica {name}#{pin or 'PIN'}" for name, pin in pins.items())
    return [
        f"cmkms relay --node {NODE.example} --listen {HostPort(addr.host, addr.port)} "
        f"--pub-key {base64.b64encode(key).decode() or 'KEY'} {replicas}"
        for addrs, key in chains
        for addr in addrs
        if addr.scheme is not Scheme.UNIX and not HostPort(addr.host, addr.port).is_loopback
    ]


def relay_commands_of(config: NodeConfig, own_pin: str) -> list[str]:
    """Return the commands for the nodes in a replica's configuration, which may be incomplete."""
    first_seen = TrustOnFirstUse(config.home, ())
    pins = {}
    for name, peer in stored_members(config).items():
        remembered = None
        with suppress(CmkmsError):
            remembered = first_seen.known(name)
        pins[name] = own_pin if name == config.id else (peer and peer.pin) or (remembered.hex() if remembered else "")
    keys = (stored_key_in_use(config, chain) for chain in config.chain_ids)
    return relay_commands(((key.validator_addrs, _pub_key_of(config, key)) for key in keys), pins)


def _pub_key_of(config: NodeConfig, chain: ChainConfig) -> bytes:
    """Return the public key; empty if only a store or a device has it."""
    if chain.key.pub_key:
        return bytes.fromhex(chain.key.pub_key)
    with suppress(CmkmsError):
        if (marker := read_key_marker(config.home, chain.id)) is not None:
            return marker.key
        if chain.key.store == "file" and chain.key.path is not None:
            return load_key_file(chain.key.path).pub_key
    return b""
