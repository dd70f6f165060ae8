"""Key server shares at rest: passphrase encryption, and restoring lost shares with the recovery key."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
from nacl.public import PrivateKey, SealedBox

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import OperatorError
from cmkms.core.files import write_durably
from cmkms.secrets.curve import G2
from cmkms.secrets.server.shares import open_shares, recover_shares
from cmkms.signing.shares.epoch import encode_epoch, split_key
from cmkms.signing.shares.group import ED25519
from tests.support.key_servers import Operators
from tests.support.secrets.key_servers import make_home
from tests.support.secrets.operated import run


def secret_file(path, text):
    path.write_text(text)
    path.chmod(0o600)
    return path


def test_one_home_and_recovery_key_restore_lost_shares(tmp_path):
    recovery = PrivateKey.generate()
    operators = Operators(tmp_path, [*"123"], recovery=bytes(recovery.public_key))
    operators.start(*"123")
    operators.until(lambda: operators.settled(*"123"), 100)
    [key] = operators.recoverable()
    operators.run(5)
    operators.kill(*"123")
    left = operators.homes["3"].path
    with pytest.raises(OperatorError, match="contains no share for the recovery key"):
        recover_shares(left, "3", "", [secret_file(tmp_path / "other", "00" * 32)], tmp_path / "out", ED25519)
    with pytest.raises(OperatorError, match="contains no share; expected the --home of key server 3"):
        recover_shares(tmp_path / "slip", "3", "", [tmp_path / "other"], tmp_path / "out", ED25519)
    # Garbage or forged copies from a dishonest server must not prevent recovery of the valid ones.
    [sealed, *_] = left.rglob("sealed-*-1")
    secret_file(sealed.with_name(f"{sealed.name}0"), "nonsense")
    epoch = operators.stored("3")[-1]
    forged = SealedBox(recovery.public_key).encrypt(encode_epoch(replace(epoch, index=epoch.holders["1"])))
    write_durably(sealed.with_name(f"{sealed.name}1"), forged)
    file = secret_file(tmp_path / "recovery.key", recovery.encode().hex())
    found = recover_shares(left, "3", "", [file], tmp_path / "out", ED25519).homes
    assert {*found} == {"1", "2"}
    for server, home in found.items():
        shutil.rmtree(operators.homes[server].path)
        home.rename(operators.homes[server].path)
    operators.start(*"123")
    operators.run(100)
    assert operators.settled(*"123")
    assert operators.recoverable() == {key}


def test_recover_says_when_more_keys_are_needed(tmp_path):
    key = PrivateKey.generate()
    epochs = split_key(G2, bytes(31) + b"\7", 3, [*"1234"])
    survivor = make_home(tmp_path / "home")
    store = open_shares(survivor, "4", "")
    store.stage(epochs["4"])
    store.keep_sealed("1", epochs["1"].number, SealedBox(key.public_key).encrypt(encode_epoch(epochs["1"])))
    keys = "--recovery", secret_file(tmp_path / "right", key.encode().hex())
    keys += "--recovery", secret_file(tmp_path / "wrong", "09" * 32)
    result = run(kms_server, "recover", survivor.path, "--node-id", 4, "--out", tmp_path / "out", *keys)
    assert (result.exit_code, "node-1: copy this" in result.stdout) == (0, True)
    assert "wrong decrypts no other server's share" in result.stderr
    assert "do not reach the threshold yet, and need 1 more" in result.stderr


def test_share_is_encrypted_with_a_passphrase(cheap_encryption, tmp_path, monkeypatch):
    home = make_home(tmp_path / "home")
    passphrase = f"file:{secret_file(tmp_path / 'passphrase', 'correct horse')}"
    epoch = split_key(G2, bytes(31) + b"\7", 2, ["1", "2"])["1"]
    store = open_shares(home, "1", passphrase)
    store.stage(epoch)
    assert epoch.secret_share.hex() not in "".join(path.read_text() for path in home.data_dir.rglob("share-*"))
    assert open_shares(home, "1", passphrase).epochs == (epoch,)
    asked = []
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("getpass.getpass", lambda what: asked.append(what) or "correct horse")
    assert open_shares(home, "1", "prompt").epochs == (epoch,)
    assert asked == ["passphrase for the shares: "]
    secret_file(tmp_path / "passphrase", "wrong horse")
    with pytest.raises(OperatorError, match="the passphrase is wrong"):
        open_shares(home, "1", passphrase)
    with pytest.raises(OperatorError, match=r"is encrypted; .* pass --passphrase"):
        open_shares(home, "1", "")
    with pytest.raises(OperatorError, match="--passphrase: expected a passphrase source"):
        open_shares(home, "1", "correct horse")
