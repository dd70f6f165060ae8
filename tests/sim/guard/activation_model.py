"""A state-space model of cluster activation: what each guard file is bound to, and every status it has reported.

The adversary is stronger than any real network. An unbound file's status can be delivered at any later time, with any
height that its replica could report and with agreement to any activation. A bound or active file's status can be
replayed forever, in any combination with others. A process may also forget its guard's members. All transitions come
from the production `next_step`.
"""

import hashlib
from functools import cache
from itertools import product

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.roster_id import NO_ROSTER, activation_digest
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.membership.activation_rules import Announce, Arm, Bind, next_step
from tests.support.guard_records import CHAIN, KEY_HASH, hrs, precommit

LOW = InitialWatermark(WatermarkKind.STATE, hrs(4, 0, 3), precommit(4), 6)
STATE = InitialWatermark(WatermarkKind.STATE, hrs(5, 0, 3), precommit(5), 7)
OTHER = InitialWatermark(WatermarkKind.STATE, hrs(5, 0, 3), precommit(5, number=2), 8)


_ACTIVATIONS = []
"""Every activation that a file has been bound to. States store indices, which are much faster to compare."""


class File(Struct, frozen=True):
    """A guard file. `activation` is the index of the activation that it is permanently bound to, or -1."""

    activation: int = -1
    armed: bool = False

    @classmethod
    def bound_to(cls, bind):
        bind = replace(bind, why="")
        if bind not in _ACTIVATIONS:
            _ACTIVATIONS.append(bind)
        return cls(_ACTIVATIONS.index(bind))

    @property
    def bound(self):
        return None if self.activation < 0 else _ACTIVATIONS[self.activation]


class Home(Struct, frozen=True):
    """Every guard file that a home has had. The last one is current."""

    files: tuple[File, ...] = (File(),)

    @property
    def file(self):
        return self.files[-1]

    @property
    def file_id(self):
        return len(self.files) - 1

    def with_file(self, file):
        return replace(self, files=(*self.files[:-1], file))


def name(number):
    return f"node-{number}"


@cache
def identity(number):
    return hashlib.sha256(name(number).encode()).digest()


@cache
def candidate(number, file_id, file, floor, agreed_digest=b""):
    """Return the status that a replica reports for a file. It is cached so that it can be compared by identity."""
    phase = GuardPhase.UNBOUND
    roster_id = NO_ROSTER
    at = NEVER
    bound = file.bound
    if bound is not None:
        phase = GuardPhase.BOUND
        roster_id = bound.roster_id
        at = bound.initial.hrs
        floor = initial = bound.initial
        agreed_digest = activation_digest(bound.roster_id, initial.hrs, initial.sign_bytes, initial.accepted_at)
    if file.armed:
        phase = GuardPhase.ARMED
        floor = UNKNOWN
        agreed_digest = b""
    made = f"{number}.{file_id}".encode().ljust(16)
    claim = GuardStatus(CHAIN, KEY_HASH, phase, roster_id, made, 1, at, floor, agreed_digest)
    return ObservedGuard(name(number), identity(number), claim)


_STEPS = {}
_AGREEING = {}


def step(members, mine, others, known):
    """Call `next_step`, memoized by the identity of the statuses that `candidate` returns."""
    key = (members, id(known), id(mine), *map(id, others))
    if key not in _STEPS:
        names = tuple(name(number) for number in range(members))
        here = {other.member_id: other for other in others}
        _STEPS[key] = next_step(CHAIN, names, mine, here, known=known)
    return _STEPS[key]


def agreeing(other, digest):
    """Return `other` with its status agreeing to `digest`, if it is unbound."""
    if other.report.phase is not GuardPhase.UNBOUND:
        return other
    key = (id(other), digest)
    if key not in _AGREEING:
        _AGREEING[key] = replace(other, report=replace(other.report, agreed_digest=digest))
    return _AGREEING[key]


def ever_claimed(number, home, floors):
    """Yield every status from this home that could still arrive, for each file's current and past states."""
    for file_id, file in enumerate(home.files):
        past = [file, replace(file, armed=False)] if file.armed else [file] if file.activation >= 0 else []
        for was in past:
            yield candidate(number, file_id, was, UNKNOWN)
        for floor in floors:
            yield candidate(number, file_id, File(), floor)


def moves(state, floors):
    """Yield every state in which one more guard has bound or activated, given any combination of statuses."""
    for number, home in enumerate(state):
        if home.file.armed:
            continue
        seen = [tuple(ever_claimed(one, other, floors)) for one, other in enumerate(state) if one != number]
        found = set()
        for floor in floors if home.file.activation < 0 else (UNKNOWN,):
            mine = candidate(number, home.file_id, home.file, floor)
            memories = ((), home.file.bound.members) if home.file.bound is not None else ((),)
            for known, others in product(memories, product(*seen)):
                file = _after(len(state), home.file, mine, others, known)
                if file is not None:
                    found.add(file)
        for file in found:
            yield (*state[:number], home.with_file(file), *state[number + 1 :])


def _after(members, file, mine, others, known):
    done = step(members, mine, others, known)
    if isinstance(done, Announce):
        digest = done.digest
        done = step(members, mine, tuple(agreeing(other, digest) for other in others), known)
    match done:
        case Bind():
            return File.bound_to(done)
        case Arm(roster_id=roster_id, members=named):
            assert (file.bound.roster_id, file.bound.members) == (roster_id, named)
            return replace(file, armed=True)
        case _:
            return None


def with_a_new_home(state, *, files, homes):
    """Yield every state in which one more home has been recreated.

    At most `homes` homes are recreated, and each has at most `files` guard files over time.
    """
    already = sum(len(home.files) > 1 for home in state)
    for number, home in enumerate(state):
        if len(home.files) < files and (len(home.files) > 1 or already < homes):
            yield (*state[:number], Home((*home.files, File())), *state[number + 1 :])


def started_over(state, *, files, armed_lost):
    """Yield every state in which one more guard has been replaced. At most `armed_lost` of them may be active."""
    lost = sum(file.armed for home in state for file in home.files[:-1])
    for number, home in enumerate(state):
        if len(home.files) < files and (not home.file.armed or lost < armed_lost):
            yield (*state[:number], Home((*home.files, File())), *state[number + 1 :])


def fair_run(state, floors):
    """Exchange current statuses until nothing changes, and return the final state and each replica's last step."""
    agreed_digest = [b""] * len(state)
    while True:
        seen = [
            candidate(number, home.file_id, home.file, floors[number], agreed_digest[number])
            for number, home in enumerate(state)
        ]
        before = (state, list(agreed_digest))
        steps = []
        for number, home in enumerate(state):
            others = tuple(guard for guard in seen if guard.member_id != name(number))
            done = step(len(state), seen[number], others, ())
            steps.append(done)
            agreed_digest[number] = done.digest if isinstance(done, Announce) else b""
            if isinstance(done, Bind):
                state = (*state[:number], home.with_file(File.bound_to(done)), *state[number + 1 :])
            elif isinstance(done, Arm):
                state = (*state[:number], home.with_file(replace(home.file, armed=True)), *state[number + 1 :])
        if (state, agreed_digest) == before:
            return state, tuple(steps)
