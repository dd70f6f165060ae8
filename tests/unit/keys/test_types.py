"""Ed25519 and secp256k1 keys: their files and signatures match CometBFT's."""

import json
import pickle

import pytest

from cmkms.core.errors import SecretFileError
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.keys.types import KEY_TYPES, signed_by
from tests.support.key_files import GOLDEN, b64, put, with_priv_key

SECP256K1_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141


@pytest.fixture(params=KEY_TYPES)
def golden(request, tmp_path):
    """A CometBFT key file, its parsed content, and messages that CometBFT signed with it."""
    content = (GOLDEN / f"{request.param}.json").read_text()
    messages = json.loads((GOLDEN / "wire.json").read_text())["messages"][request.param]
    return put(tmp_path, content), json.loads(content), messages


def test_key_file_matches_cometbft(golden, tmp_path):
    path, document, _ = golden
    key = load_key_file(path)
    assert (key.address, b64(key.pub_key)) == (document["address"], document["pub_key"]["value"])
    write_key_file(tmp_path / "written.json", key)
    assert json.loads((tmp_path / "written.json").read_text()) == document


def test_signatures_match_cometbft(golden):
    path, _, messages = golden
    key = load_key_file(path)
    for name in ("proposal", "prevote", "precommit"):
        for sign_bytes in map(bytes.fromhex, messages[name]["sign_bytes"]):
            signature = key.sign(sign_bytes)
            assert signature in bytes.fromhex(messages[name]["response"])
            assert signed_by(key.pub_key, sign_bytes, signature)
            assert not signed_by(key.pub_key, sign_bytes + b"!", signature)


def test_key_type_is_determined_by_public_key_size():
    assert len({key_type.pub_key_bytes for key_type in KEY_TYPES.values()}) == len(KEY_TYPES)


@pytest.mark.parametrize("key_type", KEY_TYPES.values(), ids=KEY_TYPES)
def test_private_key_cannot_be_printed_or_pickled(key_type):
    key = generate_key(key_type)
    assert repr(key) == f"{type(key).__name__}(address={key.address})"
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        with pytest.raises(TypeError, match="cannot be pickled"):
            pickle.dumps(key, protocol)


def test_high_s_signature_is_invalid():
    """It is mathematically valid, but nodes reject it."""
    key = generate_key(KEY_TYPES["secp256k1"])
    signature = key.sign(b"vote")
    high = (SECP256K1_ORDER - int.from_bytes(signature[32:])).to_bytes(32)
    assert not signed_by(key.pub_key, b"vote", signature[:32] + high)


@pytest.mark.parametrize("value", [bytes(32), b"\xff" * 32, b"\x01" * 31, b"\x01" * 64])
def test_invalid_secp256k1_scalar_is_rejected(tmp_path, value):
    path = put(tmp_path, with_priv_key("tendermint/PrivKeySecp256k1", b64(value)))
    with pytest.raises(SecretFileError, match="is not a valid 32-byte secp256k1 private key"):
        load_key_file(path)
