"""Production guards as immutable values. Each step loads a host into a real `VotingGuard`, runs it and saves it.

Only the disk, the clocks and the liveness marker are replaced. Hosts are interned and steps are memoized, because a
search repeats the same step in many states.
"""

from functools import cache
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.guard.custody import NEVER_TRANSFERRED, next_custody
from cmkms.core.guard.decide import Accepted, AcceptRequest, Refused, RefusedBecause
from cmkms.core.guard.disabled import DisabledState
from cmkms.core.guard.host import OfflineHost
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import NO_ROSTER, majority
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.core.guard.verification import GuardClocks
from cmkms.core.membership.signed_statements import ApprovedPlan
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.membership.history import last_reset
from tests.support.voters import member, sign

ACCEPTED, WAITING, REFUSED = "accepted", "waiting", "refused"
_NOWHERE = Path(__file__).with_name("no-such-home") / "no-such-file"
_CACHES = []


def memoized(function):
    _CACHES.append(cache(function))
    return _CACHES[-1]


def forget():
    """Clear all memoized steps. This is required whenever the production code is patched."""
    for function in _CACHES:
        function.cache_clear()


class Interned:
    """The only instance with its value, so that hashing and comparing it take constant time."""

    __slots__ = ("value",)

    def __init__(self, value):
        self.value = value


intern = memoized(Interned)


class Host(NamedTuple):
    """A replica's disk, memory and clocks. The lags are the seconds by which its clocks are behind."""

    record: GuardRecord
    endpoints: tuple
    roster: Roster | None = None
    proofs: tuple = ()
    closed: object = None
    trust: object = None
    has_marker: bool = False
    wall_lag: int = 0
    monotonic_lag: int = 0


class _NullDisk:
    """Serves as both the disk and the open guard file. The record is all that a host needs to keep."""

    def still_named_by_its_path(self):
        return True

    def _discard(self, *_):
        pass

    create = make_dir = write = sync = close = _discard


class _Files:
    path = marker_file = joins_file = founders_file = rosters_file = change_file = _NOWHERE
    typed = frozenset()

    def __init__(self, record, members):
        self.key_id, self.key_hash, self.member_id = record.chain_id, record.key_hash, record.member_id
        self.identity = member(record.member_id).identity
        self.members = tuple(one.id for one in members)


class _Marker:
    def __init__(self, vouches):
        self.vouches, self.sequence = vouches, 0 if vouches else None

    def write(self, sequence):
        self.sequence = sequence

    def clear(self):
        self.sequence = None


class _Running(OfflineHost):
    """A host that is running its guard at the true time `now`. Without a saved trust, the process has just started."""

    def __init__(self, host, now, peers=(), members=()):
        self.host, self.roster, self.node_names = host, host.roster, host.endpoints
        self.peer_guards = {peer.value.member_id: peer.value for peer in peers}
        members = members or (host.roster.members if host.roster else ())
        disk, self.marker = _NullDisk(), _Marker(host.has_marker)
        clocks = GuardClocks(lambda: now - host.wall_lag, lambda: now - host.monotonic_lag)
        file = GuardFile(_NOWHERE, disk, host.record, ())
        self.guard = VotingGuard(_Files(host.record, members), file, DisabledState(disk, _NOWHERE), clocks, self)
        self.guard._members, self.guard._closed = members, host.closed
        self.guard.load_liveness(lambda *_: self.marker)
        if host.trust is not None:
            self.guard.verifier._trust = host.trust

    @property
    def reset(self):
        return _last_reset(self.host.proofs, self.guard.record)

    def saved(self, **changes):
        guard, written = self.guard, self.marker.sequence
        changes = {
            "record": replace(guard.record, sequence=0),
            "closed": guard.closed,
            "trust": guard.verifier.trust,
            "has_marker": written is not None and guard.record.sequence - written <= 1,
        } | changes
        return intern(self.host._replace(**changes))


_last_reset = memoized(last_reset)


@memoized
def report_of(host):
    """Return what the host tells its peers."""
    record = host.value.record
    claim = _Running(host.value, 0).guard.claim(record.chain_id, record.key_hash)
    return intern(ObservedGuard(record.member_id, member(record.member_id).identity, claim))


def created(me, key, endpoints, now):
    """Return a host with a new guard file for `key`, which is a key ID and a key hash."""
    record = GuardRecord(
        key[0], me.id, key[1], me.nonce, NO_ROSTER, 0, armed=False, hrs=NEVER, sign_bytes=None, accepted_at=0
    )
    return _Running(Host(record, endpoints), now).saved()


def bound(host, members, now, predecessor=None):
    running, record = _Running(host.value, now, members=members), host.value.record
    running.guard.bind(members, NEVER_SIGNED, predecessor and _Running(predecessor.value, now).guard)
    roster = Roster(record.chain_id, record.key_hash, 1, NO_ROSTER.hash, members, majority(len(members)))
    return running.saved(roster=roster)


@memoized
def started(host, now, *, has_marker):
    return _Running(host.value._replace(trust=None, has_marker=has_marker and host.value.has_marker), now).saved()


@memoized
def restored(snapshot, now, *, age, has_memory, has_stale_clock):
    """Return the host as restored from a snapshot that is `age` seconds old. This breaks all its connections."""
    host = snapshot.value._replace(wall_lag=snapshot.value.wall_lag + age if has_stale_clock else 0)
    if has_memory:
        return without_node(intern(host._replace(monotonic_lag=host.monotonic_lag + age)), now)
    return started(intern(host._replace(monotonic_lag=0)), now, has_marker=False)


@memoized
def without_node(host, now):
    running = _Running(host.value, now)
    running.guard.tick(is_served=True)
    running.guard.tick(is_served=False)
    return running.saved()


@memoized
def activated(host, now, peers):
    running = _Running(host.value, now)
    running.guard.activate(reported=[peer.value.claim for peer in peers])
    return running.saved()


@memoized
def followed(host, now, peers):
    """Return the host after a heartbeat in which it has a node and hears from these peers."""
    running, own = _Running(host.value, now, peers), host.value.record.custody
    custody = next_custody(own, _custodies(host, peers), believes=host.value.roster.believes, is_served=True)
    running.guard.adopt_custody(custody)
    running.guard.tick(is_served=True)
    return running.saved()


@memoized
def transferred(host, now, peers, holder):
    running = _Running(host.value, now)
    running.guard.transfer_custody(holder, _custodies(host, peers))
    return running.saved()


def _custodies(host, peers):
    claims = [peer.value.claim for peer in peers if peer.value.claim.answers_for(host.value.record.roster_id)]
    return [claim.custody or NEVER_TRANSFERRED for claim in claims]


@memoized
def confirmed(host, now, height):
    running = _Running(host.value, now)
    running.guard.verifier.apply(Confirmed(height))
    return running.saved()


def promised(host, now, ballot, plan):
    """Close the guard for a membership change, and return the host and its signed statement."""
    running = _Running(host.value, now)
    statement = running.guard.promise(host.value.roster, ballot, ApprovedPlan(plan), sign(host.value.record.member_id))
    return running.saved(), statement


@memoized
def installed(host, now, proofs):
    running = _Running(host.value, now)
    running.guard.install(host.value.roster, proofs.value)
    return running.saved(roster=proofs.value[-1].roster, proofs=proofs.value)


@memoized
def asked(host, now, peers, sign_bytes, responses):
    """Request a vote, deliver the nodes' `responses` and retry while it waits. Return the host and its answer."""
    running, record = _Running(host.value, now, peers), host.value.record
    guard, request = running.guard, AcceptRequest(record.key_hash, record.roster_id, sign_bytes)
    answer = _answer(guard.accept(request))
    for node, observation in responses.value:
        guard.verifier.observe(node, observation)
        if answer is WAITING:
            answer = _answer(guard.accept(request))
    return running.saved(), answer


def _answer(decision):
    if isinstance(decision, Accepted):
        return ACCEPTED
    return WAITING if isinstance(decision, Refused) and decision.because is RefusedBecause.NOT_READY else REFUSED
