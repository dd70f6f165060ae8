"""Encryption of key shares at rest."""

import pytest

from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.store import KeyMarker, ShareStore


def test_share_is_encrypted_if_a_passphrase_is_configured(cheap_encryption, tmp_path):
    home = Home(tmp_path)
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("correct horse")
    passphrase.chmod(0o600)
    make_private_dir(home.data_dir)
    stores = KeyStores(tmp_path, {"encrypted-file": {"passphrase": "file:passphrase"}})
    epoch = split_key(ED25519, ED25519.random_scalar(), 2, ["a", "b", "c"])["a"]
    ShareStore(home, "testnet-1", KeyMarker(), sealer=stores.share_sealer(Owner("a", "testnet-1"))).stage(epoch)

    (file,) = home.chain_dir("testnet-1").iterdir()
    assert epoch.secret_share.hex().encode() not in file.read_bytes()
    assert ShareStore(home, "testnet-1", KeyMarker(), sealer=stores.share_sealer(Owner("a", "testnet-1"))).epochs == (
        epoch,
    )
    for sealer in (None, stores.share_sealer(Owner("b", "testnet-1"))):
        with pytest.raises(OperatorError):
            ShareStore(home, "testnet-1", KeyMarker(), sealer=sealer)
