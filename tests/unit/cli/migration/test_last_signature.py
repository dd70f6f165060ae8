"""What other signers signed last, read from the homes that the real programs left behind."""

import json
import shutil

import pytest

from cmkms.cli.migration.states import read_last_signature
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.state_file import SignState
from tests.support.guard_records import GOLDEN_CHAIN, GOLDEN_PUB_KEY, OTHER_KEY, SIGNERS, hrs


def last(*paths, pub_key=GOLDEN_PUB_KEY):
    return read_last_signature(paths, GOLDEN_CHAIN, pub_key)


@pytest.mark.parametrize(
    ("path", "stands_in"),
    [
        ("tmkms", "tmkms/tmkms-state.json"),
        ("tmkms/tmkms.toml", "tmkms/tmkms-state.json"),
        ("cosmos-kms", "cosmos-kms/state/golden-1.json"),
        ("cometkms", "node-1/priv/priv_validator_state.json"),
        ("horcrux-single", "state/golden-1_priv_validator_state.json"),
        ("horcrux-2of3", "cosigner_1/state/golden-1_priv_validator_state.json"),
        ("priv_val_server", "priv_val_server/priv_validator_state.json"),
        ("priv_val_server/priv_validator_state.json", "priv_val_server/priv_validator_state.json"),
    ],
)
def test_the_last_signature_of_every_signer_is_found(path, stands_in):
    found = last(SIGNERS / path)
    assert found.state.hrs == hrs(31, 0, 3)
    assert found.where.endswith(stands_in)
    assert found.is_proven


def test_a_partial_signature_of_one_cosigner_counts(tmp_path):
    shutil.copytree(SIGNERS / "horcrux-2of3", tmp_path / "h")
    for home in (tmp_path / "h").iterdir():
        (home / "state" / "golden-1_priv_validator_state.json").unlink()
        (home / "golden-1_shard.json").unlink()
    found = last(tmp_path / "h")
    assert (found.state, found.is_proven) == (SignState(hrs(31, 0, 3)), False)


def test_a_home_without_a_state_does_not_count(tmp_path):
    shutil.copytree(SIGNERS / "cometkms", tmp_path / "c")
    (tmp_path / "c" / "node-1" / "priv" / "priv_validator_state.json").unlink()
    with pytest.raises(OperatorError, match="not every home of"):
        last(tmp_path / "c")


@pytest.mark.parametrize("home", ["cometkms/node-1", "horcrux-2of3/cosigner_1"])
def test_one_home_is_not_enough_if_another_may_be_newer(home):
    with pytest.raises(OperatorError, match="not every home of"):
        last(SIGNERS / home)


def test_a_state_at_height_0_shows_nothing():
    found = last(SIGNERS / "cometkms" / "node-2" / "priv" / "priv_validator_state.json")
    assert found.state.hrs == NEVER
    assert "does not show what has been signed" in found.where


def test_the_paths_of_a_container_are_found_beside_its_configuration(tmp_path):
    config = (SIGNERS / "tmkms" / "tmkms.toml").read_text().replace("HOME/tmkms-state", "/tmkms/state/golden-1")
    (tmp_path / "tmkms.toml").write_text(config)
    (tmp_path / "state").mkdir()
    shutil.copy(SIGNERS / "tmkms" / "tmkms-state.json", tmp_path / "state" / "golden-1.json")
    assert last(tmp_path).state.hrs == hrs(31, 0, 3)


def test_the_home_of_a_node_is_read(tmp_path):
    (tmp_path / "config").mkdir()
    (tmp_path / "data").mkdir()
    (tmp_path / "config" / "config.toml").write_text('priv_validator_laddr = ""\n')
    (tmp_path / "config" / "genesis.json").write_text(json.dumps({"chain_id": GOLDEN_CHAIN}))
    shutil.copy(SIGNERS / "priv_val_server" / "priv_validator_state.json", tmp_path / "data")
    assert last(tmp_path).state.hrs == hrs(31, 0, 3)


def test_a_key_file_instead_of_a_state_is_named():
    with pytest.raises(OperatorError, match="is a key, not a state"):
        last(SIGNERS / "priv_validator_key.json")


@pytest.mark.parametrize("signer", ["tmkms", "cosmos-kms", "cometkms", "horcrux-single", "horcrux-2of3"])
def test_the_state_beside_another_key_is_refused(signer):
    with pytest.raises(OperatorError, match="is a different key"):
        last(SIGNERS / signer, pub_key=OTHER_KEY.pub_key)


def test_a_state_without_signature_or_key_proves_nothing(tmp_path):
    """As tmkms keeps it, once its key was taken away."""
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "t")
    (tmp_path / "t" / "consensus.key").unlink()
    for path in (tmp_path / "t", SIGNERS / "tmkms" / "tmkms-state.json"):
        found = last(path)
        assert (found.state.hrs, found.is_proven) == (hrs(31, 0, 3), False)


def test_files_of_no_signer_are_refused(tmp_path):
    with pytest.raises(OperatorError, match="does not contain a complete signer file"):
        last(tmp_path)
    with pytest.raises(OperatorError, match="no such file"):
        last(tmp_path / "state.json")
