"""Consensus key files: reading the supported formats, writing CometBFT's, and rejecting invalid keys."""

import base64
import json
from pathlib import Path

import pytest

from cmkms.core.errors import OperatorError, SecretFileError
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import load_key_file, parse_key, write_key_file
from cmkms.keys.types import KEY_TYPES
from tests.support.key_files import b64, put, with_priv_key

# The key from `TestPrivvalVectors` in privval/msgs_test.go.
SEED = bytes.fromhex("9d834d3fcac4ee25536b70e15376febb697861ab573405d8b89290417fd16070")
PUB_KEY = bytes.fromhex("556a436f1218d30942efe798420f51dc9b6a311b929c578257457d05c5fcf230")
ADDRESS = "DC52D5CF8DFD1793D71038B342A29B01AD8A5D63"

# The exact bytes that CometBFT v0.38.25 writes for this key, with no trailing newline.
GO_FILE = """{
  "address": "DC52D5CF8DFD1793D71038B342A29B01AD8A5D63",
  "pub_key": {
    "type": "tendermint/PubKeyEd25519",
    "value": "VWpDbxIY0wlC7+eYQg9R3JtqMRuSnFeCV0V9BcX88jA="
  },
  "priv_key": {
    "type": "tendermint/PrivKeyEd25519",
    "value": "nYNNP8rE7iVTa3DhU3b+u2l4YatXNAXYuJKQQX/RYHBVakNvEhjTCULv55hCD1Hcm2oxG5KcV4JXRX0FxfzyMA=="
  }
}"""


def refusal(directory, content):
    """Return the error message for loading `content`, after checking that it reveals no part of the key."""
    path = put(directory, content)
    with pytest.raises(SecretFileError) as caught:
        load_key_file(path)
    message = str(caught.value)
    assert message.startswith(str(path))
    for form in (SEED.hex(), b64(SEED)[:20], b64(SEED + PUB_KEY)[:20], repr(SEED)[2:20]):
        assert form not in message
    assert caught.value.__cause__ is None
    return message


def test_written_file_matches_cometbft_and_is_never_overwritten(tmp_path):
    path = tmp_path / "key.json"
    write_key_file(path, Ed25519Key(SEED))
    with pytest.raises(OperatorError, match="will not be overwritten"):
        write_key_file(path, Ed25519Key(bytes(32)))
    assert (path.read_text(), list(tmp_path.iterdir())) == (GO_FILE, [path])


@pytest.mark.parametrize(
    "content",
    [b64(SEED) + "\n", b64(SEED + PUB_KEY) + "\n", GO_FILE.encode("utf-8-sig"), GO_FILE.encode("utf-16")],
    ids=["tmkms", "cosmos/kms", "Windows", "Windows, UTF-16"],
)
def test_other_formats_and_encodings_are_read(tmp_path, content):
    assert load_key_file(put(tmp_path, content), KEY_TYPES["ed25519"]).address == ADDRESS


ED25519 = "tendermint/PrivKeyEd25519"
OTHER = Ed25519Key(bytes(32)).pub_key
TYPES = (
    *("tendermint/PrivKeySecp256k1eth", "cometbft/PrivKeySecp256k1eth", "cometbft/PrivKeyBls12_381"),
    *("cometbft/PrivKeyMlDsa65", "tendermint/PrivKeySr25519"),
)
NO_SEED = "not a seed followed by its public key"
REFUSED = {
    "another public key": (
        GO_FILE.replace(b64(PUB_KEY), b64(OTHER)),
        f"pub_key is {OTHER.hex()}, but the private key in the same file belongs to {PUB_KEY.hex()}",
    ),
    "an expanded key": (with_priv_key(ED25519, b64(bytes(range(64)))), NO_SEED),
    "64 bytes that are no seed and its public key": (b64(SEED + SEED), "an expanded key"),
    "a seed alone": (with_priv_key(ED25519, b64(SEED)), "is 32 bytes long, expected 64"),
    "the node's P2P key": (with_priv_key(ED25519, b64(SEED + PUB_KEY)), "node_key.json"),
    **{name: (with_priv_key(name, b64(SEED)), f"'{name}', expected ") for name in TYPES},
}


@pytest.mark.parametrize(("content", "why"), REFUSED.values(), ids=REFUSED)
def test_inconsistent_or_unsupported_key_is_rejected(tmp_path, content, why):
    assert why in refusal(tmp_path, content)


@pytest.mark.parametrize("bit", range(0, 512, 37))
def test_any_bit_flip_is_rejected(tmp_path, bit):
    value = bytearray(SEED + PUB_KEY)
    value[bit // 8] ^= 1 << bit % 8
    assert NO_SEED in refusal(tmp_path, with_priv_key(ED25519, b64(bytes(value))))


def test_gno_land_key_file_is_read_and_its_bech32_address_is_checked(tmp_path):
    content = (Path(__file__).parents[2] / "data" / "signers" / "gnoland" / "priv_validator_key.json").read_bytes()
    assert parse_key(content, tmp_path).pub_key == base64.b64decode(json.loads(content)["pub_key"]["value"])
    with pytest.raises(SecretFileError, match="address is g1qq"):
        parse_key(content.replace(b'"g1er', b'"g1qq'), tmp_path)
