"""Runs one `Replica` on the event loop: its connections to the others, its timers, and its stop.

It never decides what is signed, and never delays a stop for longer than its own limits.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import random
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from cmkms import __version__
from cmkms.cluster.peers.link_status import PeerJournal
from cmkms.cluster.peers.messages import HelloMember, Message, NodeInfo, Report, Shares
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.peers.session import until_next
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.cluster.terms import FileTermStore
from cmkms.cluster.timing import Timing
from cmkms.common.reports import NodeSeen
from cmkms.config.model import NodeConfig, Peer
from cmkms.core.guard.status import GuardPhase
from cmkms.core.membership.signed_statements import signs
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.keys.derived_identities import authority_of
from cmkms.keys.identity import Identity
from cmkms.monitoring.logs import ChainsLog, Log
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.status import LeaseStatus, PeerStatus
from cmkms.replica.daemon.opening import OpenedChains
from cmkms.replica.home.guard_status import peer_statuses
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.replica.replica import HEARTBEAT_SECONDS, Replica
from cmkms.replica.rotation.keys import KeyHome
from cmkms.signing.shares.recipients import SharingPorts
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.shares.store import ShareStore

if TYPE_CHECKING:
    from cmkms.monitoring.metrics import Metrics

_BOOT_BYTES: Final = 16
FINISH_SECONDS: Final = 0.3
"""How long a stopping replica waits for pending signatures, which take a millisecond."""
HAND_OVER_SECONDS: Final = 0.5
"""How long it waits for the next leader: one election, and the replicated state that the leader needs first."""
_POLL_SECONDS: Final = 0.002
REPORT_SECONDS: Final = 1.0
"""How often the status pages of the others receive this replica's requests."""


def boottime() -> float:
    """Seconds since the machine started, including sleep. Leases are measured by them."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class ProcessView(Protocol):
    """What the process knows about this replica's surroundings."""

    key_home: KeyHome

    def node_info(self) -> NodeInfo:
        """Return the process's part of the report to the other replicas."""

    def count_nodes(self) -> int:
        """Return the number of connections to nodes that are in use."""

    def seen(self, chain_id: ChainId) -> tuple[NodeSeen, ...]:
        """Return the state of the nodes of a chain, as seen from here."""


class ReplicaRunner:
    """One replica of several, from `start` to `stop`."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        opened: OpenedChains,
        observer: Metrics,
        fatal: Callable[[BaseException], None],
        process: ProcessView,
        recent: RecentRequests,
    ) -> None:
        """`fatal` ends the process. A chain that fails to start is added to `opened.errors`."""
        log: Log = ChainsLog()
        self._config = config
        self._recent = recent
        self._loop = asyncio.get_running_loop()
        self._timing = Timing.of(config.default_ttl_seconds)
        self._timers: list[asyncio.TimerHandle] = []
        boot = os.urandom(_BOOT_BYTES)
        info = ReplicaInfo(
            config.id,
            hashlib.sha256(identity.public_key).digest(),
            tuple(HelloMember(peer.id, peer.pin or "") for peer in config.peers),
            config.default_ttl_seconds,
            boot,
            __version__,
            frozenset(chain.id for chain in config.chains) - {chain.files.key_id for chain in opened.chains},
        )
        ports = Environment(
            send=self._send,
            call_soon=self._loop.call_soon,
            timer=self.later,
            clock=boottime,
            wall=time.time,
            terms=FileTermStore(config.home.data_dir / "@term", lambda why: log.warning("election file", trouble=why)),
            random=random.SystemRandom(),
            log=log,
            observer=observer,
            nodes=process.count_nodes,
            seen=process.seen,
            contacts=lambda: self.network.contacts,
            node_info=process.node_info,
            report=lambda member, reported: recent.heard(member, reported.sync_seconds, reported.events),
            lost=recent.lost,
            # Not immediately, because it may close the connection that brought the news.
            signing=lambda identities: self._loop.call_soon(lambda: self.network.set_signers(identities)),
        )
        sharings: list[Sharing] = []
        for key_id, store in opened.shares.items():
            with opened.errors.catching(key_id):
                sharings.append(self._sharing(key_id, store, config.peers, log))
        chains = tuple(chain for chain in opened.chains if chain.config.id not in opened.errors)
        self.replica: Final = Replica(
            info, ports, signs(identity.seed), process.key_home, chains, tuple(sharings), opened.errors.catching
        )
        # A new machine has only the key in use, so that key's authority must come first and certify this replica.
        in_use = [keys.in_use for chain in config.chain_ids if (keys := self.replica.key_rotation.keys(chain))]
        authorities = (authority_of(chain.key) for chain in dict.fromkeys([*in_use, *self.replica.chains.values()]))
        self.network = PeerNetwork(
            config.id,
            identity,
            config.peers,
            config.raft_addr,
            boot,
            self.replica,
            PeerJournal(log),
            fatal,
            TrustOnFirstUse(config.home, tuple(authority for authority in authorities if authority is not None)),
            config.removed,
            lambda: any(not sharing.is_whole for sharing in self.replica.sharings.values()),
        )

    async def start(self) -> None:
        """Listen for the others, and connect to them. Raises OperatorError, UnavailableError."""
        await self.network.start()
        self._repeat(self._timing.tick, self.replica.tick)
        self._repeat(HEARTBEAT_SECONDS, self.replica.run_periodic)
        self._repeat(REPORT_SECONDS, self._report)

    async def hand_over(self) -> None:
        """Finish pending signatures and transfer the leadership. The new leader answers what is still pending then."""
        replica = self.replica
        replica.close()
        await _until(lambda: not replica.busy, FINISH_SECONDS)
        if replica.resign():
            await _until(lambda: replica.others.leader()[0] not in {"", self._config.id}, HAND_OVER_SECONDS)
        await _until(lambda: not any(chain.signer.waiting for chain in replica.chains.values()), FINISH_SECONDS)

    async def stop(self) -> None:
        """Say goodbye to the others and close the connections."""
        for timer in self._timers:
            timer.cancel()
        await self.network.stop()

    def later(self, delay: float, callback: Callable[[], None], /) -> asyncio.TimerHandle:
        return self._loop.call_later(delay, callback)

    # -------------------------------------------------------------------------------------------------------- status

    @property
    def lease(self) -> LeaseStatus | None:
        """The leader, as far as this replica knows."""
        leader, term = self.replica.others.leader()
        if not leader:
            return None
        known = self.replica.leadership.lease
        remaining = known.until - boottime() if known is not None and known.holder == leader else 0.0
        return LeaseStatus(leader, term, round(max(0.0, remaining), 3))

    def address_of(self, member: str) -> str:
        """Return the address of a replica, which need not be in the peer list; empty if it is not known."""
        addresses = {link.id: link.address for link in self.network.statuses()}
        return (addresses | {peer.id: str(peer.addr) for peer in self._config.peers}).get(member, "")

    def peers(self) -> tuple[PeerStatus, ...]:
        """Return the other replicas. Omits removed ones that are still in a peer list."""
        signing = self.replica.signing
        links = [link for link in self.network.statuses() if link.connected or link.id in signing or not signing]
        return peer_statuses(links, self.replica.others)

    def machines(self) -> dict[str, Any]:
        """Return the members of each chain with their identities, and the line of each replica, as values for JSON."""
        signing = {
            key_id: {member.id: member.identity.hex() for member in chain.roster.members}
            for key_id, chain in self.replica.chains.items()
            if chain.roster is not None
        }
        troubles = {
            key_id: {part.replica: part.guard for part in chain.availability.parts if part.guard}
            for key_id, chain in self.replica.chains.items()
        }
        return {
            "ok": True,
            "me": self._config.id,
            "signing": signing,
            "troubles": troubles,
            "listed": [str(peer) for peer in self._config.peers],
            "lines": self.network.lines() | {peer.id: str(peer) for peer in self._config.peers},
            "older": self.network.older_releases,
            "catching_up": self.replica.others.cut_off or bool(self.replica.key_rotation.ineligible),
            "cut_off": self.replica.others.cut_off,
            "others_sign": any(
                claim.phase is GuardPhase.ARMED for other in self.replica.others for claim in other.guards.values()
            ),
            "unreached": {link.id: link.detail for link in self.network.statuses() if link.detail},
        }

    # -------------------------------------------------------------------------------------------------------- inside

    def share(self, key_id: KeyId, store: ShareStore, peers: tuple[Peer, ...]) -> Sharing:
        """Generate one more key in shares. `peers` is the approved list, which may have changed since the start."""
        sharing = self.replica.sharings[key_id] = self._sharing(key_id, store, peers, ChainsLog())
        for other in self.replica.others:
            sharing.peer_up(other.member, other.identity)
        return sharing

    def _sharing(self, key_id: KeyId, store: ShareStore, peers: tuple[Peer, ...], log: Log) -> Sharing:
        ports = SharingPorts(
            send=lambda member, data: self._send(member, Shares(key_id, data)),
            clock=boottime,
            wall=time.time,
            random=os.urandom,
            log=log,
        )
        listed = SavedPeers(self._config.id, {peer.id: peer.identity for peer in peers}, store)
        sharing = Sharing(key_id, listed, store, ports, self._config.renew_seconds)
        sharing.recovery_key = self._config.recovery_key
        return sharing

    def _repeat(self, seconds: float, job: Callable[[], None]) -> None:
        """Run `job` at this interval. Missed runs are not repeated."""
        slot = len(self._timers)

        def run() -> None:
            job()
            self._timers[slot] = self.later(until_next(seconds, self._loop.time()), run)

        self._timers.append(self.later(until_next(seconds, self._loop.time()), run))

    def _report(self) -> None:
        self.network.write_contacts()
        report = Report(self._recent.sync_seconds[self._config.id], self._recent.take_unsent())
        for member in self.replica.others.names:
            self._send(member, report)

    def _send(self, member: str, message: Message) -> bool:
        return self.network.send(member, message)


async def _until(done: Callable[[], bool], seconds: float) -> None:
    """Wait until a condition is true, but not for longer than this."""
    deadline = time.monotonic() + seconds
    while not done() and time.monotonic() < deadline:  # noqa: ASYNC110 - many things may make it so; it is short
        await asyncio.sleep(_POLL_SECONDS)
