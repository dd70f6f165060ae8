"""`cmkms cluster activate` in a home from `init --from` leads through the cutover, and moves the old key last."""

import re

import pytest

from tests.support.moving_validator import moving_validator
from tests.support.old_signers import CHAIN, HEIGHT, TmkmsHome

NOT_DIALING = "does not dial the node"


@pytest.fixture
def from_node(tmp_path):
    with moving_validator(tmp_path, with_tmkms=False) as validator:
        yield validator


@pytest.fixture
def from_tmkms(tmp_path):
    with moving_validator(tmp_path, with_tmkms=True) as validator:
        yield validator


@pytest.fixture(params=["from_node", "from_tmkms"])
def validator(request):
    return request.getfixturevalue(request.param)


def test_cutover_reports_the_first_vote_and_only_renames_the_old_key(validator):
    old = validator.old
    key = old.key_file.read_bytes()
    state = old.state_file.read_bytes()

    said = validator.cut_over()

    first_vote, missed = map(int, re.search(rf"done: block (\d+) of {CHAIN} .* Missed blocks: (\d+)", said).groups())
    assert first_vote == validator.node.signed[0] > HEIGHT
    assert missed == len(validator.chain.missed)
    assert not old.key_file.exists()
    assert (old.key_aside.read_bytes(), old.state_file.read_bytes()) == (key, state)
    assert "nothing was changed" in validator.succeed("cluster", "activate")


def test_chain_that_needs_the_validator_misses_no_block(validator):
    validator.chain.others_power = 1
    assert f"block {HEIGHT + 1} of {CHAIN} has the validator's vote" in validator.cut_over()
    assert not validator.chain.missed


def test_answering_no_changes_nothing(validator):
    before = validator.old.files()
    result = validator.activate(typed="n\n")
    assert (result.code, result.out.splitlines()[-1]) == (1, "nothing was changed")
    assert validator.old.files() == before
    validator.wait_for_status("has not taken over")


def test_node_is_asked_for_each_step_in_turn(from_node):
    old = from_node.old
    old.edit("double_sign_check_height = 0", "double_sign_check_height = 10")
    assert "double_sign_check_height = 0" in from_node.next_step()
    old.edit("double_sign_check_height = 10", "double_sign_check_height = 0")
    assert f'priv_validator_laddr = "{from_node.node.address}"' in from_node.next_step()
    old.use_signer_at(from_node.node.address)
    assert "Now restart the node" in from_node.next_step()
    assert old.key_file.exists()


def test_cutover_that_times_out_changes_nothing_and_can_be_repeated(from_node):
    before = from_node.old.files()
    error = from_node.operator.at_home("cluster", "activate", "--yes", "--timeout", "0.2").failed
    assert "timed out after 0.2 s" in error
    assert f"Run `cmkms cluster activate --home {from_node.operator.home}` again" in error
    assert from_node.old.files() == before
    assert "done: block" in from_node.cut_over()


def test_state_that_has_fallen_behind_the_chain_is_refused_before_the_key_moves(from_node):
    from_node.chain.others_power = 1  # No block comes while the replica is inactive.
    from_node.chain.add_block(has_vote=True)
    from_node.switch_node()
    assert "another signer is using the key" in from_node.activate("--yes").refused
    assert from_node.old.key_file.exists()
    assert not from_node.node.signed


def test_replica_leaves_the_node_to_tmkms_until_the_cutover_also_after_a_restart(from_tmkms):
    from_tmkms.wait_for_status(NOT_DIALING)
    from_tmkms.stop_replica()
    from_tmkms.start_replica()
    from_tmkms.wait_for_status(NOT_DIALING)
    assert from_tmkms.node.connections == 0
    assert "done: block" in from_tmkms.cut_over()


def test_vote_that_only_tmkms_can_repeat_is_refused_and_the_node_is_left_to_tmkms(from_tmkms):
    from_tmkms.chain.others_power = 1
    from_tmkms.old.record_prevote(HEIGHT + 1)
    before = from_tmkms.old.files()

    assert "only it can repeat that signature" in from_tmkms.activate("--yes").refused

    assert from_tmkms.old.files() == before
    assert not from_tmkms.node.signed
    from_tmkms.wait_for_status(NOT_DIALING)


def test_cutover_waits_for_a_running_tmkms_to_stop(from_tmkms):
    with from_tmkms.old.running() as pid:
        assert f"Now stop tmkms (process {pid})" in from_tmkms.next_step()
        assert from_tmkms.old.key_file.exists()
        assert from_tmkms.node.connections == 0
    assert "done: block" in from_tmkms.cut_over()


def test_tmkms_of_another_chain_is_ignored(from_tmkms, tmp_path):
    other = TmkmsHome(tmp_path / "other", "", from_tmkms.node.address)
    other.edit(CHAIN, f"other-{CHAIN}")
    with other.running():
        result = from_tmkms.activate(typed="y\n")
    assert "No tmkms is visible here" in result.err
    assert "done: block" in result.out
