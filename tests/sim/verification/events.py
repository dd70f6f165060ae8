"""The states of the search, and every event that leads from one to the next."""

from functools import cache, partial
from typing import NamedTuple

from cmkms.core.guard.custody import Holder
from cmkms.core.guard.verification_rules import PATIENCE_SECONDS
from cmkms.core.votes.hrs import HRS, Step
from tests.sim.verification import cluster as replicas
from tests.sim.verification import hosts
from tests.sim.verification.chain import BEHIND, CURRENT, OLD_CHAIN, SENTRY, SILENT, Chain, Signature, responses
from tests.sim.verification.cluster import NAMES, each, groups, names
from tests.support.guard_records import CHAIN, KEY_HASH, NOW
from tests.support.voters import member

HALT_SECONDS = 60
STEPS = (Step.PREVOTE, Step.PRECOMMIT)
KEYS = ((CHAIN, KEY_HASH), (f"{CHAIN}#2", KEY_HASH[::-1]))

ALONGSIDE, UNANNOUNCED, AFTER_EXPORT = "alongside the cluster", "while the node is away", "after an export"
"""The ways in which another signer can use the key."""

DISK, MEMORY, STALE_CLOCK = "disk", "memory", "disk and clock"
"""What a snapshot restores."""

UNSEEN, NODE_BEHIND, OLD_SENTRY, TWO_ROSTERS = "no sentry showed it", "the node was behind", "old sentry", "two rosters"
"""The circumstances of a request that arrives while a quorum does not know of a signature."""


class World(NamedTuple):
    """A state of the search.

    Attributes:
        has_sentry_lapsed: Whether a guard has held or refused a vote while the sentry was silent.
        restores: The kinds of restore that have happened.
        files: The number of guard files that each host has had, at most.
        snapshots: Every earlier cluster, with its time.
        alike: A label for each host. Hosts with the same label have been treated alike, so they are interchangeable.
    """

    now: int
    chain: Chain
    cluster: tuple
    has_sentry_lapsed: bool = False
    restores: frozenset = frozenset()
    files: int = 1
    snapshots: frozenset = frozenset()
    alike: tuple = (0, 0, 0)

    @property
    def state(self):
        """Everything that affects the response to a request. The other fields affect only which events can follow."""
        return self[:5]

    @property
    def everyone(self):
        return tuple(range(len(self.cluster)))

    @property
    def endpoints(self):
        return self.cluster[0].value.endpoints

    @property
    def sentry_states(self):
        if SENTRY not in self.endpoints:
            return (SILENT,)
        return (CURRENT, BEHIND, SILENT) if self.chain.reset_at is None else (CURRENT, BEHIND, SILENT, OLD_CHAIN)

    def with_each(self, group, step):
        return self._replace(cluster=each(self.cluster, group, step))

    def with_snapshot(self):
        return self._replace(snapshots=self.snapshots | {(self.now, self.cluster)})


class Event(NamedTuple):
    """`text` is a format string for `details`, and `group` holds the hosts that the event singles out."""

    after: World
    text: str
    details: tuple = ()
    group: tuple = ()

    def __str__(self):
        return self.text.format(*self.details, group=names(self.group))


def initial(count, endpoints, *, needs_key=False):
    """Return a cluster that was activated, signed block 1 and has prevoted for block 2."""
    members = tuple(map(member, NAMES[:count]))
    cluster = tuple(hosts.bound(hosts.created(me, KEYS[0], endpoints, NOW), members, NOW) for me in members)
    world = World(NOW, Chain(needs_key=needs_key), cluster).with_snapshot()
    world = next(_blocks(_voted(world, HRS(1, 0, Step.PRECOMMIT)))).after
    return _voted(world.with_snapshot(), HRS(2, 0, Step.PREVOTE))


def _voted(world, hrs):
    after, is_signed = next(request(world, replicas.quorums(world.cluster, world.now)[0], hrs, CURRENT))
    assert is_signed, f"a new cluster did not sign {hrs}"
    return after


def successors(world):
    """Yield every event that can happen next, except those that differ only in interchangeable hosts."""
    world = world.with_snapshot()
    for events in (_blocks, _votes, _interruptions, _restores, _changes, _transfers, _other_signers, _rotations):
        for event in events(world):
            if (alike := _refined(world.alike, event.group)) is not None:
                yield event if alike == event.after.alike else event._replace(after=event.after._replace(alike=alike))


@cache
def _refined(alike, group):
    """Return the labels after an event, or None if the group omits a host but includes a later one that is alike."""
    if any(alike[other] == alike[index] for index in group for other in range(index) if other not in group):
        return None
    labels = [(label, index in group) for index, label in enumerate(alike)]
    return tuple(map(labels.index, labels))


def request(world, quorum, hrs, sentry, block=1):
    """Request a vote, and yield the world and whether it is signed: at once, and after each wait that follows."""
    group, cluster, roster = quorum
    chain, now = _exposed(world, cluster, group, roster, hrs, sentry), world.now
    vote, shown = replicas.sign_bytes(hrs, block, now), responses(world.chain, world.endpoints, hrs.height, sentry)
    has_lapsed = world.has_sentry_lapsed
    for pause in (0, int(PATIENCE_SECONDS), 2 * (now - NOW) + 1):
        now += pause
        cluster, accepted, is_waiting = replicas.asked(cluster, group, now, vote, shown)
        if accepted >= roster.needed:
            chain = chain.signed(Signature(hrs, roster.id, world.now))
        has_lapsed |= _is_silent(sentry, chain, hrs) and accepted < len(group)
        yield World(now, chain, cluster, has_lapsed, *world[4:]), accepted >= roster.needed
        if accepted >= roster.needed or not is_waiting:
            return


def _is_silent(sentry, chain, hrs):
    """The first block has no predecessor to date it, so after a reset, a sentry that has it may be on either chain."""
    return sentry is not CURRENT or (chain.reset_at is not None and hrs.height == 1 < chain.head)


def _exposed(world, cluster, group, roster, hrs, sentry):
    """Record the circumstances of a request with every signature that a quorum of this group does not know of."""
    chain, signatures = world.chain, []
    for signature in chain.signatures:
        exposure = set()
        if sum(cluster[index].value.record.hrs < signature.hrs for index in group) >= roster.needed:
            if _is_silent(sentry, chain, hrs):
                exposure |= {UNSEEN, NODE_BEHIND} if hrs.height < chain.head else {UNSEEN}
            if sentry is OLD_CHAIN:
                exposure.add(OLD_SENTRY)
            if any(other.id == signature.signer != roster.id for *_, other in replicas.quorums(cluster, world.now)):
                exposure.add(TWO_ROSTERS)
        signatures.append(signature._replace(exposure=signature.exposure | exposure) if exposure else signature)
    return chain._replace(signatures=tuple(signatures))


def _blocks(world):
    chain = world.chain
    if not chain.needs_key or chain.signature_at(HRS(chain.head, 0, Step.PRECOMMIT)):
        yield Event(world._replace(now=world.now + 2, chain=chain.committed(world.now + 1)), "a block is committed")
    yield Event(world._replace(now=world.now + HALT_SECONDS), f"the chain halts for {HALT_SECONDS} s")


def _votes(world):
    """The node may be at any height from the lowest watermark to the head of the chain."""
    for quorum in replicas.quorums(world.cluster, world.now):
        group, cluster, _ = quorum
        lowest = min(cluster[index].value.record.hrs for index in group)
        heights = range(max(lowest.height, 1), world.chain.head + 1)
        for hrs in (HRS(height, 0, step) for height in heights for step in STEPS):
            for sentry in world.sentry_states if hrs >= lowest else ():
                for after, is_signed in request(world, quorum, hrs, sentry):
                    details = hrs, sentry, "signed" if is_signed else "not signed", after.now - world.now
                    yield Event(after, "the node asks {group} for {} (sentry {}): {} after {} s", details, group)


def _interruptions(world):
    now, head = world.now, world.chain.head
    yield Event(_without_node(world), "the node disconnects")
    for group in groups(len(world.cluster)):
        for text, has_marker in (("restart {group}", True), ("reboot {group}", False)):
            yield Event(world.with_each(group, partial(hosts.started, now=now, has_marker=has_marker)), text, (), group)
    if all(signature.hrs.height < head for signature in world.chain.signatures):
        after = world.with_each(world.everyone, lambda host: hosts.confirmed(host, now, head))
        yield Event(after, "an operator confirms that height {} is unsigned", (head,))


def _without_node(world):
    return world.with_each(world.everyone, lambda host: hosts.without_node(host, world.now))


def _restores(world):
    """Memory is restored only on all hosts at once. Otherwise the peers, which keep running, detect the rollback."""
    for taken, snapshot in sorted(world.snapshots, key=lambda entry: entry[0]):
        age = world.now - taken
        kinds = [(DISK, group) for group in groups(len(snapshot))] + [(MEMORY, world.everyone)]
        for kind, group in [*kinds, (STALE_CLOCK, world.everyone)] if age else kinds:
            options = {
                "age": age * (kind != DISK),
                "has_memory": kind == MEMORY,
                "has_stale_clock": kind == STALE_CLOCK,
            }
            cluster = tuple(
                hosts.restored(snapshot[index], world.now, **options) if index in group else host
                for index, host in enumerate(world.cluster)
            )
            record = snapshot[group[0]].value.record
            text = "restore the {} of {group} to {} s ago (watermark {}, membership {}, active: {})"
            after = world._replace(cluster=cluster, restores=world.restores | {kind})
            yield Event(after, text, (kind, age, record.hrs, record.roster_id.number, record.armed), group)


def _changes(world):
    everyone, now = world.everyone, world.now
    changes = [("{group} renew the membership", group, group, {"stay": everyone}) for group in groups(len(everyone))]
    for index in everyone if len(everyone) > 1 else ():
        others = tuple(other for other in everyone if other != index)
        changes.append(("replace {group}", (index,), others, {"stay": everyone, "joins": (index, world.files)}))
        changes.append(("remove {group}", others, everyone, {"stay": (index,)}))
    for text, group, voters, plan in changes:
        if cluster := replicas.changed(world.cluster, voters, now, **plan):
            yield Event(world._replace(cluster=cluster, files=world.files + ("joins" in plan)), text, (), group)
    if cluster := replicas.changed(world.cluster, everyone, now + 1, stay=everyone, lowers=True):
        chain = Chain(reset_at=now + 1, needs_key=world.chain.needs_key)
        yield Event(world._replace(now=now + 3, chain=chain, cluster=cluster), "reset the chain and the watermark")


def _transfers(world):
    for group, cluster, _ in replicas.quorums(world.cluster, world.now):
        is_ours = all(cluster[index].value.record.custody.is_ours for index in group)
        verb, holder = ("export", Holder.EXPORTED) if is_ours else ("reclaim", Holder.OURS)
        before = _without_node(world._replace(cluster=cluster)).cluster
        after = tuple(
            hosts.transferred(host, world.now, replicas.reports(before, group, host), holder)
            if index in group
            else host
            for index, host in enumerate(before)
        )
        yield Event(world._replace(cluster=after), "{} the key on {group}", (verb,), group)


def _other_signers(world):
    """The other signer never contradicts the cluster. It continues above the key's last signature."""
    stopped = sum(not host.value.record.custody.is_ours for host in world.cluster)
    for hrs in (HRS(world.chain.head, 0, step) for step in STEPS):
        if all(signature.hrs < hrs for signature in world.chain.signatures):
            for signer in [AFTER_EXPORT] if 2 * stopped > len(world.cluster) else [UNANNOUNCED, ALONGSIDE]:
                after = world._replace(chain=world.chain.signed(Signature(hrs, signer, world.now)))
                after = after if signer == ALONGSIDE else _without_node(after)
                yield Event(after, "another signer signs {} {}", (hrs, signer))


def _rotations(world):
    """The search follows the new key from here on. No earlier snapshot has a guard for it."""
    now, old = world.now, replicas.connected(world.cluster, world.everyone, world.now)
    roster = replicas.signing_roster(old, world.everyone)
    if roster and roster.chain_id == CHAIN and all(host.value.record.custody.is_ours for host in old):
        members = tuple(member(one.id, world.files) for one in roster.members)
        new = [hosts.created(me, KEYS[1], world.endpoints, now) for me in members]
        cluster = tuple(hosts.bound(host, members, now, before) for host, before in zip(new, old, strict=True))
        after = World(now, world.chain._replace(signatures=()), cluster, files=world.files + 1).with_snapshot()
        yield Event(after._replace(cluster=replicas.connected(cluster, world.everyone, now)), "rotate the key")
