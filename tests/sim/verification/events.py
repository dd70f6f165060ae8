"""Every event that leads from one state to the next.

Each family takes the world and the earlier worlds, and yields pairs of a description and a function that applies it.
"""

from functools import partial

from msgspec.structs import replace

from cmkms.core.guard.custody import Holder
from cmkms.core.guard.initial_watermark import BEFORE_FIRST_BLOCK, NEVER_SIGNED, InitialWatermark, WatermarkKind
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.votes.hrs import HRS, Step
from tests.sim.verification import hosts, properties
from tests.sim.verification.chain import MAIN_VIEWS, SENTRY, Chain, Response, healthy_view, tips, views
from tests.sim.verification.cluster import (
    ANNOUNCED,
    COPIED,
    DISK,
    LOSSES,
    MEMORY,
    NAMES,
    UNANNOUNCED,
    Signature,
    World,
    changed,
    connected,
    groups,
    names,
    quorums,
)
from tests.sim.verification.hosts import INTERRUPTED, Process
from tests.sim.verification.ledger import HANDED_OVER, MARKER_SECONDS, SIGNING, Ledger
from tests.sim.verification.properties import committed, is_exposed, recovered, request, shown, sign_bytes, watched
from tests.support.guard_records import CHAIN, KEY_HASH, NOW
from tests.support.voters import member

KEYS = ((CHAIN, KEY_HASH), (f"{CHAIN}#2", KEY_HASH[::-1]))
_VISIT_SECONDS = 4


def initial(setup):
    """Return a cluster that is about to be activated on a chain without blocks."""
    chain = Chain(setup.needs_key, is_only_validator=setup.is_only_validator)
    world = World(NOW, chain, (*setup.rpc, *setup.relayed), (), may_grow=setup.may_grow)
    return _founded(world, setup.replicas, Ledger(setup.rpc, setup.has_filters), KEYS[0], NEVER_SIGNED)


def _founded(world, count, ledger, key, watermark):
    members = tuple(member(name, world.files) for name in NAMES[:count])
    new = tuple(hosts.created(me, key, ledger, world.now) for me in members)
    return replace(world, hosts=new, files=world.files + 1).run(Process.bind, members, watermark)


@hosts.memoized
def _votes_at(height):
    return (HRS(height, 0, Step.PREVOTE), HRS(height, 0, Step.PRECOMMIT), HRS(height, 1, Step.PREVOTE))


def _is_ours(world, group):
    return all(world.hosts[index].record.custody.is_ours for index in group)


def _requests(world):
    """The node asks for a vote that a guard lacks, or for the next one of a round, at the head or one block behind."""
    chain = world.chain
    for group, after in quorums(world).items():
        lowest = min(after.hosts[index].record.hrs for index in group)
        behind = _votes_at(chain.head - 1)[1:2] if chain.head > 1 else ()
        due = {hrs.round: hrs for hrs in reversed(_votes_at(chain.head)) if hrs > lowest and hrs not in chain.votes}
        for hrs in sorted(hrs for hrs in {*chain.votes, *behind, *due.values()} if hrs > lowest):
            yield f"the node asks {names(group)} for {hrs}", after, group, hrs


def votes(world, _past, manner=properties.WAITS, count=None):
    for text, after, group, hrs in _requests(world):
        is_queried = any(after.hosts[index].ledger.standing is not SIGNING for index in group)
        for view, responses in views(world.chain, world.endpoints, hrs, count if is_queried else 1).items():
            yield f"{text} {manner} ({view})", partial(request, after, group, hrs, responses, manner)


def main_votes(world, past):
    return votes(world, past, count=MAIN_VIEWS)


def trials(world, _past):
    """The requests that would contradict a signature, with the endpoints at their main views."""
    for text, after, group, hrs in _requests(world):
        if hrs in world.chain.votes and is_exposed(after, group, hrs):
            for view, responses in views(world.chain, world.endpoints, hrs, MAIN_VIEWS).items():
                yield f"{text} {properties.WAITS} ({view})", partial(request, after, group, hrs, responses)


def next_vote(world, _past):
    for text, after, group, hrs in _requests(world):
        if hrs.height == world.chain.head and hrs not in world.chain.votes:
            yield text, partial(request, after, group, hrs, healthy_view(world.chain, world.endpoints, hrs))
            return


def pending_votes(world, past):
    return votes(world, past, properties.LEAVES)


def timed_votes(world, _past):
    for text, after, group, hrs in _requests(world):
        healthy = healthy_view(world.chain, world.endpoints, hrs)
        manners = {properties.LATE: healthy, properties.AFTER_STEP: healthy}
        for manner, responses in (manners | ({properties.TWO_NODES: ()} if hrs.height > 1 else {})).items():
            yield f"{text} {manner}", partial(request, after, group, hrs, responses, manner)


def recoveries(world, _past):
    for group, after in quorums(world).items():
        members = [after.hosts[index] for index in group]
        # A host that is restored to before a reset has a watermark, or has been shown a vote, from the old chain.
        marks = [mark for host in members for mark in (host.record.hrs, host.ledger.shown_vote) if mark]
        if _is_ours(after, group) and max(marks).height <= world.chain.head:
            yield f"the chain advances until {names(group)} sign", partial(recovered, after, group)


def blocks(world, _past):
    chain = world.chain
    if not chain.needs_key or HRS(chain.head, 0, Step.PRECOMMIT) in chain.votes:
        yield "a block is committed", partial(committed, world)
        yield "the endpoints show a new block", lambda: watched(committed(watched(world)))
    if chain.head > 1:
        yield "the other validators commit the last block only now, in a later round", partial(_recommitted, world)
    yield "the chain halts for 60 s", partial(world.later, 60)


def _recommitted(world):
    """Our node had a quorum for that block long before, and may have voted at the next height since."""
    chain = world.chain
    commits = (*chain.commits[:-1], world.now + 1)
    later_rounds = chain.later_rounds | {chain.head - 1}
    return replace(world.later(2), chain=replace(chain, commits=commits, later_rounds=later_rounds))


def observations(world, _past):
    for name in world.endpoints:
        for text, responses in tips(world.chain, name).items():
            yield f"the {name} {text}", partial(shown, world, responses)
    # SAFETY assumes that no endpoint follows another network, but promises to notice one below the watermarks.
    block = min(host.ledger.watermark_height for host in world.hosts) - 1
    if block > 0 and SENTRY in world.endpoints:
        yield "the sentry advances on another network", partial(_shown_namesake, world, block)


def _shown_namesake(world, block):
    world = world.later(1)
    blocks = (ChainObservation(CHAIN, tip + 1, tip, made=world.now) for tip in (block - 1, block))
    return shown(world, tuple(Response(SENTRY, one) for one in blocks))


def connections(world, _past):
    yield f"the node {'leaves' if world.has_node else 'returns'}", partial(world.serving, has_node=not world.has_node)
    yield "the node reconnects", lambda: world.run(Process.disconnect).serving(has_node=True)
    vote = sign_bytes(_votes_at(world.chain.head)[-1])
    yield "a request for another roster arrives", partial(world.run, Process.request_for_other_roster, vote)
    last = world.hosts[0].record.sign_bytes
    if last and all(host.record.armed and host.record.sign_bytes == last for host in world.hosts):
        yield "the node repeats its last request", partial(replace(world, has_node=True).run, Process.request, last)
        if not world.has_node:
            later = replace(world, now=world.now + _VISIT_SECONDS)
            yield "the node returns for one request", partial(later.run, Process.visit, last, _VISIT_SECONDS)


def clocks(world, _past):
    for pause in (2, 2.25):
        yield (
            f"the hosts pause for {pause} s",
            partial(replace(world, now=world.now + pause).run, Process.jump, pause, 0),
        )
    for step in (1, 1.25):
        yield f"the clocks jitter by {step} s", partial(_jittered, world, step)
    yield "the clocks fall 100 s behind", partial(world.run, Process.jump, 0, -100)
    yield "the clocks are corrected", partial(_corrected, world)


def _jittered(world, step):
    return world.run(Process.jump, 0, step).run(Process.jump, 0, -step)


def _corrected(world):
    for index, host in enumerate(world.hosts):
        world = world.run(Process.jump, 0, world.now - host.wall, on=[index])
    return world


def restarts(world, _past):
    for group in groups(len(world.hosts)):
        yield f"restart {names(group)}", partial(_started, world, group)
        yield f"reboot {names(group)}", partial(_rebooted, world, group)
    for seconds in (MARKER_SECONDS, MARKER_SECONDS + 0.25):
        yield f"stop the replicas for {seconds} s", partial(_paused, world, seconds)


def _paused(world, seconds):
    return _started(world.stopped(world.everyone, seconds), world.everyone)


def moves(world, _past):
    """The former hosts keep running, and so keep their liveness markers."""
    for group in groups(len(world.hosts)):
        yield f"move {names(group)} to other hosts", partial(_moved, world, group)
    if world.move is not None and world.move[1].activation == world.activation:
        yield f"roll back the move of {names(world.move[0])}", partial(_moved_back, world)


def _moved(world, group):
    left = replace(world.run(Process.stop, on=group), move=None)
    return _rebooted(replace(left, move=(group, left)), group)


def _moved_back(world):
    group, left = world.move
    seconds = world.now - left.now
    world = _reverted(world, left, group, COPIED if seconds <= MARKER_SECONDS else DISK)
    for index in group:
        world = world.with_host(index, left.hosts[index].after_downtime(seconds))
    return _started(replace(world, move=None), group)


def _started(world, group):
    """A host receives the reports of a later roster before the proof that lets it install that roster."""
    world = world.run(Process.start, on=group)
    for index in group:
        others = [other for other, host in enumerate(world.hosts) if host.roster.id != world.hosts[index].roster.id]
        world = world.run(Process.tick, world.has_node, on=[index], among=others)
    return world


def _rebooted(world, group):
    for index in group:
        world = world.with_host(index, replace(world.hosts[index], marked_at=None, monotonic=0))
    return _started(world, group)


def restores(world, past):
    """Memory is restored only on all hosts at once. Otherwise the peers, which keep running, detect the rollback."""
    for snapshot in past:
        if snapshot.activation == world.activation:
            record = snapshot.hosts[0].record
            text = f"to watermark {record.hrs}, membership {record.roster_id.number}, at {snapshot.now - NOW} s"
            for group in groups(len(snapshot.hosts)):
                yield f"restore the disk of {names(group)} {text}", partial(_restored, world, snapshot, group, DISK)
            yield f"restore the memory {text}", partial(_restored, world, snapshot, snapshot.everyone, MEMORY)


def _restored(world, snapshot, group, kind):
    """A restore with memory keeps the node's connection, and leaves the clocks behind until they are corrected."""
    world = _reverted(world, snapshot, group, kind)
    return _rebooted(world, group) if kind is DISK else replace(world, has_node=snapshot.has_node)


def _reverted(world, snapshot, group, kind):
    for index in group:
        before = world.hosts[index]
        after = snapshot.hosts[index]
        signatures = []
        is_other_roster = before.record.roster_id != after.record.roster_id
        for one in world.signatures:
            knew = before.record.hrs >= one.hrs or one.signer == ANNOUNCED or one.befell([index], *LOSSES, COPIED)
            is_lost = knew and (after.record.hrs < one.hrs or is_other_roster)
            undone = one._replace(facts=one.facts - {(index, INTERRUPTED)})
            signatures.append(undone.noting([index], kind) if is_lost else undone)
        host = replace(after, wall=before.wall) if kind is DISK else after
        world = replace(world.with_host(index, host), signatures=tuple(signatures))
    reopened = {(index, roster_id) for index, roster_id in world.closed - snapshot.closed if index in group}
    return replace(world, revived=world.revived | reopened)


def confirmations(world, _past):
    """The operator confirms only what is true. The confirmation reaches only the replicas that are connected."""
    unsigned = max((hrs.height for hrs in world.chain.votes), default=0) + 1
    for height in range(max(unsigned, world.chain.head - 1), world.chain.head + 2):
        for group in groups(len(world.hosts)):
            confirm = partial(world.run, Process.confirm, height, on=group)
            yield f"an operator confirms height {height} on {names(group)}", confirm


def changes(world, _past):
    everyone = world.everyone
    for group, after in quorums(world).items():
        if not _is_ours(after, group):
            continue
        who = names(group)
        change = partial(changed, after, group)
        yield f"{who} renew the membership", partial(change, everyone)
        yield f"{who} reset the chain", partial(_reset, after, group, is_approved=True)
        yield f"{who} complete a reset that was approved earlier", partial(_reset, after, group, is_approved=False)
        if world.may_grow and len(everyone) == 1:
            yield "a adds b and c", partial(change, (0, 1, 2), joins=(1, 2))
        for index in everyone if len(group) > 1 else ():
            if index not in group:
                yield f"{who} replace {NAMES[index]}", partial(change, everyone, joins=(index,))
            elif group == everyone:
                yield f"{who} remove all but {NAMES[index]}", partial(change, (index,))


def _reset(world, group, *, is_approved):
    after = changed(world, group, world.everyone, lowers=True, is_approved=is_approved)
    chain = Chain(world.chain.needs_key, was_reset=True, is_only_validator=world.chain.is_only_validator)
    return replace(after.later(1), chain=chain, signatures=())


def transfers(world, _past):
    """Each transfer happens on one replica. The rest of its group learn of it only by following its reports."""
    for index, group, text in _commands(world):
        is_ours = _is_ours(world, [index])
        stops = {"exports the key": Holder.EXPORTED, "detects a takeover": Holder.TAKEN} if is_ours else {}
        for action, holder in (stops | {"reclaims the key": Holder.OURS}).items():
            yield text.format(action), partial(_transferred, world, index, group, holder)


def imports(world, _past):
    foreign = [one.hrs for one in world.signatures if isinstance(one.signer, str)]
    for index, group, text in _commands(world):
        for hrs in foreign:
            if _is_ours(world, [index]) and hrs > world.hosts[index].record.hrs:
                yield text.format(f"imports a state file at {hrs}"), partial(_imported, world, index, group, hrs)


def _commands(world):
    """Yield each active replica with each group that it could be connected to, and a template that describes both."""
    for group in groups(len(world.hosts)):
        for index in group:
            if world.hosts[index].record.armed:
                yield index, group, f"{NAMES[index]} {{}} among {names(group)}"


def _transferred(world, index, group, holder):
    if holder is not Holder.OURS and len(group) > 1:
        world = world.serving(has_node=False)  # The peers stop on a report only once the node has left.
    return connected(world.run(Process.transfer, holder, on=[index], among=group), group)


def _imported(world, index, group, hrs):
    """An import in a quorum promises that all of its guards know of the other signer, whatever they did about it."""
    is_news = all(hrs > world.hosts[other].record.hrs for other in group)
    world = connected(world.run(Process.import_state, hrs, on=[index]), group)
    if not (is_news and group in quorums(world) and _is_ours(world, group)):
        return world
    noted = (one.noting(group, HANDED_OVER) if one.hrs >= hrs else one for one in world.signatures)
    return replace(world, signatures=tuple(noted))


def other_signers(world, _past):
    """The other signer never contradicts the cluster. It continues above the key's last signature."""
    able = [_is_ours(after, group) for group, after in quorums(world).items()]
    signer = ANNOUNCED if able and not any(able) else UNANNOUNCED
    for hrs in _votes_at(world.chain.head):
        if all(vote < hrs for vote in world.chain.votes):
            yield f"another signer signs {hrs} {signer}", partial(world.with_signature, Signature(hrs, signer))


def activations(world, _past):
    """The search follows the new guards from here on, and no earlier snapshot has them."""
    found = partial(_founded, count=len(world.hosts), ledger=world.hosts[0].ledger)
    world = replace(world, activation=world.activation + 1)
    unused = replace(world, chain=replace(world.chain, votes=frozenset()), signatures=())
    yield "rotate the key", partial(found, unused, key=KEYS[1], watermark=NEVER_SIGNED)
    earlier = tuple(Signature(one.hrs, ANNOUNCED).noting(world.everyone, HANDED_OVER) for one in world.signatures)
    moved = replace(world, signatures=earlier)
    yield "activate from a sentry without blocks", partial(found, moved, key=KEYS[0], watermark=BEFORE_FIRST_BLOCK)
    # Without a source of blocks, SAFETY assumes that the state file has the last vote.
    for hrs in sorted(world.chain.votes)[-2 if world.endpoints else -1 :]:
        state = InitialWatermark(WatermarkKind.STATE, hrs, sign_bytes(hrs))
        yield f"activate from a state file at {hrs}", partial(found, moved, key=KEYS[0], watermark=state)


PROBES = (trials, next_vote)
"""The requests that are made in the deepest states of an exhaustive search."""
GROUP_EVENTS = (main_votes, blocks, restarts, moves, restores, changes, transfers, imports)
"""The families that can set hosts apart. An exhaustive search of a cluster cannot afford the others."""
WEIGHTS = {
    main_votes: 4,
    votes: 6,
    trials: 2,
    pending_votes: 6,
    timed_votes: 2,
    recoveries: 1,
    blocks: 8,
    observations: 6,
    connections: 4,
    clocks: 2,
    restarts: 2,
    moves: 1.5,
    restores: 3,
    confirmations: 2,
    changes: 1,
    transfers: 1.2,
    imports: 0.6,
    other_signers: 3,
    activations: 0.3,
}
"""Every family, and how often a random walk picks it."""
