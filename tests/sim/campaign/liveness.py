"""Liveness checker: verifies that nodes are served whenever a stable majority of replicas exists.

Stability is determined from the simulated hosts, links and disks, never from a replica's own view. The checker also
compares each replica's reported status with how it actually handles requests.
"""

from itertools import combinations
from math import inf

from cmkms.cluster.peers.session import SILENCE_SECONDS
from cmkms.cluster.timing import Timing
from cmkms.replica.key.queries import can_sign, situation
from tests.sim.cluster.hosts import TTL_SECONDS

_TIMES = Timing.of(TTL_SECONDS)

SETTLE_SECONDS = 2.0
"""How long a majority must be up and connected before it is expected to respond."""

BUDGET_SECONDS = round(SILENCE_SECONDS * 1.25 + _TIMES.election_max + 8 * _TIMES.stagger + 0.3, 2)
"""Response deadline for a stable majority while the other replicas are faulty.

In the worst case, the leader is among the faulty replicas and has gone silent in one direction. Its session must then
time out, the election may take a few attempts, and the pending request must be rerouted (0.3 s).
"""

CALM_BUDGET_SECONDS = 0.25
"""Response deadline when all replicas are healthy: two round trips, a sync and a leadership transfer."""

TOLD_SECONDS = 0.3
"""Time for a peer's status to arrive: one heartbeat plus network delay."""

PASSED_ON_SECONDS = 1.3
"""Time for a peer's status to arrive through a third replica, which relays it once a second."""

LOOK_SECONDS = 0.05
_SLOW_WAY = 0.05
_SLOW_SYNC = 0.02
"""Link and disk delays above these values, in seconds, count as faults."""


class LivenessChecker:
    """Checks liveness, status accuracy and lease exclusivity every `LOOK_SECONDS`."""

    def __init__(self, world):
        self._world = world
        self._since = {}
        self._overdue = set()
        self._open = {}
        """The last time that each group could not decide a request without a guard outside the group."""
        self._stretches = {}
        self._size = len(world.cluster.hosts)
        self._said = {}
        """Whether each process reports that it can sign, and since when."""
        self._judged = set()
        self._slow_at = 0.0
        self.slowest = 0.0
        """The slowest response from a stable majority so far, as a fraction of its deadline."""

    def begin(self):
        self._look()

    def _look(self):
        world = self._world
        world.cluster.events.later(LOOK_SECONDS, self._look)
        leaders = [process.host.name for process in world.cluster.running if _holds_exclusively(process)]
        if len(leaders) > 1 and not world.clocks_lie:
            world.cluster.judge.condemn(f"{' and '.join(leaders)} hold the lease at one moment")
        sound = [process for process in world.cluster.running if self._is_sound(process)]
        lost = {pair: self._lost(*pair) for pair in combinations(sound, 2) if self._are_connected(*pair)}
        since = {}
        for size in {self._size // 2 + 1, self._size}:
            for group in map(frozenset, combinations(sound, size)):
                pairs = [pair for pair in lost if group.issuperset(pair)]
                if len(pairs) == size * (size - 1) // 2:
                    since[group] = max([self._since.get(group, world.now), *(lost[pair] for pair in pairs)])
        self._since = since
        says = {process: can_sign(process.open_key) for process in world.cluster.running if not process.stopped}
        before = self._said
        self._said = {
            process: before[process] if process in before and before[process][0] == can else (can, world.now)
            for process, can in says.items()
        }
        links = world.cluster.links
        hosts = world.cluster.hosts.values()
        if links.slow or links.strays.late or any(host.sync_seconds[1] > _SLOW_SYNC for host in hosts):
            self._slow_at = world.now
        for sentry in world.cluster.sentries:
            for asked in sentry.asked[-5:]:
                self._hold_to_its_word(sentry, asked)
            asked = sentry.waiting
            if asked is not None and asked.of is not None:
                self._hold_to_it(sentry.name, asked, asked.of)

    def _hold_to_its_word(self, sentry, asked):
        """Report a replica whose status contradicts how it handled a request."""
        now = self._world.now
        judge = self._world.cluster.judge
        says, since = self._said.get(asked.of, (None, now))
        if says is None or id(asked) in self._judged or since > asked.tried_at - 1.0:
            return
        name = asked.of.host.name
        health = asked.of.health()
        if asked.answer is not None:
            others = asked.of.open_key.guards.others
            is_heard = others.leader()[0] in {name, *others.names}
            if now < asked.answered_at + (TOLD_SECONDS if is_heard else PASSED_ON_SECONDS):
                return
            self._judged.add(id(asked))
            # A peer that has since left may have been needed, in which case the replica could sign only briefly.
            lately = now - asked.answered_at + TOLD_SECONDS
            is_lonelier = any(
                others.get(other.member) is None and others.clock() - other.heard < lately
                for other in asked.of.open_key.availability._last_reports.values()
            )
            if asked.signed and not says and not asked.answer.replayed and not is_lonelier:
                judge.condemn(f"{name} signs, and says that it cannot: {health.verdict.why}")
        elif asked is sentry.waiting and now > max(asked.tried_at, self._slow_at) + self._budget(asked, (asked.of,)):
            # The leader counts only directly connected peers, and two of three may not be able to decide an old vote.
            reported = situation(asked.of.open_key)
            leader = reported.leader or name
            heard = {leader, *reported.hears.get(leader, ())}
            answering = [part.replica for part in health.participants if not part.guard and part.replica in heard]
            if says and judge.decidable(asked.sign_bytes, answering):
                judge.condemn(f"{name} says that it can sign, and {sentry.name} has waited for too long")

    def _hold_to_it(self, node, asked, of):
        now = self._world.now
        for group, since in self._since.items():
            budget = CALM_BUDGET_SECONDS if len(group) == self._size else self._budget(asked, group)
            last_open = self._open.get((id(asked), group), 0.0)
            owed = now - max(asked.tried_at, since + SETTLE_SECONDS, self._world.excused_until, last_open)
            if of not in group or owed <= 0 or asked.answer is not None:
                continue
            if not self._world.cluster.judge.decidable(asked.sign_bytes, [process.host.name for process in group]):
                self._open[id(asked), group] = now
                continue
            self.slowest = max(self.slowest, owed / budget)
            if owed > budget and id(asked) not in self._overdue:
                self._overdue.add(id(asked))
                names = ", ".join(sorted(process.host.name for process in group))
                self._world.cluster.judge.condemn(
                    f"{node} waits at {of.host.name} for {now - asked.tried_at:.2f} s, and {names} "
                    f"have been up and connected for {now - since:.2f} s"
                )

    def _budget(self, asked, group):
        """Return `BUDGET_SECONDS`, plus what a recent slow write on a group's own disks adds to its timeouts."""
        write = max(
            (seconds for process in group if (seconds := process.ports.recent.writes.local.high) < inf), default=0.0
        )
        stretch = Timing.of(TTL_SECONDS, write=write).election_max - _TIMES.election_max
        # A timeout that is already running stays as it is when the write is forgotten.
        self._stretches[id(asked), group] = longest = max(stretch, self._stretches.get((id(asked), group), 0.0))
        return BUDGET_SECONDS + longest

    def _is_sound(self, process):
        host = process.host
        quick = host.sync_seconds[1] <= _SLOW_SYNC
        return not process.stopped and quick and self._world.armed(host.name) and host.name not in self._world.broken

    def _are_connected(self, one, other):
        links = self._world.cluster.links
        ways = links.ways(one.host.name, other.host.name)
        slow = links.slow
        late = links.strays.late
        if (slow or late) and any(max(slow.get(way, (0.0, 0.0))[1], late.get(way, 0.0)) > _SLOW_WAY for way in ways):
            return False
        return not any(links.is_cut(way) for way in ways)

    def _lost(self, one, other):
        return self._world.disturbed.get(frozenset((one.host.name, other.host.name)), 0.0)


def _holds_exclusively(process):
    """Return True within the part of a lease that the followers honor. They may not have measured what stretched it."""
    election = process.replica.leadership.election
    stretched_by = election.timing.lease - TTL_SECONDS
    return not process.stopped and election.leads(process.host.clock() + max(0.0, stretched_by))
