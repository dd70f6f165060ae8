"""`cmkms state export --to PATH` returns the key to a node or tmkms, with a state that covers every vote by cmkms."""

import os
import shutil

import pytest

from tests.support.moving_validator import moving_validator
from tests.support.old_signers import CHAIN, HEIGHT, OTHER_KEY, NodeHome, TmkmsHome

NOBODY = 65534


@pytest.fixture
def from_node(tmp_path):
    with moving_validator(tmp_path, with_tmkms=False) as validator:
        validator.cut_over()
        yield validator


@pytest.fixture
def from_tmkms(tmp_path):
    with moving_validator(tmp_path, with_tmkms=True, mounted_at="/tmkms") as validator:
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
    assert not from_node.old.key_file.exists()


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
