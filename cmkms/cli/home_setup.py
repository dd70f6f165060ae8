"""Generate replica home directories (identity keys, peer list, configuration and key) and print the next steps.

Shared by `cmkms init`, `cmkms cluster init` and `cmkms import`. Nothing here overwrites a file or activates a guard.
After a partial failure, the operator is told which directories were left behind.
"""

import base64
import os
import shlex
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import typer
from msgspec import Struct
from msgspec.structs import replace
from nacl.public import PrivateKey

from cmkms.cli.key_backup import write_recovery_key
from cmkms.cli.options import parse_given
from cmkms.cli.terminal import print_steps
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.home_kind import refuse_nested_home
from cmkms.config.ids import key_named
from cmkms.config.load import peer_list_errors
from cmkms.config.model import ChainConfig, HostPort, NodeConfig, Peer, Scheme
from cmkms.config.settings import HTTP_ADDR, NODE, RECOVERY, SHARES_TABLE
from cmkms.config.syntax import parse_listen_addr, parse_peer
from cmkms.config.value_sources import SERVICE_HOME, Flags, split_list, toml_string
from cmkms.config.writing import ChainTable, render_sample, with_table_values
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError
from cmkms.core.files import create_durably, make_private_dir
from cmkms.keys.file import write_key_file
from cmkms.keys.identity import Identity, create_identity, load_identity, write_identity
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.problems.actions import Action, Platform, user_prefix
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.home.key_loading import public_key_of
from cmkms.replica.home.stored_members import stored_members
from cmkms.signing.shares.epoch import Epoch, split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker, write_key_marker

FROM_STATE: Final = "--from STATE_FILE    (or --above HEIGHT, or --never-signed for a new key)"
"""Placeholder for the `cmkms cluster activate` option that supplies the last signed height."""
DISPLACEMENT_WARNING: Final = (
    "Warning: do not let the replicas dial an address at which another signer serves the node.\n"
    "A node takes the first signer that connects, so after a restart it could get an inactive replica and miss "
    "blocks.\nStop the other signer first, or point validator_addr at a relay (see "
    "docs/MIGRATING.md#running-beside-the-old-signer)."
)
"""Connecting to find out whether a node is in use would itself disturb it, so the operator has to decide."""


def make_home(home: Home) -> Identity:
    """Create a home's directories and identity key if they are missing, and return the identity."""
    if is_missing(home.identity_file):
        refuse_nested_home(home.path)
    for directory in (home.path, home.data_dir, home.priv_dir):
        make_private_dir(directory, parents=directory == home.path)
    return create_identity(home.identity_file) if is_missing(home.identity_file) else load_identity(home.identity_file)


class HomeChain(Struct, frozen=True):
    """The settings for one chain in a new home."""

    id: str
    validator_addr: tuple[str, ...]
    key: WholeKey | None
    place: str = ""
    """The key reference, if the key is stored outside the home."""
    rpc: tuple[str, ...] = ()


class HomeSet(Struct, frozen=True):
    """A description of the homes to create."""

    out: Path
    replicas: tuple[Peer, ...]
    flags: Flags
    """Settings shared by all replicas, including those of the chain if there is only one."""
    chains: tuple[HomeChain, ...]
    state: bytes | None = None
    """The contents of a state file to place in each home."""
    threshold: int = 0
    """The signing threshold with key shares, or 0 if every replica holds the whole key."""
    shares: Mapping[str, Epoch] = frozendict()
    """Existing shares of the key, by replica ID."""
    recovery_key: str = ""
    """The recovery public key to which the shares are also encrypted."""
    key_stores: Mapping[str, Mapping[str, str]] = frozendict()
    """The tables of the stores that hold the keys, by store."""
    http_addrs: Mapping[str, HostPort] = frozendict()
    """HTTP addresses carried over from another signer, by replica ID."""

    def path(self, replica: Peer) -> Path:
        return self.out / replica.id

    @property
    def recovery_key_file(self) -> Path:
        return self.out / "recovery.key"

    @property
    def key(self) -> WholeKey | None:
        """The first chain's key."""
        return self.chains[0].key

    @property
    def is_local(self) -> bool:
        return all(replica.addr.is_loopback for replica in self.replicas)

    def http_addr(self, replica: Peer) -> HostPort:
        """Return the address of a replica's status page, using a different port for each replica on the same host."""
        if replica.id in self.http_addrs:
            return self.http_addrs[replica.id]
        base = parse_listen_addr(self.flags.http_addr or HTTP_ADDR.default or "")
        if not base.port:  # Port 0 cannot conflict.
            return base
        here = replica.addr
        earlier_on_host = [
            other
            for other in self.replicas[: self.replicas.index(replica)]
            if other.addr.host == here.host or (other.addr.is_loopback and here.is_loopback)
        ]
        return HostPort(base.host, base.port + len(earlier_on_host))


def parse_replicas(texts: list[str]) -> tuple[Peer, ...]:
    """Parse each replica's `ID=HOST:PORT`, raising ConfigError if the list is invalid."""
    replicas = tuple(map(_parse_replica, split_list(texts)))
    for fault in peer_list_errors(replicas, None):
        raise ConfigError(f"--replica: {fault}")
    return replicas


def _parse_replica(text: str) -> Peer:
    replica = parse_given("--replica", text, parse_peer)
    where = f"--replica: {toml_string(text)}"
    if replica.pin:
        raise ConfigError(f"{where}: omit the fingerprint, because this command generates the identity keys")
    if replica.addr.is_every_interface:
        raise ConfigError(f"{where}: expected an address at which the other replicas can reach it")
    if replica.id in {".", ".."}:
        raise ConfigError(f"{where}: this ID is not valid as a directory name")
    return replica


def make_homes(plan: HomeSet, new_recovery_key: PrivateKey | None = None) -> tuple[Peer, ...]:
    """Create all the homes, writing config.toml last, and return the peer list with fingerprints.

    `new_recovery_key` is the private half of the plan's recovery key, if it has yet to be saved.

    Raises:
        OperatorError: If any of the homes already exists. Nothing is created in that case.
        DiskError: If a write fails.
    """
    homes = {replica: Home(plan.path(replica)) for replica in plan.replicas}
    new_paths = [home.path for home in homes.values()]
    if new_recovery_key is not None:
        new_paths.append(plan.recovery_key_file)
    if existing := [str(path) for path in new_paths if os.path.lexists(path)]:
        raise OperatorError(
            f"already exists: {', '.join(existing)}. Nothing was changed. To create another cluster, choose a "
            "different --out; to add a chain to these replicas, run `cmkms chain add` on each"
        )
    shares = _first_shares(plan)
    make_private_dir(plan.out, parents=True)
    with _explain_unfinished(new_paths):
        if new_recovery_key is not None:
            write_recovery_key(plan.recovery_key_file, new_recovery_key)
        members = [replace(replica, pin=make_home(home).public_key.hex()) for replica, home in homes.items()]
        if plan.threshold:
            _write_shares(plan, homes, shares)
        for home in homes.values():
            if not plan.threshold:
                _write_whole_keys(plan, home)
            if plan.state is not None:
                create_durably(home.default_state_file, plan.state)
        for replica, home in homes.items():
            create_durably(home.config_file, _config_of(plan, replica, home, members).encode())
    return tuple(members)


def _first_shares(plan: HomeSet) -> Mapping[str, Epoch]:
    """Return each replica's share, or none if the key stays whole or has yet to be generated."""
    if not plan.threshold or plan.key is None or plan.shares:
        return plan.shares
    if reason := KEY_TYPES[plan.key.type_name].why_not_in_shares:
        raise OperatorError(f"{reason}. Nothing was written; omit --shares")
    secret = ED25519.decode_scalar(plan.key.scalar())
    return split_key(ED25519, secret, plan.threshold, [replica.id for replica in plan.replicas])


def _write_whole_keys(plan: HomeSet, home: Home) -> None:
    for chain in plan.chains:
        if chain.key is not None:
            path = home.path / _key_reference(plan, home, chain)
            make_private_dir(path.parent)
            write_key_file(path, chain.key)


def _config_of(plan: HomeSet, replica: Peer, home: Home, members: Sequence[Peer]) -> str:
    """Render one replica's config.toml. A single chain's settings go at the top level, without a table."""
    peer = tuple(str(member) for member in members)
    flags = replace(plan.flags, id=replica.id, peer=peer, http_addr=str(plan.http_addr(replica)))
    tables = [
        ChainTable(chain.id, chain.validator_addr, _key_reference(plan, home, chain), chain.rpc)
        for chain in plan.chains
    ]
    content = render_sample(flags, tables) if len(tables) > 1 else render_sample(flags, key=plan.chains[0].place)
    if plan.recovery_key:
        content = with_table_values(content, SHARES_TABLE, {RECOVERY.key: plan.recovery_key})
    for store, table in plan.key_stores.items():
        content = with_table_values(content, store, table)
    return content


def _write_shares(plan: HomeSet, homes: Mapping[Peer, Home], shares: Mapping[str, Epoch]) -> None:
    if plan.threshold == usual_threshold(len(plan.replicas)):
        marker = KeyMarker()
    else:
        marker = KeyMarker(threshold=plan.threshold, why="cluster init --threshold")
    key_id = key_named(plan.flags.chain_id or "")
    uses_noise = any(addr.startswith("noise://") for addr in plan.flags.validator_addr)
    # A Noise node sees all replicas as one signer, and without the whole key they cannot derive that identity.
    noise_identity = Identity.generate() if uses_noise else None
    for replica, home in homes.items():
        write_key_marker(home, key_id, marker)
        if noise_identity is not None:
            write_identity(home.noise_key_file(key_id), noise_identity)
        if (epoch := shares.get(replica.id)) is not None:
            store = ShareStore(home, key_id, marker)
            store.stage(epoch)
            store.use(epoch.id)


def _key_reference(plan: HomeSet, home: Home, chain: HomeChain) -> str:
    """Return a chain's key reference. With several chains, each gets its own directory for its key and state."""
    file = home.chain_key_file(key_named(chain.id)) if len(plan.chains) > 1 else home.default_key_file
    return chain.place or str(file.relative_to(home.path))


@contextmanager
def _explain_unfinished(paths: list[Path]) -> Generator[None]:
    try:
        yield
    except BaseException:
        if existing := [str(path) for path in paths if os.path.lexists(path)]:
            message = (
                f"The command did not finish. {', '.join(existing)} may contain identity keys and the consensus key"
            )
            typer.echo(f"{message}. Delete them before you try again.", err=True)
        raise


# ----------------------------------------------------------------------------------------------------------- next steps


def command_for_home(quoted_home: str, command: str, platform: Platform = Platform.HOST) -> str:
    """Return a command line for a home. The default `platform` suits a home that will be copied to another host."""
    if quoted_home == SERVICE_HOME:
        return f"{user_prefix('cmkms', platform)}cmkms {command}"
    return f"cmkms {command} --home {quoted_home}"


def print_setup_steps(plan: HomeSet, first_steps: Sequence[str], describe_activation: Callable[[str], str]) -> None:
    """Print the steps needed to turn the new homes into a signing cluster.

    Args:
        plan: The homes that were created.
        first_steps: Steps to complete before the homes are copied to their hosts.
        describe_activation: Returns the activation step, given the path of one replica's home on its host.
    """
    homes = [shlex.quote(str(plan.path(replica))) for replica in plan.replicas]
    if plan.is_local:
        start = "\n".join(["Start the replicas:", *(f"cmkms start --home {quoted}" for quoted in homes)])
        print_steps([*first_steps, DISPLACEMENT_WARNING, start, describe_activation(homes[0])])
        return
    copy = ["Copy each home to its own host, and nowhere else. For example:"]
    for home, replica in zip(homes, plan.replicas, strict=True):
        host = f"[{replica.addr.host}]" if ":" in replica.addr.host else replica.addr.host
        # A home that is already there has a guard and an identity, which the copy would overwrite.
        is_unused = f"ssh root@{replica.addr.host} test ! -e {SERVICE_HOME}/config.toml"
        copy.append(f"{is_unused} && rsync -a --chmod=D700,F600 {home}/ root@{host}:{SERVICE_HOME}/")
    # The user name matches the systemd unit. These steps are for other hosts, even if this process is in a container.
    run = f"sudo chown -R cmkms:cmkms {SERVICE_HOME} && {Action.ENABLE.command}"
    destroy = (
        f"Delete the local copies of the homes, which contain private keys:\nfind {' '.join(homes)} -type f -exec "
        f"shred -u {{}} + && rm -r {' '.join(homes)}"
    )
    relay = (
        "Install the relay on the validator host, so that the node misses no blocks when a replica's host fails (see "
        "docs/INSTALL.md#installing-the-relay)."
    )
    steps = [DISPLACEMENT_WARNING, "\n".join(copy), f"Start the replica on each host:\n{run}", relay]
    print_steps([*first_steps, *steps, describe_activation(SERVICE_HOME), destroy])


def cutover_step(command: str, *, is_key_in_store: bool = False) -> str:
    """Return the cutover step. A key in a signing store must not be removed, because the replicas use that very key."""
    disarm = "revoke its access to the key" if is_key_in_store else "remove its key"
    # A node that starts without its key resets its state file, which the activation may need.
    return (
        f"Stop the old signer, and make sure it cannot restart. Copy its state file, and only then {disarm}.\n"
        f"Activate the cluster on one replica:\n{command}"
    )


# ------------------------------------------------------------------------------------------------------- relay commands


def relay_commands_of(config: NodeConfig, own_pin: str) -> list[str]:
    """Return a `cmkms relay` command for each remote node, listening on the address that the replicas dial.

    The configuration may be incomplete. An unknown key or fingerprint becomes a placeholder.
    """
    first_seen = TrustOnFirstUse(config.home, ())
    pins = {}  # An unknown fingerprint is empty.
    for name, peer in stored_members(config).items():
        remembered = None
        with suppress(CmkmsError):
            remembered = first_seen.known(name)
        if name == config.id:
            pins[name] = own_pin
        elif peer and peer.pin:
            pins[name] = peer.pin
        else:
            pins[name] = remembered.hex() if remembered else ""
    replicas = " ".join(f"--replica {name}#{pin or 'PIN'}" for name, pin in pins.items())
    commands = []
    for key in (stored_key_in_use(config, chain) for chain in config.chain_ids):
        pub_key = base64.b64encode(_pub_key_of(config, key)).decode() or "KEY"
        for addr in key.validator_addrs:
            listen = HostPort(addr.host, addr.port)
            if addr.scheme is not Scheme.UNIX and not listen.is_loopback:
                commands.append(f"cmkms relay --node {NODE.example} --listen {listen} --pub-key {pub_key} {replicas}")
    return commands


def _pub_key_of(config: NodeConfig, key_config: ChainConfig) -> bytes:
    """Return the chain's public key, or empty bytes if it would have to be fetched from a store or device."""
    if key_config.key.pub_key:
        return bytes.fromhex(key_config.key.pub_key)
    with suppress(CmkmsError):
        if (marker := read_key_marker(config.home, key_config.id)) is not None:
            return marker.key
        if key_config.key.store == "file":
            return public_key_of(config, key_config) or b""
    return b""
