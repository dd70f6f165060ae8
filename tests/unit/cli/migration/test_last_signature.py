"""Reading the last signature of other signers, from home directories written by the real programs."""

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
def test_last_signature_is_found_for_every_signer(path, stands_in):
    found = last(SIGNERS / path)
    assert found.state.hrs == hrs(31, 0, 3)
    assert found.where.endswith(stands_in)
    assert found.is_proven


def test_partial_signature_of_one_cosigner_counts(tmp_path):
    shutil.copytree(SIGNERS / "horcrux-2of3", tmp_path / "h")
    for home in (tmp_path / "h").iterdir():
        (home / "state" / "golden-1_priv_validator_state.json").unlink()
        (home / "golden-1_shard.json").unlink()
    found = last(tmp_path / "h")
    assert (found.state, found.is_proven) == (SignState(hrs(31, 0, 3)), False)


def test_cluster_with_a_missing_state_file_is_refused(tmp_path):
    shutil.copytree(SIGNERS / "cometkms", tmp_path / "c")
    (tmp_path / "c" / "node-1" / "priv" / "priv_validator_state.json").unlink()
    with pytest.raises(OperatorError, match="not every home of"):
        last(tmp_path / "c")


@pytest.mark.parametrize("home", ["cometkms/node-1", "horcrux-2of3/cosigner_1"])
def test_single_home_of_a_cluster_is_refused(home):
    with pytest.raises(OperatorError, match="not every home of"):
        last(SIGNERS / home)


def test_state_at_height_0_proves_nothing():
    found = last(SIGNERS / "cometkms" / "node-2" / "priv" / "priv_validator_state.json")
    assert found.state.hrs == NEVER
    assert "does not show what has been signed" in found.where


def test_container_paths_are_resolved_relative_to_the_configuration(tmp_path):
    config = (SIGNERS / "tmkms" / "tmkms.toml").read_text().replace("HOME/tmkms-state", "/tmkms/state/golden-1")
    (tmp_path / "tmkms.toml").write_text(config)
    (tmp_path / "state").mkdir()
    shutil.copy(SIGNERS / "tmkms" / "tmkms-state.json", tmp_path / "state" / "golden-1.json")
    assert last(tmp_path).state.hrs == hrs(31, 0, 3)


def test_node_home_is_read(tmp_path):
    (tmp_path / "config").mkdir()
    (tmp_path / "data").mkdir()
    (tmp_path / "config" / "config.toml").write_text('priv_validator_laddr = ""\n')
    (tmp_path / "config" / "genesis.json").write_text(json.dumps({"chain_id": GOLDEN_CHAIN}))
    shutil.copy(SIGNERS / "priv_val_server" / "priv_validator_state.json", tmp_path / "data")
    assert last(tmp_path).state.hrs == hrs(31, 0, 3)


def test_key_file_given_as_state_is_refused():
    with pytest.raises(OperatorError, match="no state for chain"):
        last(SIGNERS / "priv_validator_key.json")


@pytest.mark.parametrize("signer", ["tmkms", "cosmos-kms", "cometkms", "horcrux-single", "horcrux-2of3"])
def test_state_of_another_key_is_refused(signer):
    with pytest.raises(OperatorError, match="is a different key"):
        last(SIGNERS / signer, pub_key=OTHER_KEY.pub_key)


def test_state_without_signature_or_key_is_unproven(tmp_path):
    """This is what remains of tmkms once its key has been removed."""
    shutil.copytree(SIGNERS / "tmkms", tmp_path / "t")
    (tmp_path / "t" / "consensus.key").unlink()
    for path in (tmp_path / "t", SIGNERS / "tmkms" / "tmkms-state.json"):
        found = last(path)
        assert (found.state.hrs, found.is_proven) == (hrs(31, 0, 3), False)


def test_unrecognized_or_missing_path_is_refused(tmp_path):
    with pytest.raises(OperatorError, match="no chain was found"):
        last(tmp_path)
    with pytest.raises(OperatorError, match="no such file"):
        last(tmp_path / "state.json")


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("tmkms.toml", 'consensus_key_path = "secret.key"\nstate_file_path = "state.json"'),
        ("tmkms.toml", '[[chain]]\nid = "c"'),
        ("tmkms.toml", ""),
        ("config.yaml", "signMode: threshold"),
        ("kms.yaml", "chains: []"),
    ],
)
def test_unusable_configuration_is_refused(tmp_path, name, content):
    (home := tmp_path / "signer").mkdir()
    (home / name).write_text(content)
    for path in (home / name, home, tmp_path):
        with pytest.raises(OperatorError, match="no chain was found"):
            last(path)
