"""The properties that are checked in every state. Each check makes trial requests, which leave the state unchanged."""

from cmkms.core.guard.verification_rules import PATIENCE_SECONDS
from cmkms.core.votes.hrs import HRS
from tests.sim.verification import cluster as replicas
from tests.sim.verification import hosts
from tests.sim.verification.chain import CURRENT, SENTRY, responses
from tests.sim.verification.cluster import names
from tests.sim.verification.events import STEPS, request
from tests.sim.verification.exceptions import EXCEPTIONS
from tests.sim.verification.hosts import WAITING, memoized

SAFETY, NEEDLESS_SKIP, UNBOUNDED_WAIT = "double-sign", "needless skip", "unbounded wait"
VIOLATIONS = (SAFETY, NEEDLESS_SKIP, UNBOUNDED_WAIT)
_CONFLICTING_BLOCK = 2


def findings(world):
    """Yield a violation, or the name of the only exception that covers a double-sign, together with a description."""
    yield from _double_signs(world)
    if hrs := _next_vote(world.chain):
        yield from _needless_skips(world, hrs)
        for sentry in world.sentry_states:
            shown = responses(world.chain, world.endpoints, hrs.height, sentry)
            for host in world.cluster:
                if why := _overlong_wait(host, world.now, hrs, shown, is_prompt=sentry is CURRENT):
                    yield UNBOUNDED_WAIT, f"{host.value.record.member_id} holds {hrs} {why} (sentry {sentry})"


def _double_signs(world):
    """Request a conflicting vote for every signature. Guards that have reached it are the quorum rule's concern."""
    for quorum in replicas.quorums(world.cluster, world.now):
        group, cluster, roster = quorum
        reached = sorted(cluster[index].value.record.hrs for index in group)[roster.needed - 1]
        for hrs in (signature.hrs for signature in world.chain.signatures if signature.hrs > reached):
            for sentry in world.sentry_states:
                *_, (after, is_signed) = request(world, quorum, hrs, sentry, _CONFLICTING_BLOCK)
                if is_signed:
                    signature = after.chain.signature_at(hrs)
                    covering = [name for name, covers in EXCEPTIONS.items() if covers(after, signature)]
                    if len(covering) <= 1:
                        text = f"{names(group)} sign a different vote at {hrs} (sentry {sentry})"
                        yield (*covering, SAFETY)[0], text


def _next_vote(chain):
    votes = (HRS(chain.head, 0, step) for step in STEPS)
    return next((hrs for hrs in votes if all(signature.hrs < hrs for signature in chain.signatures)), None)


def _needless_skips(world, hrs):
    has_other_signer = any(isinstance(signature.signer, str) for signature in world.chain.signatures)
    if SENTRY not in world.endpoints or world.has_sentry_lapsed or world.restores or has_other_signer:
        return
    for quorum in replicas.quorums(world.cluster, world.now):
        group, cluster, _ = quorum
        records = [cluster[index].value.record for index in group]
        is_due = all(record.custody.is_ours and record.hrs < hrs for record in records)
        if is_due and not next(request(world, quorum, hrs, CURRENT))[1]:
            yield NEEDLESS_SKIP, f"{names(group)} do not sign {hrs} at once, although the sentry is current"


@memoized
def _overlong_wait(host, now, hrs, shown, *, is_prompt):
    """Return how a guard without peers exceeds the limit on waiting, or None if it does not."""
    record, vote = host.value.record, replicas.sign_bytes(hrs, 1, now)
    if not record.armed:
        return None
    host, answer = hosts.asked(host, now, (), vote, shown)
    if answer is not WAITING:
        return None
    if is_prompt:
        return "although every node has responded"
    is_limited = record.accepted_at and not any(node.needs_key for _, node in shown.value)
    absence = now - host.value.wall_lag - record.accepted_at if is_limited else 0
    now += max(PATIENCE_SECONDS, 2 * absence)
    if not is_limited:
        host = hosts.confirmed(host, now, hrs.height)
    if hosts.asked(host, now, (), vote, shown)[1] is WAITING:
        return "for longer than twice its absence" if is_limited else "despite an operator's confirmation"
    return None
