"""No step of an activation or a membership change makes up for votes that a restored guard has lost.

In each scenario the chain is halted at a height that the key has signed, and the sentry is silent.
"""

import pytest
from msgspec import to_builtins

from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.status import GuardPhase
from cmkms.replica.control.requests import Activate
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import change, give_up_guard, renew_guard
from tests.sim.honest.snapshots import Validator
from tests.support.votes import BLOCK_B, CHAIN

RESTORED = "node-0"
WITNESS = "node-1"
ABSENT = "node-2"
KEYS = pytest.mark.parametrize("threshold", [0, 2], ids=["whole key", "key shares"])


def forget_a_vote(validator, snapshot):
    """Sign without one replica, then restore one of the two that signed and leave the other one down.

    The absent replica is only stopped, so it knows that it has lost nothing.
    """
    cluster = validator.cluster
    cluster.leave(ABSENT)
    assert validator.vote()
    markers = dict(cluster.hosts[ABSENT].notes)
    validator.lose_all_and_restore({RESTORED: snapshot})
    cluster.hosts[ABSENT].notes.update(markers)
    validator.chain.trouble = "silent"
    cluster.start(RESTORED, ABSENT)
    cluster.run(3)


def assert_signs_only_later_heights(validator):
    assert not validator.vote(BLOCK_B)
    validator.chain.trouble = ""
    assert not validator.vote(BLOCK_B)
    assert validator.votes_after_new_blocks()


@KEYS
def test_restored_guard_stays_unverified_after_catching_up_on_a_change(tmp_path, monkeypatch, threshold):
    # A scheduled renewal would make the snapshot's share useless, whatever the guard decides.
    monkeypatch.setattr("tests.sim.cluster.hosts.RENEW_SECONDS", 3600.0)
    validator = Validator(tmp_path, threshold=threshold)
    validator.cluster.up()
    validator.sign_blocks(2)
    snapshot = validator.snapshot(RESTORED)
    renew_guard(validator.cluster, WITNESS)
    change(validator.cluster, RESTORED)
    validator.sign_blocks(2)

    forget_a_vote(validator, snapshot)

    assert validator.cluster.process(RESTORED).open_key.roster.number == 2
    assert_signs_only_later_heights(validator)


def test_guard_restored_to_the_middle_of_its_activation_stays_unverified(tmp_path):
    validator = Validator(tmp_path)
    cluster = validator.cluster
    cluster.start()
    assert cluster.run(5, until=lambda: cluster.process(RESTORED).open_key.guard.phase is GuardPhase.BOUND)
    snapshot = validator.snapshot(RESTORED)
    cluster.run(3)
    validator.sign_blocks(2)

    forget_a_vote(validator, snapshot)

    assert cluster.process(RESTORED).open_key.guard.phase is GuardPhase.ARMED
    assert_signs_only_later_heights(validator)


@pytest.mark.parametrize("restarts", [False, True], ids=["at once", "after a restart"])
@pytest.mark.parametrize("members", [(RESTORED, WITNESS, ABSENT), (ABSENT,)], ids=["new guard", "smaller majority"])
def test_starting_point_from_a_restored_guard_is_not_trusted(tmp_path, members, restarts):
    """The new quorum needs neither of the guards that accepted the vote."""
    validator = Validator(tmp_path)
    cluster = validator.cluster.up()
    validator.sign_blocks(2)
    forget_a_vote(validator, validator.snapshot(RESTORED))
    if WITNESS in members:
        give_up_guard(cluster.hosts[WITNESS])
        cluster.start(WITNESS)
        cluster.run(3)

    change(cluster, ABSENT, *members)
    cluster.kill(RESTORED)
    if restarts:
        running = [process.host.name for process in cluster.running]
        cluster.kill(*running)
        cluster.start(*running)
    cluster.run(3)

    assert cluster.process(ABSENT).open_key.roster.number == 2
    assert_signs_only_later_heights(validator)


@KEYS
def test_replacing_a_guard_needs_no_sentry_if_the_others_have_lost_nothing(tmp_path, threshold):
    validator = Validator(tmp_path, threshold=threshold)
    cluster = validator.cluster.up()
    validator.sign_blocks(2)
    validator.chain.trouble = "silent"
    renew_guard(cluster, WITNESS)
    change(cluster, RESTORED)
    cluster.kill(ABSENT)

    validator.sign_blocks(2)


@pytest.mark.parametrize("may_be_restored", [False, True])
def test_starting_point_leaves_a_doubt_only_if_the_host_may_have_been_restored(tmp_path, may_be_restored):
    cluster = Validator(tmp_path, size=1).cluster
    cluster.hosts["node-0"].never_signed = False
    cluster.start()
    process = cluster.process("node-0")
    request = Activate(chain=CHAIN, initial=NEVER_SIGNED, members=["node-0"], may_be_restored=may_be_restored)

    assert operate(process.replica, to_builtins(request))["ok"]
    cluster.run(1)

    assert cluster.activated
    assert process.open_key.guard.verifier.trust.has_doubt == may_be_restored


def test_guards_restored_to_before_they_bound_do_not_repeat_the_activation_as_new(tmp_path):
    """The snapshot of one guard has the starting point, so the other two bind again without any operator."""
    validator = Validator(tmp_path)
    cluster = validator.cluster
    cluster.start()
    snapshots = {name: validator.snapshot(name) for name in (WITNESS, ABSENT)}
    assert cluster.run(5, until=lambda: cluster.process(RESTORED).open_key.guard.phase is GuardPhase.BOUND)
    snapshots[RESTORED] = validator.snapshot(RESTORED)
    cluster.run(3)
    validator.sign_blocks(2)
    assert validator.vote()

    validator.lose_all_and_restore(snapshots)
    validator.chain.trouble = "silent"
    for host in cluster.hosts.values():
        host.never_signed = False
    cluster.start()
    cluster.run(3)

    assert cluster.activated
    assert_signs_only_later_heights(validator)
