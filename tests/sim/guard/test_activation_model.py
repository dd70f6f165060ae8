"""Exhaustive model check of activation, with stale statuses, overlapping activations and recreated homes.

Safety: all active guard files belong to one activation, unless every home was recreated. Liveness: once faults stop,
either all guards activate or a working remedy is reported.
"""

from collections import Counter, deque

import pytest
from msgspec.structs import replace

from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN
from cmkms.replica.membership.activation_rules import Activated, Blocked
from tests.sim.guard.activation_model import (
    LOW,
    OTHER,
    STATE,
    File,
    Home,
    fair_run,
    moves,
    started_over,
    with_a_new_home,
)

MOST_STATES = 400_000
"""A sanity bound on the state space. Exceeding it indicates a bug in the model."""


def reachable(members, successors):
    first = (Home(),) * members
    seen = {first}
    queue = deque([first])
    while queue:
        for after in successors(queue.popleft()):
            if after not in seen:
                seen.add(after)
                queue.append(after)
        assert len(seen) < MOST_STATES
    return seen


def armed_files(state):
    """Count the files that became active in each activation.

    The starting height is part of an activation's identity.
    """
    return Counter(file.bound for home in state for file in home.files if file.bound is not None and file.armed)


def activations(state):
    return len(armed_files(state))


def activations_with_a_majority(state):
    return sum(armed > len(state) // 2 for armed in armed_files(state).values())


def search(members, floors, *, files, homes):
    """Return all states reachable when up to `homes` homes are recreated."""

    def successors(state):
        yield from moves(state, floors)
        yield from with_a_new_home(state, files=files, homes=homes)

    return reachable(members, successors)


def search_started_over(members, *, files, armed_lost):
    """Return all states reachable when inactive guards are replaced and up to `armed_lost` active ones are lost."""

    def successors(state):
        yield from moves(state, (NEVER_SIGNED,))
        yield from started_over(state, files=files, armed_lost=armed_lost)

    return reachable(members, successors)


@pytest.mark.parametrize(
    ("members", "floors", "files", "homes"),
    [
        (2, (NEVER_SIGNED,), 3, 1),
        (3, (NEVER_SIGNED,), 2, 2),
        (3, (NEVER_SIGNED, UNKNOWN), 1, 0),
        (3, (STATE, LOW, OTHER), 1, 0),
        (2, (STATE, OTHER), 2, 1),
        (2, (NEVER_SIGNED, STATE, UNKNOWN), 2, 1),
    ],
)
def test_only_one_activation_succeeds_and_all_guards_start_at_same_height(members, floors, files, homes):
    states = search(members, floors, files=files, homes=homes)
    assert max(activations(state) for state in states) == 1
    assert any(all(home.file.armed for home in state) for state in states)


@pytest.mark.parametrize(("members", "armed_lost"), [(2, 0), pytest.param(3, 1, marks=pytest.mark.slow)])
def test_only_one_activation_reaches_majority_when_homes_are_recreated(members, armed_lost):
    """This assumes that only a minority of active guards is lost. There is no guarantee beyond that."""
    states = search_started_over(members, files=2, armed_lost=armed_lost)
    assert max(activations_with_a_majority(state) for state in states) == 1


def test_second_activation_requires_recreating_every_home():
    """Replicas cannot detect this case, which is why activation requires a state file or `--never-signed`."""
    states = search(2, (NEVER_SIGNED,), files=2, homes=2)
    twice = [state for state in states if activations(state) > 1]
    assert twice
    assert all(len(home.files) > 1 for state in twice for home in state)


@pytest.mark.parametrize("floors", [(NEVER_SIGNED,) * 3, (STATE, UNKNOWN, UNKNOWN), (STATE, OTHER, LOW)])
def test_activation_completes_once_faults_stop(floors):
    """This holds after any crashes and stale statuses, provided that no home is recreated."""
    states = reachable(3, lambda state: settled_moves(state, floors))
    assert len(states) > 8
    for state in states:
        end, steps = fair_run(state, floors)
        assert all(home.file.armed for home in end)
        assert steps == (Activated(),) * 3


def settled_moves(state, floors):
    """Yield only the moves in which each home reports its true height."""
    for after in moves(state, tuple(dict.fromkeys(floors))):
        if all(file.bound is None or begins_where_all_do(file, floors) for home in after for file in home.files):
            yield after


def begins_where_all_do(file, floors):
    highest = max(floor.hrs for floor in floors)
    distinct = {floor.sign_bytes for floor in floors if floor.hrs == highest}
    latest = max(floor.accepted_at for floor in floors if floor.hrs == highest)
    sign_bytes = distinct.pop() if len(distinct) == 1 else None
    begins = file.bound.initial
    return (begins.hrs, begins.sign_bytes, begins.accepted_at) == (highest, sign_bytes, latest)


def test_activation_with_recreated_home_completes_or_names_working_remedy():
    floors = (NEVER_SIGNED,) * 3
    ends = set()
    for state in search(3, (NEVER_SIGNED,), files=2, homes=2):
        end, steps = fair_run(state, floors)
        if all(home.file.armed for home in end):
            ends.add("armed")
            continue
        assert any(isinstance(step, Blocked) for step in steps)
        if any(home.file.armed for home in end):
            # Either an inactive guard is not a member, or an active one that forgot its members needs to see it. Both
            # take a new roster.
            assert all(step.what_to_do.code == "guard-not-member" for step in steps if isinstance(step, Blocked))
            ends.add("a change of who signs")
            continue
        assert all(step.what_to_do.code == "activation-failed" for step in steps if isinstance(step, Blocked))
        restarted = tuple(
            replace(home, files=(*home.files, File())) if home.file.bound is not None else home for home in end
        )
        again, _ = fair_run(restarted, floors)
        assert all(home.file.armed for home in again)
        ends.add("started over")
    assert ends == {"armed", "a change of who signs", "started over"}
