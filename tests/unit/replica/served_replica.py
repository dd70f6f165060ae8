"""A standalone replica with the daemon's node connections, RPC polling and reload, but with no timers.

Its clock stands still and no heartbeat runs unless a test asks for one, so nothing can make up for a missed report.
"""

import asyncio
import dataclasses
from contextlib import ExitStack
from functools import partial

from msgspec.structs import replace

from cmkms.config.key_reference import KeyReference
from cmkms.core.guard.decide import Accepted, AcceptRequest
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.daemon.chain_nodes import NodeServices
from cmkms.daemon.faults import ChainErrors, Faults
from cmkms.daemon.key_loader import Load
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.load_errors import LoadErrors
from cmkms.daemon.reload_plan import plan_reload
from cmkms.daemon.served_chains import ServedChains
from cmkms.daemon.shared_links import SharedLinks
from cmkms.keys.file import write_key_file
from cmkms.keys.identity import Identity
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.request_log import RequestLog
from cmkms.nodes.known_relays import KnownRelays
from cmkms.replica.assembly import Assembly
from cmkms.replica.home.guard_status import guard_status
from judge.wire import PingRequest
from tests.support.node_peers import Listener
from tests.support.votes import CHAIN, prevote
from tests.unit.replica.homes import activated_home
from tests.unit.replica.isolated_replica import IsolatedReplica


class ServedReplica(IsolatedReplica):
    """A replica whose guard has accepted a vote at height 1, and which serves `node`.

    Each of `later_keys` becomes another key of the same chain. `open_keys` has all of them, oldest first.
    """

    def __init__(self, folder, later_keys=()):
        config = activated_home(folder).config
        config.home.activation_marker(CHAIN).unlink()
        later = (_later_key(config, number, key) for number, key in enumerate(later_keys, start=2))
        config = dataclasses.replace(config, peers=config.peers[:1], chains=(*config.chains, *later))
        super().__init__(config, partial(LivenessMarker, folder=folder))
        self.open_keys = self.replica.keys_of(CHAIN)
        for key in self.open_keys:
            self.replica.begin_activation(key.key_id, NEVER_SIGNED, (config.id,))
        self.open_key = self.replica.keys[CHAIN]
        self._stack = ExitStack()
        self._bugs = []
        self._faults = faults = Faults(self.log, self._bugs.append)
        self._live = live = LiveConfig(config, lambda: config)
        identity = Identity.from_seed(bytes(32))
        log = self.log
        ports = self.ports
        self.links = links = SharedLinks(
            live.at_start.id, identity, faults, live.chains_at, KnownRelays(config.home, log)
        )
        services = NodeServices(identity, RequestLog(log, Metrics([CHAIN])), ports.recent, log, faults, links)
        assembly = Assembly(self.replica, None)
        self._served = ServedChains(live, assembly, ports, ports.nodes, LoadErrors(log), services, None)

    async def __aenter__(self):
        await self._served.start(ChainErrors())
        self.listener, self.node = await self.add_node()
        assert self.accepts(1)
        assert self.is_verified
        return self

    async def __aexit__(self, *_):
        await self._served.disconnect()
        for key in self.open_keys:
            key.close()
        self._stack.close()
        await asyncio.sleep(0)
        assert not self._bugs
        assert not self._faults.problems

    async def reload(self, **settings):
        loaded = [replace(key.loaded, config=replace(key.config, **settings)) for key in self.open_keys]
        wanted = tuple(key.config for key in loaded)
        plan = plan_reload(self._served.running((), ()), dataclasses.replace(self._live.current, chains=wanted))
        load = partial(Load, shares=None, share_store_failed=False, began_at_startup=False, never_signed=False)
        await self._served.apply(plan, {key.config.id: load(key) for key in loaded})
        await asyncio.sleep(0)  # Another task updates the links.

    async def list_node(self):
        """Add a node to the configuration, and return its listener, which has yet to accept the replica."""
        listener = self._stack.enter_context(Listener())
        await self.reload(validator_addrs=(*self.open_key.config.validator_addrs, listener.address))
        return listener

    async def add_node(self):
        listener = await self.list_node()
        return listener, await use_signer(listener)

    def accepts(self, height, key=None):
        """Ask the guard of `key`, or else of the first key, for a prevote. Return True if it accepts at once."""
        guard = (key or self.open_key).guard
        record = guard.record
        request = AcceptRequest(record.key_hash, record.roster_id, vote_sign_bytes(CHAIN, prevote(height).vote))
        return isinstance(guard.accept(request), Accepted)

    @property
    def verification(self):
        return guard_status(self.open_key.guard, self.open_key.filters).verification

    @property
    def is_verified(self):
        return self.verification.trust == "verified"


def _later_key(config, number, key):
    file = config.home.priv_dir / f"key-{number}.json"
    write_key_file(file, key)
    state_file = config.home.priv_dir / f"state-{number}.json"
    return replace(config.chains[0], id=f"{CHAIN}#{number}", key=KeyReference("file", str(file)), state_file=state_file)


async def use_signer(listener):
    """Accept the replica's connection and send a first request, as a node does. Return the node's end."""
    node = await listener.meet()
    await node.ask(PingRequest())
    await node.answer()
    return node
