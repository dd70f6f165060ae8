"""`cmkms state export --to PATH` returns the key to a node or tmkms, with a state that covers every vote by cmkms."""

import json
import os
import shutil
from contextlib import ExitStack
from dataclasses import replace

import pytest

from cmkms.cli.migration.dialing import pause_dialing
from cmkms.config.home import Home
from cmkms.keys.file import encode_key
from cmkms.replica.key.deferral import PAUSE_SECONDS, RECHECK_SECONDS
from tests.support.fake_rpc import serve
from tests.support.moving_validator import MovingValidator, moving_validator
from tests.support.old_signers import CHAIN, HEIGHT, NOBODY, OTHER_KEY, NodeHome, TmkmsHome
from tests.support.timeouts import wait_until, within

pytestmark = pytest.mark.heavy


@pytest.fixture
def from_node(tmp_path):
    with moving_validator(tmp_path, with_tmkms=False) as validator:
        validator.cut_over()
        yield validator


@pytest.fixture
def from_tmkms(tmp_path):
    with moving_validator(tmp_path, with_tmkms=True, mounted_at="/tmkms", is_visible=False) as validator:
        validator.chain.add_block(has_vote=False)
        validator.cut_over()
        yield validator


@pytest.fixture(params=["from_node", "from_tmkms"])
def validator(request):
    return request.getfixturevalue(request.param)


def refusal(validator, signer, *flags):
    """Return the error, after asserting that the signer's files are as they were, and that cmkms still signs."""
    before = signer.files()
    error = validator.export(*flags, to=signer.path).refused
    assert signer.files() == before
    validator.node.wait_for_signature()
    return error


def assert_can_continue(validator, key):
    """Assert that the old signer has its key, and a state at the last precommit or at a vote still in flight."""
    old = validator.old
    assert old.key_file.read_bytes() == key
    assert not old.key_aside.exists()
    assert int(old.state["height"]) - validator.node.signed[-1] in {0, 1}


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_old_signer_gets_its_key_and_the_last_vote_from_the_replica(validator, is_running):
    key = validator.old.key_aside.read_bytes()
    if not is_running:
        validator.stop_replica()

    assert f"Stopped signing for {CHAIN}" in validator.hand_back()

    assert_can_continue(validator, key)
    assert "already been exported" in validator.export().refused


def test_replica_leaves_the_node_to_tmkms_afterwards(from_tmkms):
    assert "start tmkms" in from_tmkms.hand_back()
    from_tmkms.stop_replica()
    from_tmkms.node.stop()
    from_tmkms.node.start()
    from_tmkms.start_replica()
    from_tmkms.wait_for_status("exported to another signer")
    assert from_tmkms.node.connections == 0


def test_second_cutover_continues_above_the_old_signers_votes(from_node):
    from_node.hand_back()
    last_vote = int(from_node.old.state["height"]) + 3
    while from_node.chain.height < last_vote:
        from_node.chain.add_block(has_vote=True)
    from_node.old.record_precommit(last_vote)
    from_node.node.signed.clear()

    from_node.stop_replica()
    shutil.rmtree(from_node.operator.home)
    from_node.set_up()
    said = from_node.cut_over()

    assert f"done: block {from_node.node.signed[0]} " in said
    assert from_node.node.signed[0] > last_vote
    assert not from_node.old.has_key


class TestRefusal:
    """These tests share one replica, which has to keep signing through them all."""

    @pytest.fixture(scope="class")
    @classmethod
    def signing(cls, tmp_path_factory):
        with moving_validator(tmp_path_factory.mktemp("signing"), with_tmkms=False) as validator:
            validator.cut_over()
            yield validator

    @pytest.fixture
    def node(self, signing, tmp_path):
        return NodeHome(tmp_path / "node", signing.rpc)

    def test_missing_key_is_refused(self, signing, node):
        node.key_file.unlink()
        assert "does not have the key of validator" in refusal(signing, node)

    def test_another_key_is_refused(self, signing, node):
        node.write_key(OTHER_KEY)
        assert "does not have the key of validator" in refusal(signing, node)

    def test_state_of_another_key_is_refused(self, signing, node):
        node.record_precommit(HEIGHT, OTHER_KEY)
        assert str(node.state_file) in refusal(signing, node)

    def test_output_file_is_refused(self, signing, node):
        assert "--out: the state goes into" in refusal(signing, node, "--out", str(node.directory / "state.json"))

    def test_nonexistent_path_is_refused(self, signing, node):
        node.path /= "typo"
        assert "expected a node's home, a tmkms.toml" in refusal(signing, node)

    def test_tmkms_of_another_chain_is_refused(self, signing, tmp_path):
        tmkms = TmkmsHome(tmp_path / "tmkms", signing.rpc, signing.node.address)
        tmkms.edit(CHAIN, "other-1")
        assert f"is not configured for chain {CHAIN}" in refusal(signing, tmkms)

    def test_missing_state_file_is_not_created(self, signing, node):
        node.state_file.unlink()
        assert f"{node.state_file} does not exist" in refusal(signing, node)

    def test_relative_state_file_of_an_unknown_tmkms_is_refused(self, signing, tmp_path):
        tmkms = TmkmsHome(tmp_path / "tmkms", signing.rpc, signing.node.address, mounted_at=".")
        assert "in its working directory" in refusal(signing, tmkms)

    def test_tmkms_that_may_have_the_key_in_memory_is_refused(self, signing, tmp_path):
        tmkms = TmkmsHome(tmp_path / "tmkms", signing.rpc, signing.node.address)
        with tmkms.running("-c", tmp_path / "deleted.toml") as pid:
            assert f"cannot tell which chain tmkms (process {pid}) signs for" in refusal(signing, tmkms)

    def test_running_tmkms_is_refused(self, signing, tmp_path):
        tmkms = TmkmsHome(tmp_path / "tmkms", signing.rpc, signing.node.address)
        with tmkms.running() as pid:
            assert f"tmkms is running (process {pid})" in refusal(signing, tmkms)


def test_higher_state_file_is_not_lowered(validator):
    validator.old.record_precommit(1_000_000)
    state = validator.old.state_file.read_bytes()
    validator.hand_back()
    assert validator.old.state_file.read_bytes() == state


def test_nodes_dummy_key_is_kept_and_its_reset_state_is_raised(from_node):
    old = from_node.old
    key = old.key_aside.read_bytes()
    old.start_without_key()
    dummy = old.key_file.read_bytes()

    from_node.hand_back()

    assert_can_continue(from_node, key)
    (kept,) = old.key_file.parent.glob(f"{old.key_file.name}.unused-*")
    assert kept.read_bytes() == dummy


def test_nodes_configuration_keeps_everything_but_the_signer_address(from_node):
    config = from_node.old.config_file
    from_node.old.edit("\n", "\r\n")
    config.chmod(0o640)
    owner = (NOBODY, NOBODY) if os.geteuid() == 0 else (os.geteuid(), config.stat().st_gid)
    for file in (config, from_node.old.state_file):
        os.chown(file, *owner)
    expected = config.read_bytes().replace(from_node.node.address.encode(), b"")

    from_node.hand_back()

    assert config.read_bytes() == expected
    assert config.stat().st_mode & 0o777 == 0o640
    assert {(file.stat().st_uid, file.stat().st_gid) for file in (config, from_node.old.state_file)} == {owner}


def test_second_export_leaves_the_signers_later_state_alone(from_node):
    from_node.hand_back()
    from_node.old.record_precommit(from_node.chain.height + 5)
    before = from_node.old.files()
    assert "already been exported" in from_node.export().refused
    assert from_node.old.files() == before


def test_state_goes_to_the_working_directory_that_tmkms_had(tmp_path):
    with ExitStack() as stack:
        validator = MovingValidator(tmp_path, stack, with_tmkms=True)
        old = validator.old
        old.edit(f'state_file = "{old.state_file}"', "")
        # `running` starts tmkms one level above its configuration, which has a stale file of the same name beside it.
        stale = old.directory / f"{CHAIN}_priv_validator_state.json"
        shutil.copy(old.state_file, stale)
        old.state_file = old.state_file.rename(tmp_path / stale.name)
        validator.set_up()
        validator.cut_over()
        key = old.key_aside.read_bytes()

        assert "same working directory" in validator.hand_back()

        assert_can_continue(validator, key)
        assert json.loads(stale.read_text())["height"] == str(HEIGHT)


def test_old_key_file_is_reported_and_erased_as_a_copy_and_then_written_anew(validator):
    old = validator.old
    key = old.key_aside.read_bytes()
    assert f"{old.key_aside} is an unused copy" in validator.operator.refused("key", "check")
    validator.operator.write_secret("passphrase", "a long test passphrase")
    validator.operator.append('[encrypted-file]\npassphrase = "file:priv/passphrase"\n')

    assert f"Deleted {old.key_aside}" in validator.succeed("key", "move", "--to", "encrypted-file:priv/key.sealed")
    validator.succeed("key", "check")
    validator.hand_back()

    assert old.has_key
    assert old.key_file.read_bytes().startswith(b"{") == key.startswith(b"{")  # It has the signer's own format.
    assert old.key_file.stat().st_mode & 0o777 == 0o600


def test_replica_dials_again_if_the_export_dies_after_hanging_up(from_tmkms):
    connections = from_tmkms.node.connections
    pause_dialing(Home(from_tmkms.operator.home), CHAIN)
    wait_until(lambda: from_tmkms.node.connections > connections, within(PAUSE_SECONDS))
    from_tmkms.node.wait_for_signature()


def test_replica_dials_again_if_a_reclaim_dies_before_it_can_say_so(from_tmkms):
    from_tmkms.hand_back()
    connections = from_tmkms.node.connections
    Home(from_tmkms.operator.home).no_dialing_marker(CHAIN).unlink()
    wait_until(lambda: from_tmkms.node.connections > connections, within(RECHECK_SECONDS + 2))


def test_sei_node_goes_there_and_back_with_its_own_settings(tmp_path):
    with ExitStack() as stack:
        validator = MovingValidator(tmp_path, stack, with_tmkms=False)
        old = validator.old
        settings = 'mode = "validator"\n\n[priv-validator]\nladdr = ""\n\n[rpc]\nladdr = "tcp://127.0.0.1:1"\n'
        old.config_file.write_text(settings)
        sentry = stack.enter_context(serve(lambda: replace(validator.chain.node_state(), own_address="")))
        old.init_flags = ("--rpc", sentry)
        validator.set_up()
        address = f'laddr = "{validator.node.address}"'
        assert f"under [priv-validator], set:\n\n    {address}" in validator.next_step()
        old.edit('laddr = ""', address)
        validator.node.start()
        assert "done: block" in validator.activate("--yes").out

        validator.hand_back()

        assert old.has_key
        assert old.config_file.read_text() == settings


def test_reclaim_waits_for_the_old_signers_exit_and_takes_its_key_again(tmp_path):
    with moving_validator(tmp_path, with_tmkms=False) as validator:
        old = validator.old
        validator.cut_over()
        validator.hand_back()
        reclaim = ("cluster", "activate", "--confirm", CHAIN, "--from", str(old.path))
        with old.running() as pid:
            assert f"the node is running (process {pid})" in validator.operator.refused(*reclaim)
        assert old.has_key

        assert "done: reclaimed" in validator.succeed(*reclaim)

        assert not old.has_key
        validator.switch_node()
        validator.node.wait_for_signature()


def test_node_that_last_signed_with_an_earlier_key_gets_the_current_one(from_node):
    """After a rotation, the old signer's key and the signature in its state are both out of date."""
    old = from_node.old
    old.key_aside.write_bytes(encode_key(OTHER_KEY))
    old.record_precommit(HEIGHT, OTHER_KEY)
    from_node.hand_back()
    assert old.has_key
    assert int(old.state["height"]) >= from_node.node.signed[-1]
