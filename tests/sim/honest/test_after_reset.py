"""After a watermark reset, the sentry still protects a restored guard, and another signer is still noticed."""

import pytest
from msgspec.structs import replace

from cmkms.core.membership.files import read_rosters, store_rosters
from cmkms.core.votes.values import Timestamp
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.operators import change, lower, renew_guard
from tests.sim.honest.snapshots import Validator
from tests.support.votes import BLOCK_B, KEY, precommit, prevote

OLD_BLOCKS = 8
SIZES = pytest.mark.parametrize("size", [1, 3])
RELEASES = pytest.mark.parametrize("is_dated", [True, False], ids=["dated", "undated"])


def reset(folder, size, *, is_dated=True, threshold=0):
    """Return a validator whose watermarks were reset, and whose sentry still shows the old chain.

    Unless `is_dated`, the homes have no record of when that was.
    """
    validator = Validator(folder, size, threshold=threshold)
    cluster = validator.cluster.up()
    validator.sign_blocks(OLD_BLOCKS)
    cluster.run(5)
    lower(cluster)
    cluster.run(3)
    if not is_dated:
        cluster.kill(*cluster.hosts)
        for host in cluster.hosts.values():
            store_rosters(host.files, host.disk, tuple(replace(one, approvals=()) for one in read_rosters(host.files)))
        cluster.start()
        cluster.run(3)
    return validator


def restart_chain(validator):
    validator.chain.height = validator.chain.node = 1
    validator.chain.began.clear()


def restore_all_after(validator, action):
    snapshots = {name: validator.snapshot(name) for name in validator.cluster.hosts}
    assert action()
    validator.lose_all_and_restore(snapshots)
    validator.cluster.start()
    validator.cluster.run(3)


@SIZES
@RELEASES
@pytest.mark.parametrize("blocks", [0, 3], ids=["at the first height", "later"])
def test_restored_guards_consult_the_sentry_of_a_stalled_chain(tmp_path, size, is_dated, blocks):
    validator = reset(tmp_path, size, is_dated=is_dated)
    restart_chain(validator)
    validator.sign_blocks(blocks)
    validator.cluster.run(90)
    height = validator.chain.height
    if blocks:
        assert validator.vote()

    restore_all_after(validator, lambda: validator.ask(prevote(height, 1)))

    assert not validator.ask(prevote(height, 1, BLOCK_B))
    assert {process.open_key.filters.ruling.rule.name for process in validator.cluster.running} == {"already-voted"}
    assert validator.votes_after_new_blocks()


def test_sentry_counts_if_the_chain_has_been_halted_since_before_the_reset(tmp_path):
    """The watermarks are reset to recover burned heights, so the sentry's old blocks are of the current chain."""
    validator = Validator(tmp_path)
    cluster = validator.cluster.up()
    validator.chain.go_on(OLD_BLOCKS)
    assert validator.ask(prevote(OLD_BLOCKS + 1))
    validator.chain.go_on()
    assert validator.ask(prevote(5000))
    cluster.run(5)
    lower(cluster, height=OLD_BLOCKS + 1)
    cluster.run(3)

    restore_all_after(validator, validator.vote)

    assert not validator.vote(BLOCK_B)


@pytest.mark.parametrize(("size", "threshold"), [(1, 0), (3, 0), (3, 2)])
def test_sentry_on_the_old_chain_costs_no_vote_but_cannot_verify_a_rebooted_guard(tmp_path, size, threshold):
    validator = reset(tmp_path, size, threshold=threshold)
    cluster = validator.cluster
    assert validator.ask(prevote(1))
    cluster.cut_power(*cluster.hosts)
    cluster.start()
    cluster.run(3)
    assert not validator.ask(prevote(2))


def test_sentry_on_the_old_chain_is_still_ignored_after_a_membership_change(tmp_path):
    validator = reset(tmp_path, 3)
    assert validator.ask(prevote(1))
    renew_guard(validator.cluster, "node-1")
    change(validator.cluster, "node-0")
    validator.cluster.leave("node-1")  # A guard that joined later has no record of the reset.
    validator.cluster.run(2)
    assert validator.ask(prevote(2))


def test_sentry_whose_old_chain_kept_going_counts_as_silent(tmp_path):
    validator = reset(tmp_path, 3)
    validator.chain.go_on(2)
    assert validator.ask(prevote(1))


def show_precommit(validator, height, unix_time):
    """Show the replicas a block with a precommit by this key that they did not issue."""
    request = precommit(height, block=BLOCK_B)
    _, sign_bytes = hrs_and_sign_bytes(replace(request, vote=replace(request.vote, timestamp=Timestamp(unix_time, 0))))
    for process in validator.cluster.running:
        process.host.besieged = True
        process.run(lambda process=process: process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes)))
    validator.cluster.run(2)


@SIZES
@RELEASES
@pytest.mark.parametrize("has_time", [True, False], ids=["just before ours", "without a timestamp"])
def test_conflicting_precommit_is_noticed(tmp_path, size, is_dated, has_time):
    validator = reset(tmp_path, size, is_dated=is_dated)
    restart_chain(validator)
    validator.sign_blocks(2)
    process = validator.cluster.running[0]
    signed_at = int(process.host.wall()) if has_time else 0
    assert validator.ask(precommit(3))
    validator.cluster.run(0.5)

    show_precommit(validator, 3, signed_at)

    assert process.open_key.on_chain.signed_elsewhere == 3


@SIZES
def test_other_signer_is_noticed_before_the_first_vote_on_the_new_chain(tmp_path, size):
    validator = reset(tmp_path, size)
    process = validator.cluster.running[0]

    show_precommit(validator, 3, int(process.host.wall()))

    assert process.open_key.on_chain.signed_elsewhere == 3


@SIZES
@RELEASES
def test_precommit_from_the_old_chain_is_not_blamed_on_another_signer(tmp_path, size, is_dated):
    validator = reset(tmp_path, size, is_dated=is_dated)
    process = validator.cluster.running[0]
    signed_at = int(process.host.wall()) - 10
    restart_chain(validator)
    validator.sign_blocks(2)

    show_precommit(validator, OLD_BLOCKS, signed_at)

    assert not process.open_key.on_chain.signed_elsewhere
    assert validator.vote()
