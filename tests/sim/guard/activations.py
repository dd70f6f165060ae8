"""Activations of several guards as states to search: what every guard file is bound to, and every status that it
reported.

The adversary is stronger than any network. The status of an unbound file may be seen at any later time, with any height
that its replica could give, and with agreement to any activation. The status of a bound or armed file may be seen
forever, mixed with others. A process may forget the members of its guard. Every step comes from the real `next_step`.
"""

from __future__ import annotations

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
"""All activations that a file was ever bound to. States use their numbers, which are compared a thousand times
faster.
"""


class File(Struct, frozen=True):
    """One guard file, of a home's first nonce (0) or a later one. `activation`: the one that it is bound to
    permanently.
    """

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
    """Every file that a home ever had. The last is the present one."""

    files: tuple[File, ...] = (File(),)

    @property
    def file(self):
        return self.files[-1]

    @property
    def nonce(self):
        return len(self.files) - 1

    def with_file(self, file):
        return replace(self, files=(*self.files[:-1], file))


def name(number):
    return f"node-{number}"


@cache
def identity(number):
    return hashlib.sha256(name(number).encode()).digest()


@cache
def candidate(number, nonce, file, floor, agrees=b""):
    """The status that a replica reports about that file. Cached, so that statuses are compared by identity."""
    phase, roster_id, at = GuardPhase.UNBOUND, NO_ROSTER, NEVER
    bound = file.bound
    if bound is not None:
        phase, roster_id, at = GuardPhase.BOUND, bound.roster_id, bound.initial.hrs
        floor = initial = bound.initial
        agrees = activation_digest(bound.roster_id, initial.hrs, initial.sign_bytes, initial.accepted_at)
    if file.armed:
        phase, floor, agrees = GuardPhase.ARMED, UNKNOWN, b""
    made = f"{number}.{nonce}".encode().ljust(16)
    claim = GuardStatus(CHAIN, KEY_HASH, phase, roster_id, made, 1, at, floor, agrees)
    return ObservedGuard(name(number), identity(number), claim)


_STEPS = {}
_AGREEING = {}


def step(members, mine, others, known):
    """Call `next_step` once for each set of statuses, which are cached (`candidate`) and compared by identity."""
    key = (members, id(known), id(mine), *map(id, others))
    if key not in _STEPS:
        names = tuple(name(number) for number in range(members))
        here = {other.member_id: other for other in others}
        _STEPS[key] = next_step(CHAIN, names, mine, here, known=known)
    return _STEPS[key]


def agreeing(other, digest):
    """An unbound guard agrees to any activation."""
    if other.claim.phase is not GuardPhase.UNBOUND:
        return other
    key = (id(other), digest)
    if key not in _AGREEING:
        _AGREEING[key] = replace(other, claim=replace(other.claim, agrees=digest))
    return _AGREEING[key]


def ever_claimed(number, home, floors):
    """Every status of that home that may still arrive: of each file, in its present and earlier states."""
    for nonce, file in enumerate(home.files):
        past = [file, replace(file, armed=False)] if file.armed else [file] if file.activation >= 0 else []
        for was in past:
            yield candidate(number, nonce, was, UNKNOWN)
        for floor in floors:
            yield candidate(number, nonce, File(), floor)


def moves(state, floors):
    """Every state after one guard has bound or armed, with any mixture of statuses at its replica."""
    for number, home in enumerate(state):
        if home.file.armed:
            continue
        seen = [tuple(ever_claimed(one, other, floors)) for one, other in enumerate(state) if one != number]
        found = set()
        for floor in floors if home.file.activation < 0 else (UNKNOWN,):
            mine = candidate(number, home.nonce, home.file, floor)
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
    """Every state after one home was made again, while no more than `homes` of them were.

    No home has more than `files` files in its life.
    """
    already = sum(len(home.files) > 1 for home in state)
    for number, home in enumerate(state):
        if len(home.files) < files and (len(home.files) > 1 or already < homes):
            yield (*state[:number], Home((*home.files, File())), *state[number + 1 :])


def started_over(state, *, files, armed_lost):
    """Every state after one unarmed guard was replaced; also up to `armed_lost` armed ones."""
    lost = sum(file.armed for home in state for file in home.files[:-1])
    for number, home in enumerate(state):
        if len(home.files) < files and (not home.file.armed or lost < armed_lost):
            yield (*state[:number], Home((*home.files, File())), *state[number + 1 :])


def fair_run(state, floors):
    """Connect all replicas with their present statuses, until nothing changes any more. Returns the last step of
    each.
    """
    agrees = [b""] * len(state)
    while True:
        seen = [
            candidate(number, home.nonce, home.file, floors[number], agrees[number])
            for number, home in enumerate(state)
        ]
        before = (state, list(agrees))
        steps = []
        for number, home in enumerate(state):
            others = tuple(guard for guard in seen if guard.member_id != name(number))
            done = step(len(state), seen[number], others, ())
            steps.append(done)
            agrees[number] = done.digest if isinstance(done, Announce) else b""
            if isinstance(done, Bind):
                state = (*state[:number], home.with_file(File.bound_to(done)), *state[number + 1 :])
            elif isinstance(done, Arm):
                state = (*state[:number], home.with_file(replace(home.file, armed=True)), *state[number + 1 :])
        if (state, agrees) == before:
            return state, tuple(steps)
