"""The replica's identity key, stored in the format of CometBFT's `node_key.json`."""

import pytest

from cmkms.core.errors import OperatorError
from cmkms.keys.identity import create_identity, load_identity

# The key from the published handshake vector, and its file as CometBFT v0.38.25 writes it (148 bytes, one line).
PUBLIC_KEY = bytes.fromhex("6e33bf12c7a972805e494c6c00b56fe73a3f58f2fe9da0092e5d0725c2b09ddf")
GO_FILE = (
    '{"priv_key":{"type":"tendermint/PrivKeyEd25519","value":'
    '"B9MzW5GSaflYy+tO7unwZ/9NOirerF6Bwr9to2oogphuM78Sx6lygF5JTGwAtW/nOj9Y8v6doAkuXQclwrCd3w=="}}'
)


def test_cometbft_node_key_is_loaded(tmp_path):
    path = tmp_path / "identity_key.json"
    path.write_text(GO_FILE)
    path.chmod(0o600)
    identity = load_identity(path)
    assert identity.public_key == PUBLIC_KEY
    assert identity.seed == bytes.fromhex("07d3335b919269f958cbeb4eeee9f067ff4d3a2adeac5e81c2bf6da36a288298")
    assert identity.node_id == "a2bd917f4e232d975ce753b4c00d12164d8b94fc"


def test_created_identity_is_private_and_can_be_loaded(tmp_path):
    path = tmp_path / "identity_key.json"
    created = create_identity(path)
    assert path.stat().st_mode & 0o777 == 0o600
    assert load_identity(path) == created
    assert len(created.node_id) == 40


def test_existing_identity_is_never_overwritten(tmp_path):
    path = tmp_path / "identity_key.json"
    path.write_text("mine")
    with pytest.raises(OperatorError, match="will not be overwritten"):
        create_identity(path)
    assert path.read_text() == "mine"
