"""A field of an unexpected type in another signer's files is either understood or reported, and never crashes."""

import json
import shutil
from contextlib import suppress

import pytest
import yaml

from cmkms.cli.migration.keys import read_key
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.migration.states import read_last_signature
from cmkms.core.errors import OperatorError
from tests.support.guard_records import GOLDEN_CHAIN, GOLDEN_PUB_KEY, SIGNERS

SHARD = "horcrux-2of3/cosigner_1/golden-1_shard.json"
FILES = (
    SHARD,
    "horcrux-2of3/cosigner_1/config.yaml",
    "horcrux-2of3/cosigner_1/state/golden-1_share_sign_state.json",
    "horcrux-single/golden-1_priv_validator_key.json",
    "horcrux-single/state/golden-1_priv_validator_state.json",
    "cosmos-kms/kms.yaml",
    "tmkms/tmkms-state.json",
)


def variants(value):
    """Yield copies of a document, each with one value replaced."""
    yield from (None, True, 1.0, "1", [[]], {"a": {}})
    if isinstance(value, dict):
        yield from (value | {name: other} for name in value for other in variants(value[name]))
    elif isinstance(value, list) and value:
        yield from ([other, *value[1:]] for other in variants(value[0]))


@pytest.fixture
def signers(tmp_path):
    return shutil.copytree(SIGNERS, tmp_path / "signers")


@pytest.mark.parametrize("name", FILES)
def test_any_type_gives_the_right_key_or_an_error(signers, name):
    home = signers / name.partition("/")[0]
    path = signers / name
    for document in variants(yaml.safe_load(path.read_text())):
        path.write_text(json.dumps(document))
        with suppress(OperatorError):
            assert read_key(find_chains([home])).pub_key == GOLDEN_PUB_KEY
        with suppress(OperatorError):
            read_last_signature([home], GOLDEN_CHAIN, GOLDEN_PUB_KEY)


def test_share_number_may_be_written_as_a_float(signers):
    (signers / SHARD).write_text(json.dumps(json.loads((signers / SHARD).read_text()) | {"id": 1.0}))
    assert read_key(find_chains([signers / "horcrux-2of3"])).pub_key == GOLDEN_PUB_KEY
