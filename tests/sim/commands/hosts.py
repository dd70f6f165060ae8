"""A host with a real home directory, and the replica that runs in it on the simulator's clock and network."""

import shutil
import time
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from cmkms import __version__
from cmkms.cluster.terms import FileTermStore
from cmkms.common.steps import finish
from cmkms.config.home import Home, HomeLock
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.record_file import readable_record
from cmkms.core.guard.record_format import GuardRecord
from cmkms.keys.identity import load_identity
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.assembly import Keys, build_replica
from cmkms.replica.commands.context import Context, NodeProblems
from cmkms.replica.commands.dispatch import dispatch
from cmkms.replica.control.server import respond
from cmkms.replica.home.key_loading import load_key, open_shares
from tests.sim.cluster.keyring import Keyring
from tests.sim.cluster.process import Process, _running
from tests.support.votes import CHAIN


class Snapshot(NamedTuple):
    """A home before the step with this number: its files, with None for a directory, and its guard's record."""

    step: int
    files: dict
    record: GuardRecord | None

    def has_guard_of(self, other):
        """Return True if both have the same record, apart from its sequence number, which every start advances."""
        ours, theirs = (record and replace(record, sequence=0) for record in (self.record, other.record))
        return ours == theirs


class Host:
    """A host, with the attributes that the simulator's `Process` and `Links` expect."""

    rate = 1.0
    lag = 0.0
    nodes = None
    besieged = True
    """Other signers do use the key here, so the log may say so."""

    def __init__(self, folder, name, events, random, rpc, trace):
        self.name = name
        self.home = Home(folder / name)
        self.memory = folder / f"{name}.shm"
        """Its `/dev/shm`, which holds the liveness markers."""
        self.memory.mkdir()
        self.events = events
        self.random = random
        self.rpc = rpc
        self.tell = partial(trace.tell, name)
        self.lines = []
        self.keyring = Keyring()
        self.disk = Disk()
        self.terms = FileTermStore(self.home.data_dir / "@term", self.tell)
        self.key = load_identity(self.home.identity_file)
        self.config = load_config(Flags(home=str(self.home.path)), {})
        self.files = load_key(self.config, self.config.chains[0]).files
        self.process = None
        self.powered = True

    def clock(self):
        return time.monotonic()

    def wall(self):
        return time.time()

    @property
    def record(self):
        return readable_record(self.files.path)

    def clear_memory(self):
        for marker in self.memory.iterdir():
            marker.unlink()

    def snapshot(self, step):
        paths = sorted(self.home.path.rglob("*"))
        return Snapshot(step, {path: None if path.is_dir() else path.read_bytes() for path in paths}, self.record)

    def restore(self, snapshot):
        shutil.rmtree(self.home.path)
        self.home.path.mkdir(mode=0o700)
        for path, content in snapshot.files.items():
            if content is None:
                path.mkdir(mode=0o700)
            else:
                path.touch(mode=0o600)
                path.write_bytes(content)


class Daemon(Process):
    """A replica that locks its home, and loads its keys and guards from there. It is also its handlers' `Process`."""

    def __init__(self, host, links):
        self.config = host.config
        with ExitStack() as resources:
            resources.enter_context(HomeLock(host.home, "cmkms start"))
            super().__init__(host, links, died=None)
            resources.callback(self.open_key.guard.close)
            self._resources = resources.pop_all()

    def end(self):
        self.alive = False
        self._resources.close()

    def answer(self, line):
        """Return the reply to a line from the control socket."""
        replies = []
        handle = partial(dispatch, Context(self.replica, self))
        with _running(self.loop):
            self.run(lambda: replies.append(finish(respond(line, handle, _reraise))))
        return replies[0]

    def status(self):
        yield
        return NodeStatus(self.host.name, __version__, 0.0, self.holds, chains=(self.chain_status(),))

    def keys_in_use(self):
        return {CHAIN: CHAIN}

    def load_errors(self):
        return {}

    def node_problems(self, _chain_id):
        return NodeProblems()

    def _ports(self):
        return replace(super()._ports(), liveness=LivenessMarker)

    def _build(self):
        (chain,) = self.config.chains
        shares = open_shares(self.config, chain.id)
        keys = Keys(self.host.key, [load_key(self.config, chain)], {chain.id: shares} if shares else {}, ())
        return build_replica(self.config, keys, self.ports, nullcontext)


def _reraise(_request, error):
    raise error
