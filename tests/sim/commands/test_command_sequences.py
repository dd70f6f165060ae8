"""No sequence of commands and faults double-signs."""

import pytest

from tests.sim.commands.bugs import BUGS
from tests.sim.commands.plans import Plan, plan_for
from tests.sim.commands.search import run, shrink
from tests.sim.mutations.patching import patched

SEEDS = range(16)


@pytest.mark.parametrize("seed", SEEDS)
def test_random_sequence_does_not_double_sign(seed):
    outcome = run(plan_for(seed))
    assert not outcome.kind, str(shrink(outcome))


@pytest.mark.parametrize(
    ("deployment", "steps"),
    [
        ("3-own", "export 0 tmkms; successor 0; blocks 1; reclaim 1 without"),
        ("3-sentry", "export 0 cometbft 1; successor 0; blocks 3; reclaim 1 with"),
        ("1-sentry", "export 0 tmkms; successor 0; blocks 1; reclaim 0 without; import_state 0; start 0"),
        ("3-none-shares", "power_off 012; start 012; allow_height 0 0"),
        ("3-sentry", "replace_guard 2; start 2; change_members 0 012; stop 0; wait 2"),
        ("1-own", "replace_guard 0; start 0"),
        ("1-none", "restart_chain; reset"),
    ],
)
def test_commands_succeed_and_signing_resumes(deployment, steps):
    """A search in which every command was refused, or nothing was signed afterward, would prove nothing."""
    outcome = run(Plan.parse(deployment, f"{steps}; blocks 5"))
    assert not outcome.kind, str(outcome)
    assert not [line for line in outcome.log if " failed: " in line]
    last_request = [line for line in outcome.log if " precommit at " in line][-1]
    assert last_request.endswith("for A: signed")


def test_exception_no_new_block_is_reproduced_and_excused():
    outcome = run(Plan.parse("1-sentry-needed", "vote prevote A hidden; restore 0 1; start 0; challenge"))
    assert not outcome.kind, str(outcome)
    for block in "AB":
        assert any(line.endswith(f"prevote at 2/0 for {block}: signed") for line in outcome.log)


@pytest.mark.parametrize(("deployment", "is_advised"), [("1-sentry-needed", True), ("1-sentry", False)])
def test_reclaim_advises_a_confirmation_only_if_no_block_can_come(deployment, is_advised):
    outcome = run(Plan.parse(deployment, "export 0 tmkms; successor 0; blocks 2; reclaim 0 without"))
    assert not [line for line in outcome.log if " failed: " in line]
    assert any("allow-height" in line for line in outcome.log) is is_advised


@pytest.mark.parametrize(
    ("deployment", "members", "is_refused"),
    [
        ("3-own-needed", "0", True),
        ("3-own-needed", "01", False),
        ("3-sentry-needed", "0", False),
        ("3-own", "0", False),
    ],
)
def test_membership_change_is_refused_only_if_it_would_halt_the_chain(deployment, members, is_refused):
    outcome = run(Plan.parse(deployment, f"blocks 1; change_members 0 {members}; blocks 5"))
    assert any("this change would halt" in line for line in outcome.log) is is_refused
    last_request = [line for line in outcome.log if " precommit at " in line][-1]
    assert last_request.endswith("for A: signed")


def test_replica_survives_a_ballot_in_which_every_connected_member_has_lost_its_guard():
    first_loss = "replace_guard 1; start 1; during_next_command 6 cut 2; change_members 012 012"
    outcome = run(Plan.parse("3-own", f"{first_loss}; replace_guard 0; start 0; change_members 1 012", seed=1160))
    assert not outcome.kind, str(outcome)


def test_same_plan_gives_the_same_log():
    plan = Plan.parse("3-sentry-shares", "replace_guard 2; start 2; change_members 012 012; export 0 tmkms")
    assert run(plan).log == run(plan).log


def test_failure_is_shrunk_and_printed_with_its_seed():
    plan = Plan.parse("1-own", "next_round; blocks 2; wait 1; restore 0 1; export 0 horcrux; blocks 1", seed=7)
    with patched(BUGS["doubt-exported-without-rpc"].patch):
        failure = shrink(run(plan))
    assert str(failure).endswith("--seed 7 --replay 'blocks 2; restore 0 1; export 0 horcrux'")
