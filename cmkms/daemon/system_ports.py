"""The production `Ports`: the event loop, system clocks and disk, mTLS to peers, and HTTP to nodes."""

import asyncio
import random
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from cmkms.cluster.peers.journal import PeerJournal
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.peers.session import until_next
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.cluster.terms import FileTermStore
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.names import ChainId, KeyId, number_of
from cmkms.daemon.chain_nodes import NodeServices
from cmkms.daemon.lifecycle import Lifecycle
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.rpc_polling import PolledNodes
from cmkms.monitoring.history import History
from cmkms.monitoring.history_log import KEYS
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.verdict import Severity
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.ports import Environment, KeyHome, NetworkSetup, NodeView, Ports
from cmkms.replica.rotation.files import retired_addresses

boottime: Final = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""Returns the seconds since boot, including time spent suspended. Leader leases use this clock."""


class Schedule:
    """Periodic jobs on the event loop. All chains depend on them, so an error in one terminates the process."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: list[tuple[float, Callable[[], None]]] = []
        self._timers: dict[int, asyncio.TimerHandle] = {}

    def add(self, seconds: float, job: Callable[[], None]) -> None:
        """Run `job` every `seconds` once `start` has been called. Missed runs are skipped."""
        self._jobs.append((seconds, job))

    def start(self) -> None:
        for number in range(len(self._jobs)):
            self._start_timer(number)

    def stop(self) -> None:
        for timer in self._timers.values():
            timer.cancel()

    def _start_timer(self, number: int) -> None:
        seconds, _ = self._jobs[number]
        delay = until_next(seconds, self._loop.time())
        self._timers[number] = self._loop.call_later(delay, self._run, number)

    def _run(self, number: int) -> None:
        _, job = self._jobs[number]
        job()
        self._start_timer(number)


class ProcessSupervisor:
    """The daemon's `Supervisor` implementation."""

    def __init__(self, config: LiveConfig, lifecycle: Lifecycle, history: History) -> None:
        self._config = config
        self._lifecycle = lifecycle
        self._history = history
        self.save_peers: Final = config.save_members

    def key_generated(self, key_id: KeyId, *, is_new: bool) -> None:
        # A chain's first key activates itself. A rotated key does not, because the rotation first asks the chain about
        # it.
        if is_new and number_of(key_id) == 1:
            self._config.generated_keys.add(key_id)
        self._config.reload_wanted.set()

    def key_split(self) -> None:
        self._lifecycle.restart()

    def renew_guard(self, key_id: KeyId, roster: Roster | None) -> None:
        self._lifecycle.lost_guards[key_id] = roster
        self._lifecycle.restart()

    def note(self, text: str) -> None:
        self._history.note(Severity.NOTE, text, KEYS)


def system_ports(  # noqa: PLR0913 - one argument per collaborator
    live: LiveConfig,
    lifecycle: Lifecycle,
    services: NodeServices,
    *,
    schedule: Schedule,
    keys: KeyHome,
    nodes: NodeView,
    metrics: Metrics,
    history: History,
) -> Ports:
    """Return the ports for a replica that runs on the current event loop."""
    loop = asyncio.get_running_loop()
    config = live.at_start
    log = services.log
    addresses: dict[ChainId, set[str]] = {}

    def network(setup: NetworkSetup) -> PeerNetwork:
        first_use = TrustOnFirstUse(config.home, setup.authorities)
        return PeerNetwork(
            config.id,
            services.identity,
            config.peers,
            config.raft_addr,
            setup.boot,
            setup.handlers,
            PeerJournal(log),
            lifecycle.fatal,
            setup.has_shares,
            first_use,
            config.removed,
        )

    def rpc(loaded: LoadedKey) -> PolledNodes:
        # All of a validator's keys share one address set, so that an older key recognizes a node that has a newer one.
        chain_id = loaded.config.chain_id
        if chain_id not in addresses:
            addresses[chain_id] = retired_addresses(config.home, chain_id)
        addresses[chain_id].add(loaded.key.address)
        return PolledNodes(loaded, addresses[chain_id], boottime)

    def synced(chain_id: ChainId, seconds: float) -> None:
        services.recent.record_write(chain_id, seconds)
        metrics.guard_fsync(chain_id, seconds)

    return Ports(
        environment=Environment(boottime, time.time, loop.call_later, loop.call_soon, log),
        every=schedule.add,
        random=random.SystemRandom(),
        disk=Disk(),
        terms=FileTermStore(
            config.home.data_dir / "@term",
            lambda reason: log.warning("cannot read or write the election term file", trouble=reason),
        ),
        liveness=LivenessMarker,
        keys=keys,
        network=network,
        rpc=rpc,
        nodes=nodes,
        supervisor=ProcessSupervisor(live, lifecycle, history),
        metrics=metrics,
        recent=services.recent,
        synced=synced,
    )
