"""The composition root, which builds a replica from its configuration, keys and ports.

The daemon and the simulator both call `build_replica`, so the simulation exercises the production wiring.
"""

import hashlib
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, NamedTuple

from cmkms import __version__
from cmkms.cluster.peers.messages import (
    BOOT_ID_BYTES,
    DelayReport,
    HelloMember,
    Message,
    Report,
    Shares,
    TimingReport,
    VitalsReport,
)
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.timing import Timing
from cmkms.common.reports import Delays, Timings
from cmkms.config.model import NodeConfig
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.names import KeyId
from cmkms.keys.derived_identities import authority_of
from cmkms.keys.identity import Identity
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.peer_dispatcher import PeerDispatcher
from cmkms.replica.periodic import PeriodicWork
from cmkms.replica.ports import NetworkSetup, PeerLinks, Ports, ReplicaInfo, Send
from cmkms.replica.replica import HEARTBEAT_SECONDS, Replica
from cmkms.replica.signing_messages import SigningMessages
from cmkms.signing.shares.dealing_policy import SharingPorts
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.shares.store import ShareStore

REPORT_SECONDS: Final = 1.0
"""How often this replica sends its recent requests to its peers, for display on their status pages."""


class Keys(NamedTuple):
    """A replica's key material."""

    identity: Identity
    """The identity key that authenticates the replica to its peers."""
    loaded: Sequence[LoadedKey]
    """The consensus keys."""
    shares: Mapping[KeyId, ShareStore]
    """The key share stores. A chain can have one without a loaded key, for example before the DKG has run."""
    never_signed: Container[str]
    """The keys that, according to the operator, have never signed."""


class Assembly(NamedTuple):
    """A replica and its peer network, before the network starts listening."""

    replica: Replica
    network: PeerNetwork


def build_replica(
    config: NodeConfig, keys: Keys, ports: Ports, isolate: Callable[[KeyId], AbstractContextManager[object]]
) -> Assembly:
    """Build a replica, open its guards and schedule its timers.

    Each key is opened inside `isolate(key_id)`, which may suppress an error so that the other keys can still start.
    """
    identity = hashlib.sha256(keys.identity.public_key).digest()
    boot = ports.random.randbytes(BOOT_ID_BYTES)
    info = ReplicaInfo(config.id, identity, peer_list(config), config.default_ttl_seconds, boot, __version__)

    # The network delivers messages to the replica, so it is created last. Until then there are no peers to send to.
    def send(member: str, message: Message) -> bool:
        return network.send(member, message)

    def set_members(identities: Mapping[str, frozenset[bytes]]) -> None:
        # Deferred, because this may close the connection that delivered the membership change.
        ports.environment.call_soon(lambda: network.set_signers(identities))

    replica = Replica(info, ports, PeerLinks(send, set_members, lambda: network.contacts), signs(keys.identity.seed))
    for key_id, store in keys.shares.items():
        with isolate(key_id):
            replica.add_sharing(build_sharing(config, key_id, store, ports, send))
    for loaded in keys.loaded:
        key_id = loaded.config.id
        have_shares_failed = key_id in keys.shares and key_id not in replica.sharings
        if not have_shares_failed:
            with isolate(key_id):
                replica.open_key(loaded, never_signed=key_id in keys.never_signed)
        is_unsplit = key_id in replica.sharings and replica.sharings[key_id].is_whole
        has_failed_to_open = key_id not in replica.keys
        if is_unsplit and has_failed_to_open:
            del replica.sharings[key_id]  # Only a key that is being served can be split.
    replica.start(key.id for key in config.chains)

    signing = SigningMessages(replica.keys, replica.key_rotation, replica.rollbacks, send)
    dispatcher = PeerDispatcher(replica, signing, ports)
    periodic = PeriodicWork(replica, ports)
    network: PeerNetwork = ports.network(
        NetworkSetup(dispatcher, boot, authorities_of(config, replica), partial(_has_shares, replica))
    )
    ports.every(Timing.of(config.default_ttl_seconds).tick, partial(_tick, periodic, network))
    ports.every(HEARTBEAT_SECONDS, periodic.heartbeat)
    ports.every(REPORT_SECONDS, partial(_report_requests, replica, network, ports))
    return Assembly(replica, network)


def peer_list(config: NodeConfig) -> tuple[HelloMember, ...]:
    return tuple(HelloMember(peer.id, peer.pin or "") for peer in config.peers)


def build_sharing(config: NodeConfig, key_id: KeyId, store: ShareStore, ports: Ports, send: Send) -> Sharing:
    """Build the key share manager for one key, using the peer list in `config`."""
    was_whole_at_start = any(epoch.is_whole for epoch in store.epochs)

    def on_key(is_new: bool) -> None:
        if was_whole_at_start:
            ports.supervisor.key_split()
        else:
            ports.supervisor.key_generated(key_id, is_new=is_new)

    sharing_ports = SharingPorts(
        send=lambda member, data: send(member, Shares(key_id, data)),
        clock=ports.environment.clock,
        wall=ports.environment.wall,
        random=ports.random.randbytes,
        log=ports.environment.log,
        save_peers=ports.supervisor.save_peers,
        on_key=on_key,
        on_dealt=ports.supervisor.note,
    )
    saved_peers = SavedPeers(config.id, {peer.id: peer.identity for peer in config.peers}, store)
    sharing = Sharing(key_id, saved_peers, store, sharing_ports, config.renew_seconds)
    sharing.recovery_key = config.recovery_key
    return sharing


def authorities_of(config: NodeConfig, replica: Replica) -> tuple[Identity, ...]:
    """Return the certificate authorities derived from the consensus keys, in order of preference."""
    # The first authority certifies this replica. It must be a current key's, because a new host has no other key.
    keys_by_chain = (replica.key_rotation.keys(chain_id) for chain_id in config.chain_ids)
    current_keys = [keys.in_use for keys in keys_by_chain if keys is not None]
    other_keys = [key for key in replica.keys.values() if key not in current_keys]
    authorities = (authority_of(key.consensus_key) for key in (*current_keys, *other_keys))
    return tuple(authority for authority in authorities if authority is not None)


def _has_shares(replica: Replica) -> bool:
    return any(not sharing.is_whole for sharing in replica.sharings.values())


def _tick(periodic: PeriodicWork, network: PeerNetwork) -> None:
    """Run the election's timers. When the lease is stretched, the peers may also stay silent for longer."""
    timing = periodic.adapt_timing(network.sessions)
    network.patience = timing.stretch
    periodic.tick()


def _report_requests(replica: Replica, network: PeerNetwork, ports: Ports) -> None:
    """Send the peers the requests and measurements since the last call.

    No request may be left out, because the peers would count a precommit that they never hear of as a missed block.
    """
    network.settle_contacts()
    ports.recent.backlog.flush()
    events, delays, timings = ports.recent.unsent.take_report()
    vitals = VitalsReport(ports.recent.writes.stall_seconds(replica.others.me), ports.recent.unsent.take_reaches())
    messages: list[Message] = []
    if timings != Timings():
        messages.append(TimingReport(timings))
    if delays != Delays():
        messages.append(DelayReport(delays))
    messages.append(Report(ports.recent.writes.sync_seconds[replica.others.me], events))
    if vitals.slow_write or vitals.reaches:
        messages.append(vitals)
    for message in messages:
        for member in replica.others.names:
            network.send(member, message)
    if ports.recent.unsent.has_requests:  # They did not all fit in one report.
        ports.environment.call_soon(partial(_report_requests, replica, network, ports))
