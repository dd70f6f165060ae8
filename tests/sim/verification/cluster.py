"""The state of the search, and what several replicas do together. A group is a tuple of indexes into the hosts."""

from contextlib import suppress
from functools import cache
from itertools import combinations
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.roster import Plan
from cmkms.core.membership.rules import FIRST_BALLOT, RosterError
from cmkms.core.membership.signed_statements import Approval, Machine, MembershipProof
from cmkms.core.votes.hrs import HRS, NEVER
from tests.sim.roster.guards import propose
from tests.sim.verification import hosts
from tests.sim.verification.chain import Chain
from tests.sim.verification.hosts import Process, memoized
from tests.sim.verification.ledger import HANDED_OVER
from tests.support.guard_records import NOW
from tests.support.voters import member, sign, votes

NAMES = "abcde"
UNANNOUNCED = "without an export"
ANNOUNCED = "while the cluster has stopped"
"""The ways in which another signer can use the key."""
DISK = "disk"
MEMORY = "memory"
LOSSES = (DISK, MEMORY, HANDED_OVER)
"""How a guard comes to lack a vote: it is restored, or it gets the key by a reclaim or from a state file."""
COPIED = "copied"
"""Its home ran on another host, and was back on the first one before the liveness marker there had expired."""
MISLED = "misled"
"""While its clock was behind, a guard was shown a tip from before the vote's height began."""


class Signature(NamedTuple):
    """A vote that the key has signed."""

    hrs: HRS
    signer: object
    """The ID of the roster that signed it, `UNANNOUNCED` or `ANNOUNCED`."""
    was_split: bool = False
    """Whether two memberships could sign at the time (`World.is_split`)."""
    facts: frozenset = frozenset()
    """Pairs of a host's index and something that has happened to it while it lacked this vote."""

    def befell(self, group, *facts):
        return any(index in group and fact in facts for index, fact in self.facts)

    def noting(self, group, *facts):
        return self._replace(facts=self.facts | {(index, fact) for index in group for fact in facts})


class World(Struct, frozen=True, cache_hash=True):
    """`endpoints` includes a node that reports through the relay, and `files` numbers the next new guard file.

    `move` holds the group that last moved to other hosts, and the world that it left behind. `closed` pairs each host
    with the rosters that it has voted to end, and `revived` with those to which a restore has then returned it.
    """

    now: float
    chain: Chain
    endpoints: tuple
    hosts: tuple
    signatures: tuple = ()
    has_node: bool = True
    files: int = 1
    activation: int = 1
    move: tuple | None = None
    closed: frozenset = frozenset()
    revived: frozenset = frozenset()
    may_grow: bool = False

    @property
    def everyone(self):
        return tuple(range(len(self.hosts)))

    def with_host(self, index, host):
        return replace(self, hosts=(*self.hosts[:index], host, *self.hosts[index + 1 :]))

    def with_signature(self, signature):
        chain = replace(self.chain, votes=self.chain.votes | {signature.hrs})
        return replace(self, chain=chain, signatures=(*self.signatures, signature))

    def call(self, group, action, *arguments, among=()):
        """Run an action on each host of a group, with reports from `among`. Return the world and the results."""
        after = list(self.hosts)
        signatures = self.signatures
        results = []
        for index in group:
            peers = tuple([self.hosts[other].report for other in among if other != index])
            after[index], result, happened = hosts.run(after[index], action, *arguments, peers=peers)
            results.append(result)
            if happened:
                mark = after[index].record.hrs
                signatures = tuple(one.noting([index], *happened) if one.hrs > mark else one for one in signatures)
        return replace(self, hosts=tuple(after), signatures=signatures), results

    def run(self, action, *arguments, on=None, among=()):
        return self.call(on or self.everyone, action, *arguments, among=among)[0]

    def serving(self, *, has_node):
        return replace(self, has_node=has_node).run(Process.tick, has_node)

    def later(self, seconds):
        return replace(self.run(Process.idle, seconds), now=self.now + seconds)

    def stopped(self, group, seconds):
        """Stop a group's processes, and let time pass on all hosts."""
        before = self.run(Process.stop, on=group)
        world = before.later(seconds)
        for index in group:
            world = world.with_host(index, before.hosts[index].after_downtime(seconds))
        return world

    def noting_lag(self, group, responses):
        behind = [index for index in group if self.hosts[index].wall < self.now]
        tips = behind and [one.shown.newest for one in responses if isinstance(one.shown, ChainObservation)]
        if not tips:
            return self
        noted = (one.noting(behind, MISLED) if min(tips) < one.hrs.height - 1 else one for one in self.signatures)
        return replace(self, signatures=tuple(noted))

    def is_revived(self, group):
        """Whether the group is under its roster only because one of its hosts was restored to before a change."""
        return any((index, self.hosts[group[0]].roster.id) in self.revived for index in group)

    def is_split(self, group):
        """Whether a restore lets the group sign apart from a roster that it missed, or lets others sign without it."""
        ours = self.hosts[group[0]]
        known = {ours.roster.id, *(proof.before.id for proof in ours.membership.proofs)}
        if self.is_revived(group) and any(host.roster.id not in known for host in self.hosts):
            return True
        others = {host.roster for host in self.hosts if host.roster.id != ours.roster.id}
        active = {roster: [index for index in self.everyone if self._is_active(index, roster)] for roster in others}
        quorums = [members for roster, members in active.items() if len(members) >= roster.needed]
        return any(self.is_revived(group) or self.is_revived(members) for members in quorums)

    def _is_active(self, index, roster):
        return self.hosts[index].record.armed and self.hosts[index].roster == roster


@cache
def groups(count):
    """Return every group of `count` hosts, largest first."""
    return [group for size in range(count, 0, -1) for group in combinations(range(count), size)]


def names(group):
    return "".join(NAMES[index] for index in group)


@memoized
def connected(world, group):
    """Let a group finish its activation, install the newest roster among them and exchange reports."""
    members = [world.hosts[index] for index in group]
    is_ready = group == world.everyone or any(host.record.armed for host in members)
    is_ready &= all(host.record.roster_id == members[0].roster.id for host in members)
    proofs = max((host.membership.proofs for host in members), key=len)
    for index, host in zip(group, members, strict=True):
        if is_ready and not host.record.armed:
            world = world.run(Process.activate, on=[index], among=group)
        elif len(host.membership.proofs) < len(proofs) and proofs[-1].roster.has(host.report.member):
            with suppress(RosterError):
                world = world.run(Process.install, proofs, on=[index])
    for _ in range(2):  # The first exchange may cause a reclaim, which the second one spreads.
        world = world.run(Process.tick, world.has_node, on=group, among=group)
    return world


@memoized
def quorums(world):
    """Return every group of active members that is large enough to sign, with the world in which it is connected."""
    found = {}
    for group in groups(len(world.hosts)):
        if any(len(group) >= world.hosts[index].roster.needed for index in group):
            after = connected(world, group)
            roster = after.hosts[group[0]].roster
            records = [after.hosts[index].record for index in group]
            if len(group) >= roster.needed and all(one.armed and one.roster_id == roster.id for one in records):
                found[group] = after
    return found


def changed(world, voters, stay, *, joins=(), lowers=False, is_approved=True):
    """Change the membership to the hosts in `stay`. Those in `joins` take part with new guard files.

    Unless `is_approved`, the only approval that the running processes have received is for another change.
    """
    before = world.hosts[voters[0]].roster
    members = {index: one for index in stay if (one := before.member(NAMES[index]))}
    for index in joins:
        members[index] = member(NAMES[index], world.files)
        new = hosts.created(members[index], (before.key_id, before.key_hash), world.hosts[0].ledger, world.now)
        world = replace(world.with_host(index, new), files=world.files + 1)
    listed = tuple(members[index] for index in sorted(members))
    plan = Plan(listed, len(listed) // 2 + 1, lowers_to=NEVER if lowers else None)
    world, promises = world.call(voters, Process.promise, plan)
    proof = _elected(before, plan, voters, tuple(promises), int(world.now) if lowers else NOW)
    proofs = (*world.hosts[voters[0]].membership.proofs, proof)
    approvals = dict(zip(voters, proof.approvals if is_approved else promises, strict=True))
    # A second successor of the same roster is just as much a result of the restore.
    revived = {(index, proof.roster.id) for index in members if world.is_revived(voters)}
    closed = {(index, before.id) for index in voters}
    world = replace(world, closed=world.closed | closed, revived=world.revived | revived)
    for index in members.keys() & {*voters, *joins}:
        world = world.run(Process.install, proofs, approvals.get(index), on=[index])
    # The new roster starts from the voters' watermarks, so its members lack whatever the voters have lost.
    noted = (
        one.noting(stay, *(loss for loss in (*LOSSES, COPIED) if one.befell(voters, loss))) for one in world.signatures
    )
    return replace(world, signatures=tuple(noted)).run(Process.tick, world.has_node)


@memoized
def _elected(before, plan, voters, promises, at):
    choice = propose(before, FIRST_BALLOT, promises, plan)
    machines = tuple(Machine(one.id, one.identity) for one in plan.members)
    approval = Approval(before.id.hash, machines, plan.needed, at, plan.lowers_to)
    approvals = tuple(sign(name)(approval) for name in names(voters))
    return MembershipProof(before, choice.roster, FIRST_BALLOT, votes(names(voters), choice), approvals)
