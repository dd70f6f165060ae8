"""`cmkms cluster activate` in a home from `init --from` leads through the cutover, and moves the old key last."""

import json
import os
import re

import pytest

from cmkms.cli.key_lock import key_lock
from cmkms.cli.migration.signer_watch import SignerWatch
from cmkms.config.cutover_record import pending_record
from cmkms.config.home import Home
from cmkms.keys.file import parse_key
from tests.support.moving_validator import moving_validator
from tests.support.old_signers import CHAIN, HEIGHT, KEY, NOBODY, OTHER_KEY, TmkmsHome
from tests.support.timeouts import wait_until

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
    assert not old.has_key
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
    assert old.has_key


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
    assert from_node.old.has_key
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
        assert from_tmkms.old.has_key
        assert from_tmkms.node.connections == 0
    assert "done: block" in from_tmkms.cut_over()


def test_tmkms_of_another_chain_or_validator_is_ignored_however_it_finds_its_configuration(from_tmkms, tmp_path):
    other_chain = TmkmsHome(tmp_path / "other chain", "", from_tmkms.node.address)
    other_chain.edit(CHAIN, f"other-{CHAIN}")
    other_key = TmkmsHome(tmp_path / "other key", "", from_tmkms.node.address)
    other_key.write_key(OTHER_KEY)
    with (
        other_chain.running(directory=other_chain.directory),
        other_chain.running(f"--config={other_chain.path}"),
        other_chain.running(TMKMS_CONFIG_FILE=str(other_chain.path)),
        other_key.running(),
    ):
        result = from_tmkms.activate(typed="y\n")
    assert "Is that the only signer" in result.err
    assert "done: block" in result.out


def test_tmkms_with_another_configuration_for_the_same_key_must_stop_too(from_tmkms, tmp_path):
    with TmkmsHome(tmp_path / "twin", "", from_tmkms.node.address).running() as pid:
        assert f"Now stop tmkms (process {pid})" in from_tmkms.next_step()


def test_tmkms_whose_configuration_has_gone_is_not_taken_for_ours_or_for_another(from_tmkms, tmp_path):
    with from_tmkms.old.running("-c", tmp_path / "deleted.toml") as pid:
        asked = from_tmkms.activate(typed="n\n").failed
    assert f"cannot tell which chain tmkms (process {pid}) signs for" in asked


def test_safety_setting_that_is_added_after_init_is_refused(from_tmkms):
    from_tmkms.old.edit("reconnect = true", 'max_height = "200"')
    assert "sets max_height" in from_tmkms.activate("--yes").refused
    assert from_tmkms.old.has_key


def test_another_nodes_connection_does_not_stand_in_for_the_old_nodes_exit(from_node):
    from_node.node.start()
    with from_node.old.running() as pid:
        wait_until(lambda: "stop this one instead" in from_node.next_step())
        from_node.old.use_signer_at(from_node.node.address)
        assert f"stop or restart the node (process {pid})" in from_node.next_step()
        assert from_node.old.has_key
        assert not from_node.node.signed
    assert "done: block" in from_node.activate("--yes").out


def test_node_is_left_with_a_dummy_key_of_its_own(from_node):
    old = from_node.old
    owner = (NOBODY, NOBODY) if os.geteuid() == 0 else (os.geteuid(), old.state_file.stat().st_gid)
    os.chown(old.state_file, *owner)
    from_node.cut_over()
    status = old.key_file.stat()
    assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (*owner, 0o600)
    assert parse_key(old.key_file.read_bytes(), old.key_file).pub_key != KEY.pub_key


@pytest.mark.parametrize(
    ("with_tmkms", "question", "answers"),
    [(False, "Has the one that signed with its own key exited?", "y\ny\n"), (True, "No tmkms is visible", "y\n")],
    ids=["node", "tmkms"],
)
def test_invisible_signer_needs_a_confirmation_and_a_state_at_rest(tmp_path, with_tmkms, question, answers):
    with moving_validator(tmp_path, with_tmkms=with_tmkms, is_visible=False) as validator:
        if not with_tmkms:
            validator.switch_node()
        wait_until(lambda: "to stay unchanged" in validator.next_step(seconds=1))
        assert validator.old.has_key
        validator.chain.add_block(has_vote=False)
        result = validator.activate(typed=answers)
    assert question in result.err
    assert "done: block" in result.out


def test_state_that_changes_after_the_exit_voids_that_evidence(from_tmkms):
    home = Home(from_tmkms.operator.home)
    watch = SignerWatch(home, CHAIN, KEY.pub_key, pending_record(home, CHAIN))
    assert watch.final_state == from_tmkms.old.state_file.read_bytes()

    from_tmkms.old.record_prevote(HEIGHT + 1)
    watch.look()

    assert watch.final_state is None
    assert "No tmkms is visible here" in from_tmkms.activate(typed="n\n").failed


def test_vote_that_cmkms_has_not_issued_is_no_success(from_node):
    add_block = from_node.chain.add_block
    # Every block that cmkms would have signed has another signer's precommit instead.
    from_node.chain.add_block = lambda *, has_vote, **_: add_block(has_vote=has_vote)
    from_node.switch_node()
    assert "does not remember signing" in from_node.activate("--yes").refused


def test_validator_outside_the_set_is_no_success(from_node):
    from_node.switch_node()
    from_node.chain.address = OTHER_KEY.address
    assert "the validator is not in the active set" in from_node.activate("--yes").failed


def test_second_command_in_the_same_home_is_refused(from_tmkms):
    with key_lock(Home(from_tmkms.operator.home)):
        assert "another command is moving a key" in from_tmkms.activate("--yes").failed
    from_tmkms.cut_over()
    with key_lock(Home(from_tmkms.operator.home)):
        assert "another command is moving a key" in from_tmkms.export().failed
    from_tmkms.node.wait_for_signature()


def test_cutover_that_the_previous_release_left_pending_continues(from_node):
    """That release recorded no process, and its node had to generate the dummy key, which reset the state."""
    old = from_node.old
    directory = Home(from_node.operator.home).cutover_dir
    files = {"kind": "node", "config": str(old.config_file), "key": str(old.key_file), "state": str(old.state_file)}
    progress = {"activated_at": 0, "last_vote": {"height": 0, "round": 0, "step": 0}}
    (directory / f"{CHAIN}.json").write_text(json.dumps(files | progress))
    (directory / f"{CHAIN}.state").write_bytes(old.state_file.read_bytes())
    old.key_file.rename(old.key_aside)
    old.start_without_key()
    from_node.chain.add_block(has_vote=False)

    assert "Missed blocks" in from_node.cut_over()
    assert from_node.node.signed[0] > HEIGHT
