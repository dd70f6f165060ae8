"""Passphrase encryption of secrets, in a format that any Argon2id and AES-GCM implementation can decrypt."""

import json
from base64 import b64decode
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from cmkms.config.secret_sources import read_source
from cmkms.core.errors import SecretFileError
from cmkms.keys.encrypted_file import Sealer

FILE = Path("share")
HERE = {"replica": "node-0", "chain": "testnet-1"}


def test_secret_decrypts_only_with_its_passphrase_and_owner(cheap_encryption):
    content = Sealer(b"correct").seal(b"a secret", HERE)
    assert b"a secret" not in content
    sealer = Sealer(b"correct")
    assert sealer.open(content, FILE, HERE) == b"a secret"
    with pytest.raises(SecretFileError, match="the passphrase is wrong or the file is corrupt"):
        Sealer(b"wrong").open(content, FILE, HERE)
    with pytest.raises(SecretFileError, match="the passphrase is wrong"):
        Sealer(b"correct ").open(content, FILE, HERE)
    with pytest.raises(SecretFileError, match="encrypted for replica 'node-0', not 'node-1'"):
        sealer.open(content, FILE, HERE | {"replica": "node-1"})
    with pytest.raises(SecretFileError, match="the passphrase is wrong or the file is corrupt"):
        sealer.open(content.replace(b"node-0", b"node-1"), FILE, HERE | {"replica": "node-1"})
    for damaged in (b"", b"{}", content[:60], content.replace(b'"salt"', b'"Salt"')):
        with pytest.raises(SecretFileError, match="was not encrypted by cmkms"):
            sealer.open(damaged, FILE, HERE)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_passphrase_file_saved_on_windows_is_read(cheap_encryption, tmp_path, encoding):
    file = tmp_path / "passphrase"
    file.write_bytes("grün\r\n".encode(encoding))
    file.chmod(0o600)
    assert read_source("file:passphrase", tmp_path, "passphrase") == "grün".encode()
    # Earlier releases included the byte order mark and line ending in the passphrase. Their files must still open.
    once = file.read_bytes().rstrip(b"\r\n")
    assert Sealer("grün".encode()).open(Sealer(once).seal(b"a secret", HERE), FILE, HERE) == b"a secret"


def test_file_format_matches_documentation():
    header, sealed = Sealer(b"correct").seal(b"a secret", HERE).splitlines()
    reported = json.loads(header)
    assert (reported["passes"], reported["memory"]) == (3, 64 * 1024 * 1024)
    salt = b64decode(reported["salt"])
    memory = reported["memory"] // 1024
    kdf = Argon2id(salt=salt, length=32, iterations=reported["passes"], lanes=1, memory_cost=memory)
    nonce = b64decode(sealed)[:12]
    rest = b64decode(sealed)[12:]
    assert AESGCM(kdf.derive(b"correct")).decrypt(nonce, rest, header) == b"a secret"
