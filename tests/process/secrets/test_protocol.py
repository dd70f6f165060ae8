"""Verify the test vectors in docs/secrets/PROTOCOL.md, and the Go client that implements that specification."""

import base64
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from nacl.signing import SigningKey

from cmkms.secrets.config import trial_seed
from cmkms.secrets.curve import G2, combine, fits, key_part
from cmkms.secrets.encoding import signed_reply, statement, to_base64
from cmkms.secrets.encryption import decrypt
from cmkms.signing.shares.shamir import weight
from tests.support.secrets.key_servers import MASTER, holders, served
from tests.support.secrets.proxies import lying
from tests.support.web_server import web

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs" / "secrets" / "PROTOCOL.md").read_text()
EXAMPLE = dict(re.findall(r"(?m)^(\w[\w -]*?)  +(\S.*)$", PAGE))
SIGNED = json.loads(re.search(r"```json\n(.*)\n```", PAGE)[1])


def hexed(name):
    return bytes.fromhex(EXAMPLE[name])


def test_example_partial_keys_combine_to_example_key():
    assert hexed("master_public_key") == G2.base(MASTER)
    parts = {index: hexed(f"part of {index}") for index in (1, 3)}
    for index, part in parts.items():
        assert part == key_part((123456789 + 987654321 * index).to_bytes(32), "shop")
        assert hexed(f"weight of {index}") == weight(G2, index, parts)
    assert hexed("key") == combine(parts) == key_part(MASTER, "shop")
    assert fits(hexed("key"), "shop", hexed("master_public_key"))


def test_example_key_decrypts_example_ciphertext():
    ciphertext = base64.b64decode(EXAMPLE["ciphertext"])
    content = EXAMPLE["its content"].encode()
    assert decrypt("shop", hexed("key"), ciphertext) == content
    head = ciphertext[:100]
    nonce = ciphertext[100:112]
    sealed = ciphertext[112:]
    assert AESGCM(hexed("its AES key")).decrypt(nonce, sealed, b"shop" + head) == content


def test_signed_bytes_match_the_specification():
    key = SigningKey(bytes(32))
    _, app_id, digest, at, nonce = SIGNED
    signed = statement(app_id, digest, at, nonce)
    assert signed.decode() in PAGE
    assert key.sign(signed).signature == base64.b64decode(EXAMPLE["signature"])
    answer = signed_reply(b'{"operator": "1"}', nonce)
    assert key.sign(answer).signature == base64.b64decode(EXAMPLE["kms-signature"])


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_go_client_decrypts_example_despite_dishonest_server(tmp_path):
    if not shutil.which("go"):
        pytest.skip("needs Go")
    client = Path(os.environ.get("CMKMS_TEST_CACHE", ROOT / ".cache")) / "kms-client"
    for command in (["test", "."], ["build", "-o", client, "."]):
        subprocess.run(["go", *command], cwd=ROOT / "configs" / "kms-client", check=True)
    caller = Ed25519PrivateKey.generate()
    (tmp_path / "key.pem").write_bytes(caller.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    named = to_base64(caller.public_key().public_bytes_raw())
    digest = "sha256:" + "ab" * 32
    keys = [to_base64(bytes(SigningKey(trial_seed(number)).verify_key)) for number in (1, 2, 3)]
    (tmp_path / "kms.toml").write_text(
        "".join(
            f'[[operator]]\nid = {at}\nurl = "http://127.0.0.1"\npublic_key = "{key}"\n'
            for at, key in enumerate(keys, 1)
        )
    )
    release = (
        f'[[release]]\napp_id = "shop"\nimage_digest = "{digest}"\nkeys = ["{named}"]\n'
        f'encrypted_env = "{EXAMPLE["ciphertext"]}"\n'
    )
    lies = {"threshold": 1, "encrypted_env": ""}
    with (
        served(holders(tmp_path, tmp_path / "kms.toml", 1, releases=release)) as urls,
        web(lying(urls[0], 1, lies)) as liar,
    ):
        command = [client, "-app", "shop", "-digest", digest, "-pubkey", EXAMPLE["master_public_key"]]
        command += ["-key", tmp_path / "key.pem"]
        for url, key in zip([liar, *urls[1:]], keys, strict=True):
            command += ["-operator", f"{url}#{key}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        assert (done.stdout, done.stderr) == (EXAMPLE["its content"], "")
        started = subprocess.run([*command, "true"], capture_output=True, text=True, check=False, timeout=60)
    assert (started.returncode, "NAME=VALUE form" in started.stderr) == (1, True)  # The plaintext is not a .env file.
