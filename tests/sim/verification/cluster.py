"""What several replicas do together. A cluster is a tuple of hosts, and a group is a tuple of indexes into it."""

from functools import cache
from itertools import combinations

from cmkms.core.guard.roster import Plan
from cmkms.core.guard.roster_id import majority
from cmkms.core.membership.rules import FIRST_BALLOT, RosterError
from cmkms.core.membership.signed_statements import Approval, Machine, MembershipProof
from cmkms.core.votes.hrs import NEVER, Step
from tests.sim.roster.guards import propose
from tests.sim.verification import hosts
from tests.sim.verification.hosts import ACCEPTED, WAITING, intern, memoized, report_of
from tests.support.guard_records import precommit, prevote
from tests.support.voters import member, sign, votes

NAMES = "abc"


@cache
def groups(count, smallest=1):
    """Return every group of at least `smallest` out of `count` hosts, largest first."""
    return [group for size in range(count, smallest - 1, -1) for group in combinations(range(count), size)]


def names(group):
    return "".join(NAMES[index] for index in group)


def each(cluster, group, step):
    return tuple(step(host) if index in group else host for index, host in enumerate(cluster))


def reports(cluster, group, host):
    """Return the reports that `host` receives from the rest of the group."""
    return tuple(report_of(cluster[index]) for index in group if cluster[index] is not host)


@memoized
def connected(cluster, group, now):
    """Let a group finish its activation, install the newest roster among them and exchange reports."""

    def activated(host):
        is_bound = host.value.roster.number == 1 and not host.value.record.armed and host.value.closed is None
        peers = reports(cluster, group, host)
        is_ready = len(group) == len(cluster) or any(
            peer.value.claim.answers_for(host.value.roster.id) for peer in peers
        )
        is_ready &= all(host.value.roster.has(peer.value.member) for peer in peers)
        is_ready &= all(peer.value.claim.roster_id == host.value.roster.id for peer in peers)
        return hosts.activated(host, now, peers) if is_bound and is_ready else host

    def installed(host):
        try:
            return hosts.installed(host, now, proofs) if len(host.value.proofs) < len(proofs.value) else host
        except RosterError:
            return host

    def followed(host):
        return hosts.followed(host, now, reports(cluster, group, host)) if host.value.record.armed else host

    cluster = each(cluster, group, activated)
    proofs = intern(max((cluster[index].value.proofs for index in group), key=len))
    cluster = each(cluster, group, installed)
    return each(cluster, group, followed)


@memoized
def signing_roster(cluster, group):
    """Return the roster of which the whole group are active members and form a quorum, or None."""
    members = [cluster[index].value for index in group]
    roster = members[0].roster
    is_active = all(host.record.armed and host.record.roster_id == roster.id for host in members)
    return roster if is_active and len(group) >= roster.needed else None


@memoized
def quorums(cluster, now):
    """Return every group that can sign once it is connected, with the connected cluster and its roster."""
    found = [(group, connected(cluster, group, now)) for group in groups(len(cluster))]
    return [(group, after, roster) for group, after in found if (roster := signing_roster(after, group))]


@memoized
def sign_bytes(hrs, block, now):
    return (prevote if hrs.step is Step.PREVOTE else precommit)(hrs.height, hrs.round, block, at=now)


@memoized
def asked(cluster, group, now, vote, responses):
    """Request a vote from a group. Return the cluster, the number of acceptances and whether any guard is waiting."""
    after, answers = list(cluster), []
    for index in group:
        after[index], answer = hosts.asked(
            cluster[index], now, reports(cluster, group, cluster[index]), vote, responses
        )
        answers.append(answer)
    return tuple(after), answers.count(ACCEPTED), WAITING in answers


@memoized
def changed(cluster, voters, now, *, stay, joins=None, lowers=False):
    """Change the membership to the hosts in `stay`, and return the cluster, or None if the guards refuse.

    `joins` is the index of a host that takes part with a new guard file, together with the number of that file.
    """
    cluster = connected(cluster, voters, now)
    if (before := signing_roster(cluster, voters)) is None:
        return None
    members = {name: one for name in names(stay) if (one := before.member(name))}
    if joins:
        index, name = joins[0], NAMES[joins[0]]
        members[name], key = member(name, joins[1]), (before.chain_id, before.key_hash)
        cluster = each(cluster, [index], lambda old: hosts.created(members[name], key, old.value.endpoints, now))
    listed = tuple(members[name] for name in sorted(members))
    plan = Plan(listed, majority(len(listed)), lowers_to=NEVER if lowers else None)
    try:
        promises = {cluster[index]: hosts.promised(cluster[index], now, FIRST_BALLOT, plan) for index in voters}
        choice = propose(before, FIRST_BALLOT, [statement for _, statement in promises.values()], plan)
    except RosterError:
        return None
    machines = tuple(Machine(one.id, one.identity) for one in listed)
    approval = Approval(before.id.hash, machines, plan.needed, now, plan.lowers_to)
    approvals = tuple(sign(name)(approval) for name in names(voters)) if lowers else ()
    proof = MembershipProof(before, choice.roster, FIRST_BALLOT, votes(names(voters), choice), approvals)
    proofs = intern((*cluster[voters[0]].value.proofs, proof))
    cluster = each(cluster, voters, lambda host: promises[host][0])
    present = [
        index for index in stay if NAMES[index] in members and (index in voters or (joins and index == joins[0]))
    ]
    return each(cluster, present, lambda host: hosts.installed(host, now, proofs))
