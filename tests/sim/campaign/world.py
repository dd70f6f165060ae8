"""Shared state for fault injection: the cluster, the permanently broken replicas and scheduled recoveries.

It keeps a campaign within the fault model. At most a minority of guards are permanently lost, and a guard is rolled
back only if its peers have seen later writes.
"""

from collections import Counter

from cmkms.core.guard.status import GuardPhase
from tests.support.votes import CHAIN

LONGEST_DOWN_SECONDS = 5.0
"""When the supervisor restarts a replica. This exceeds the downtime that any single fault causes."""


class World:
    """A cluster under fault injection. New faults start only while `on` is set and `quiet_until` has passed."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.on = True
        self.quiet_until = 0.0
        self.struck = Counter()
        self.broken = set()
        """Replicas whose guards are permanently out of service, even after healing."""
        self.replaced = set()
        """The broken replicas that have a replacement guard waiting to join."""
        self.away = set()
        """Replicas whose hosts need repair, which the supervisor does not restart."""
        self.clocks_lie = False
        """Whether two leases may legitimately overlap, because a clock stopped or drifted, or a term was lost."""
        self.excused_until = 0.0
        """Liveness is not enforced before this time, because a membership change holds requests."""
        self.images = {}
        """Each replica's guard snapshot, with its sequence number."""
        self.disturbed = {}
        """When each pair of replicas last lost its connection."""
        self._down = {}
        self._lasting = 0

    @property
    def now(self):
        return self.cluster.events.now

    @property
    def names(self):
        return sorted(self.cluster.hosts)

    @property
    def most_broken(self):
        return (len(self.cluster.hosts) - 1) // 2

    def tell(self, who, what):
        self.cluster.story.tell(who, f"* {what}")

    # ---------------------------------------------------------------------------------------------------------- victims

    def some(self, random):
        """Pick a running replica, favoring the leader. Return an empty string if none is running."""
        names = [process.host.name for process in self.cluster.running]
        leader = self.cluster.leader
        chance = random.random()
        chosen = random.choice(names) if names else ""
        return leader if leader and chance < 0.4 else chosen

    def some_to_break(self, random):
        """Pick a replica whose guard can be lost without costing the majority, and mark it as broken."""
        if not self.cluster.activated:
            return ""
        left = [name for name in self.names if name not in self.broken] if len(self.broken) < self.most_broken else []
        members = self._members
        if len(members - self.broken) - 1 <= len(members) // 2:
            left = [name for name in left if name not in members]
        if not left:
            return ""
        name = random.choice(left)
        self.broken.add(name)
        return name

    @property
    def _members(self):
        """The members of the newest roster on any replica, which may be a subset of the hosts."""
        rosters = [process.open_key.roster for process in self.cluster.running if process.open_key.roster is not None]
        newest = max(rosters, key=lambda roster: roster.number, default=None)
        return set(self.names) if newest is None else {member.id for member in newest.members}

    def process_of(self, name):
        return self.cluster.hosts[name].process

    def armed(self, name):
        """Return True if this replica's guard is active in the newest roster that any guard is active in."""
        keys = {process.host.name: process.open_key for process in self.cluster.running}
        armed = {name: key.guards.report.roster_id for name, key in keys.items() if key.guard.phase is GuardPhase.ARMED}
        newest = max((roster_id.number for roster_id in armed.values()), default=0)
        return name in armed and armed[name].number == newest

    @property
    def all_are_well(self):
        """Whether every guard is active, the network is healthy and something has been signed."""
        links = self.cluster.links
        disturbed = links.cut or links.slow or links.strays.late or self.broken or self.replaced
        return not disturbed and bool(self.cluster.judge.signed) and all(self.armed(name) for name in self.names)

    # --------------------------------------------------------------------------------------------------------- recovery

    def supervise(self):
        """Restart any replica that has been down for `LONGEST_DOWN_SECONDS`, unless it is in `away`."""
        for name, host in self.cluster.hosts.items():
            since = self._down.pop(name, self.now)
            if host.process is None and name not in self.away:
                self._down[name] = since
                if self.now - since >= LONGEST_DOWN_SECONDS:
                    self.start_again(name)
        self.cluster.events.later(1.0, self.supervise)

    def call_soon(self, random, job, longest=3.0, least=0.06):
        self.later(random.uniform(least, longest), job)

    def later(self, seconds, job):
        """Schedule the next step of a fault, which counts as ongoing until then."""

        def go_on():
            self._lasting -= 1
            job()

        self._lasting += 1
        self.cluster.events.later(seconds, go_on)

    @property
    def passed(self):
        """Whether every injected fault has finished."""
        return not self._lasting

    def start_again(self, name):
        """Start a replica if it is down, retrying like a supervisor if it crashes during startup."""
        host = self.cluster.hosts[name]
        if host.process is None:
            self.tell(name, "starts")
            is_disabled = host.home.disabled_file(CHAIN).exists()
            self.cluster.start(name)
            if is_disabled and self.armed(name):
                self.cluster.judge.condemn(f"the guard of {name} was disabled, and answers after a restart")
            if host.process is None:
                self.later(0.5, lambda: self.start_again(name))

    def kill(self, name):
        if self.cluster.hosts[name].process is not None:
            self.cluster.kill(name)

    def cut(self, random, ways, longest=4.0):
        undo = self.cluster.links.block_for_now(ways)

        def restore():
            self.tell("network", "restores " + shown(ways))
            undo()

        self.tell("network", "cuts " + shown(ways))
        self.call_soon(random, restore, longest)


def shown(ways):
    """Format directed links for the trace, merging opposite directions into one entry."""
    both = sorted({tuple(sorted(way)) for way in ways if way[::-1] in ways})
    single = sorted(way for way in ways if way[::-1] not in ways)
    return ", ".join([f"{one} -- {other}" for one, other in both] + [f"{one} -> {other}" for one, other in single])
