"""A deterministic simulation of a whole cluster in virtual time: hosts, replicas, network links and nodes.

Guards, signing, activation and leader election all run the production code. The same seed always gives the same run.
"""

from functools import partial
from random import Random

from cmkms.config.home import Home
from cmkms.core.guard.status import GuardPhase
from cmkms.daemon.process import FINISH_SECONDS, HAND_OVER_SECONDS
from tests.sim.cluster.events import Events
from tests.sim.cluster.hosts import Host
from tests.sim.cluster.judge import Judge
from tests.sim.cluster.links import Links
from tests.sim.cluster.nodes import Chain, ValidatorNode
from tests.sim.cluster.parsing import read_members
from tests.sim.cluster.process import Process
from tests.sim.cluster.shares import split_among, watch_shares
from tests.sim.cluster.trace import Trace
from tests.sim.guard.disk import Killed
from tests.support.votes import CHAIN

POLL_SECONDS = 0.002


def _follows(replica, name):
    return replica.others.leader()[0] not in {"", name}


class Cluster:
    """A simulated cluster of `size` hosts, initially with no running processes."""

    def __init__(self, folder, size=3, *, seed=1, sentries=1, threshold=0):
        """Create the hosts. `threshold` is the key share threshold, or 0 to give each replica the whole key."""
        self.random = Random(seed)
        self.events = Events()
        self.lines = []
        self.story = Trace(self.events, f"{folder}/")
        names = tuple(f"node-{number}" for number in range(size))
        self.judge = Judge(names, self.story)
        self.hosts = {}
        for name in names:
            home = folder / name
            for part in (home, home / "data", home / "priv", home / "priv" / "born"):
                part.mkdir(mode=0o700, exist_ok=True)
            boot = self.random.uniform(100, 100_000)
            self.hosts[name] = Host(
                name,
                names,
                Home(home),
                self.events,
                Random(self.random.random()),
                self.judge.signature,
                self.lines,
                self.story.tell,
                boot,
            )
            self.hosts[name].disk.flushed = partial(self._flushed, self.hosts[name])
        self.judge.members_of = lambda name: read_members(self.hosts[name].home.activation_marker(CHAIN))
        if threshold:
            split_among({name: host.home for name, host in self.hosts.items()}, threshold)
        self.links = Links(self.hosts, self.events, Random(self.random.random()))
        self.chain = Chain()
        self.sentries = [
            ValidatorNode(
                f"sentry-{number}",
                self.hosts,
                self.events,
                Random(self.random.random()),
                self.chain,
                self.judge,
            )
            for number in range(sentries)
        ]

    # ---------------------------------------------------------------------------------------------------------- actions

    def start(self, *names):
        """Start the replicas on the named hosts, or on all hosts by default."""
        for name in names or tuple(self.hosts):
            host = self.hosts[name]
            assert host.process is None, f"{name} runs"
            try:
                host.powered = True
                host.process = process = Process(host, self.links, self._died)
                watch_shares(name, process.open_key, self.judge)
            except Killed:
                host.disk.kill()
            else:
                self.links.started(process)

    def kill(self, *names, machine=False):
        """Send SIGKILL. If `machine` is set, the host also vanishes from the network without closing connections."""
        for name in names:
            process = self.hosts[name].process
            assert process is not None
            self._died(process, machine=machine)

    def cut_power(self, *names, chance=lambda: False):
        """Cut the power to these hosts, losing unsynced data and liveness markers."""
        for name in names:
            self.hosts[name].powered = False
            if self.hosts[name].process is not None:
                self.kill(name, machine=True)
            self.hosts[name].disk.cut_power(chance)
            self.hosts[name].notes.clear()

    def stop(self, name):
        """Pause a replica, as SIGSTOP or a paused VM would."""
        self.process(name).stopped = True

    def resume(self, name):
        self.process(name).resume()

    def leave(self, name):
        """Send SIGTERM and wait for the process to exit."""
        self.begin_to_leave(name)
        assert self.run(2.0, until=lambda: self.hosts[name].process is None)

    def begin_to_leave(self, name):
        """Start a graceful shutdown, with the steps and timeouts of `cmkms/daemon/process.py`."""
        process = self.process(name)
        replica = process.replica

        def finish():
            self._when(process, lambda: not process.open_key.signer.node_request_count, FINISH_SECONDS, say_goodbye)

        def hand_over():
            heard = replica.resign()
            followed = partial(_follows, replica, name)
            self._when(process, followed if heard else lambda: True, HAND_OVER_SECONDS, finish)

        def say_goodbye():
            process.network.say_goodbye()
            self.events.later(0.0, lambda: self._died(process))

        def begin():
            replica.stop_accepting()
            self._when(process, lambda: not replica.has_pending_requests, FINISH_SECONDS, hand_over)

        process.run(begin)

    def _when(self, process, done, seconds, then):
        """Poll `done` within `process`, and call `then` once it is true or `seconds` have passed."""
        until = self.events.now + seconds

        def look():
            if done() or self.events.now >= until:
                then()
            else:
                process.later(POLL_SECONDS, look)

        look()

    def image(self, name):
        """Return a snapshot of a guard file's durable contents, for use with `roll_back`."""
        host = self.hosts[name]
        return bytes(host.disk.media[host.files.path].platter)

    def roll_back(self, name, image):
        """Restore a guard snapshot while its replica is stopped."""
        host = self.hosts[name]
        medium = host.disk.media[host.files.path]
        medium.platter[:] = medium.cache[:] = image
        self.judge.rolled_back(name)

    def disable(self, *names):
        """Disable these guards, as if their files had been deleted."""
        for name in names:
            self.process(name).open_key.guard.disable("its file is gone")

    def isolate(self, name):
        self.links.block(self.links.around(name))

    def heal(self):
        """Heal all temporary faults in links, processes, disks and clocks."""
        self.links.unblock(tuple(self.links.cut))
        self.links.slow.clear()
        self.links.strays.renewed.clear()
        self.links.strays.late.clear()
        for name, host in self.hosts.items():
            host.disk.kill_at = 0
            host.disk.full = False
            host.sync_seconds = (0.0, 0.0)
            host.wall_jump = 0.0
            if host.process is None:
                self.start(name)
            elif host.process.stopped:
                self.resume(name)
        for sentry in self.sentries:
            sentry.unreachable.clear()

    def run(self, seconds, *, until=lambda: False):
        return self.events.run(seconds, until=until)

    def _died(self, process, *, machine=False):
        if not process.alive:
            return
        process.end()
        process.host.process = None
        process.host.powered = not machine
        self.links.process_died(process, machine=machine)
        for sentry in self.sentries:
            if not machine:
                self.events.later(0.0005, partial(sentry.lost, process))

    def _flushed(self, host):
        host.wait_for_the_disk()
        stored = host.stored
        if stored is not None:
            self.judge.durable(host.name, stored)

    # ------------------------------------------------------------------------------------------------------- inspection

    def process(self, name):
        process = self.hosts[name].process
        assert process is not None, f"{name} does not run"
        return process

    @property
    def running(self):
        return [host.process for host in self.hosts.values() if host.process is not None]

    @property
    def leader(self):
        """The leader's name, or an empty string if there is no leader."""
        return next((process.host.name for process in self.running if process.holds and not process.stopped), "")

    @property
    def others(self):
        """All replicas except the leader."""
        return [name for name in self.hosts if name != self.leader]

    def others_than(self, name):
        return [other for other in self.hosts if other != name]

    @property
    def activated(self):
        return all(process.open_key.guard.phase is GuardPhase.ARMED for process in self.running) and len(
            self.running
        ) == len(self.hosts)

    # ------------------------------------------------------------------------------------------------------- shorthands

    def up(self):
        """Start all replicas and wait until they are active and have elected a leader."""
        self.start()
        assert self.run(10, until=lambda: self.activated and bool(self.leader)), self.lines
        self.run(0.5)
        return self

    def ask(self, request, *, sentry=0, within=10.0):
        """Send a request from a node and wait for the response."""
        asked = self.sentries[sentry].ask(request)
        assert self.run(within, until=lambda: asked.answer is not None), (self.lines[-20:], asked)
        return asked
