"""`--timeout` limits a whole command, not counting its prompts, and a long command reports its progress."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import typer

from cmkms.cli import deadline as deadline_module
from cmkms.cli import terminal
from cmkms.cli.deadline import Deadline, NotYetError, settled
from cmkms.core.errors import UnavailableError
from tests.unit.signing.fakes import ManualClock


@pytest.fixture
def clock(monkeypatch):
    clock = ManualClock()
    for module in (terminal, deadline_module):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=clock.advance))
    return clock


def until(clock, seconds):
    def attempt():
        if clock.now < seconds:
            raise NotYetError("not yet")

    return attempt


def visit(deadline, clock, chains, seconds_each):
    for _ in deadline.each_chain(range(chains), "checking"):
        clock.advance(seconds_each)


def test_consecutive_waits_share_the_timeout(clock):
    deadline = Deadline(10)
    deadline.wait_for(until(clock, 7))
    with pytest.raises(UnavailableError, match="timed out after 10 s: not yet"):
        deadline.wait_for(until(clock, 14))
    assert clock.now == pytest.approx(10, abs=0.2)


@pytest.mark.parametrize("seconds", [0.005, 0.05, 0.5, 5])
def test_wait_ends_soon_after_its_condition_is_met(clock, seconds):
    Deadline(10).wait_for(until(clock, seconds))
    assert clock.now <= seconds + min(seconds + 0.01, 0.1)
    clock.now = 0.0
    settled(lambda: clock.now, lambda now: now < seconds, 10)
    assert clock.now <= seconds + min(seconds + 0.01, 0.1)


def test_time_at_a_prompt_does_not_count(clock, monkeypatch):
    monkeypatch.setattr(typer, "confirm", lambda *_, **__: clock.advance(600) or True)
    deadline = Deadline(10)
    terminal.confirm("Continue?", yes=False)
    assert deadline.remaining == pytest.approx(10)


def test_pass_over_many_chains_is_cut_short_and_shows_progress(clock, capsys):
    deadline = Deadline(3)
    with pytest.raises(UnavailableError, match=r"timed out after 3 s: checking chain 13 of 250\. Run it again"):
        deadline.wait_for(lambda: visit(deadline, clock, chains=250, seconds_each=0.25), "Run it again")
    assert capsys.readouterr().err.splitlines() == ["checking chain 5 of 250", "checking chain 9 of 250"]


def test_timeout_keeps_the_reason_from_the_last_complete_pass(clock):
    deadline = Deadline(3)

    def attempt():
        visit(deadline, clock, chains=4, seconds_each=0.1)
        raise NotYetError("kms-2 is offline")

    with pytest.raises(UnavailableError, match="timed out after 3 s: kms-2 is offline"):
        deadline.wait_for(attempt)


def test_zero_timeout_still_makes_one_complete_silent_attempt(clock, capsys):
    deadline = Deadline(0)
    deadline.wait_for(lambda: visit(deadline, clock, chains=3, seconds_each=0.25))
    assert (clock.now, capsys.readouterr().err) == (0.75, "")


def test_slow_polls_soon_leave_the_replica_as_much_time_again(clock):
    begun = []

    def attempt():
        begun.append(clock.now)
        clock.advance(0.5)
        until(clock, 7)()

    Deadline(10).wait_for(attempt)
    pauses = [later - earlier - 0.5 for earlier, later in pairwise(begun)]
    assert pauses == pytest.approx([0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.5, 0.5, 0.5])
