"""What faults are given: the cluster, who is beyond repair, and how to make something pass again.

It keeps the campaign within what is promised: never more guards lost for good than a minority, and no guard rolled back
but where the others have seen more.
"""

from collections import Counter

from cmkms.core.guard.status import GuardPhase
from tests.support.votes import CHAIN

LONGEST_DOWN_SECONDS = 5.0
"""Longer than any fault leaves a replica down by itself."""


class World:
    """One cluster under faults. `on`: new ones strike; `quiet_until`: none does before that."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.on = True
        self.quiet_until = 0.0
        self.struck = Counter()
        self.broken = set()
        """Replicas whose guard will not answer again, whatever is healed."""
        self.replaced = set()
        """Of these, those for which an operator has a new guard waiting."""
        self.away = set()
        """Replicas whose machine has to be repaired: no supervisor starts them."""
        self.clocks_lie = False
        """Whether a lease may be believed in twice: a clock stood still or ran wrong, or a term was forgotten."""
        self.excused_until = 0.0
        """A change of roster holds requests for a while."""
        self.images = {}
        """Old images of guards, with the sequence number in them."""
        self.disturbed = {}
        """When the connection between two replicas was lost last."""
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

    # --------------------------------------------------------------------------------------------------------- choice

    def some(self, random):
        """One replica that runs, the lease holder more often than the others; empty if none does."""
        names = [process.host.name for process in self.cluster.running]
        holder = self.cluster.holder
        chance = random.random()
        chosen = random.choice(names) if names else ""
        return holder if holder and chance < 0.4 else chosen

    def some_to_break(self, random):
        """One whose guard may be lost for good, so that the others are still a majority; it counts as broken now."""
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
        """Who is in the newest roster that any replica follows: fewer than all, after some changes."""
        rosters = [process.chain.roster for process in self.cluster.running if process.chain.roster is not None]
        newest = max(rosters, key=lambda roster: roster.number, default=None)
        return set(self.names) if newest is None else {member.id for member in newest.members}

    def process_of(self, name):
        return self.cluster.hosts[name].process

    def armed(self, name):
        """Whether its guard answers for the newest roster that any guard answers for."""
        chains = {process.host.name: process.chain for process in self.cluster.running}
        armed = {
            name: chain.guards.claim.roster_id
            for name, chain in chains.items()
            if chain.guard.phase is GuardPhase.ARMED
        }
        newest = max((roster_id.number for roster_id in armed.values()), default=0)
        return name in armed and armed[name].number == newest

    @property
    def all_are_well(self):
        """Whether every guard answers, nothing is disturbed, and the chain has begun."""
        links = self.cluster.links
        disturbed = links.cut or links.slow or links.strays.late or self.broken or self.replaced
        return not disturbed and bool(self.cluster.judge.signed) and all(self.armed(name) for name in self.names)

    # ------------------------------------------------------------------------------------------------------ and after

    def supervise(self):
        """Whatever is down for long, for whatever reason, is started again; a write to die in is not waited for."""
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
        """Go on with a fault: until then it lasts."""

        def go_on():
            self._lasting -= 1
            job()

        self._lasting += 1
        self.cluster.events.later(seconds, go_on)

    @property
    def passed(self):
        """Whether all that struck has come to its end."""
        return not self._lasting

    def start_again(self, name):
        """As a supervisor does: until it runs, or has died of something new."""
        host = self.cluster.hosts[name]
        if host.process is None:
            self.tell(name, "starts")
            is_disabled = host.home.fuse_file(CHAIN).exists()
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
    """Ways in a few words: those cut in both directions as one."""
    both = sorted({tuple(sorted(way)) for way in ways if way[::-1] in ways})
    single = sorted(way for way in ways if way[::-1] not in ways)
    return ", ".join([f"{one} -- {other}" for one, other in both] + [f"{one} -> {other}" for one, other in single])
