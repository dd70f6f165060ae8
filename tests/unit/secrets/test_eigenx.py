"""Compatibility with EigenX KMS clients, based on their documented requests and response types."""

import base64
import json

import pytest
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from nacl.signing import SigningKey

from cmkms.core.errors import ConfigError
from cmkms.monitoring.logs import Log, configure_logging
from cmkms.secrets.config import DEV_CHAIN, trial_seed
from cmkms.secrets.curve import G2, combine, fits, key_part
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.server.key_server import Options, Server
from tests.support.plain_http import HTTP
from tests.support.secrets.key_servers import MASTER, holders, make_home, served

SEALING = rsa.generate_private_key(65537, 2048)
OWN = bytes(range(32))
OAEP = padding.OAEP(padding.MGF1(SHA256()), SHA256(), None)


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    folder = tmp_path_factory.mktemp("operators")
    release = (
        f'[[release]]\napp_id = "shop"\nimage_digest = "sha256:{"ab" * 32}"\n'
        'encrypted_env = "sealed"\npublic_env = { REGION = "north" }\n'
    )
    with served(holders(folder, releases=release)) as found:
        yield found


def number_to_bytes(point):
    """Decode a point like the client in the EigenX README (commit 5ac9e026)."""
    assert point["Y"] == 0
    return point["X"].to_bytes(48)


def compressed_bytes(point):
    """Decode a point like later EigenX clients (commit 048ad49)."""
    return base64.b64decode(point["CompressedBytes"])


@pytest.mark.parametrize(
    ("version", "read"),
    [
        ({"attest_time": 1640995200}, number_to_bytes),
        ({"attestation_method": "", "attestation_time": 1640995200}, compressed_bytes),
        ({"attestation_method": "", "attest_time": 1.5}, compressed_bytes),
    ],
)
def test_every_eigenx_client_version_retrieves_its_secrets(urls, version, read):
    pem = SEALING.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)

    def ask(url, digest):
        simulated = {"AppID": "shop", "ImageDigest": f"sha256:{digest}", "IssuedAt": 1, "PublicKey": to_base64(pem)}
        proof = to_base64(json.dumps(simulated).encode())
        request = {"app_id": "shop", "attestation": proof, "rsa_pubkey_tmp": to_base64(pem)}
        return HTTP.post(f"{url}/secrets", json=request | version)

    parts = {}
    for number, url in enumerate(urls, 1):
        answer = ask(url, "ab" * 32).json()
        assert (answer["encrypted_env"], json.loads(answer["public_env"])) == ("sealed", {"REGION": "north"})
        point = json.loads(SEALING.decrypt(base64.b64decode(answer["encrypted_partial_sig"]), OAEP))
        # EigenX clients number the servers in the order in which they query them.
        parts[number] = read(point)
    assert combine(parts) == key_part(MASTER, "shop")
    assert ask(urls[0], "cd" * 32).status_code == 403


def test_pubkey_response_includes_eigenx_field_names(urls):
    reported = HTTP.get(f"{urls[0]}/pubkey").json()
    assert base64.b64decode(reported["masterPublicKey"]["CompressedBytes"]) == G2.base(MASTER)
    names = ("operatorAddress", "isActive", "commitments", "version")
    assert [reported[name] for name in names] == ["1", True, [], 1]
    assert fits(key_part(MASTER, "shop"), "shop", bytes.fromhex(reported["master_public_key"]))


def test_unauthenticated_app_sign_request_is_refused_with_explanation(urls):
    refused = HTTP.post(f"{urls[0]}/app/sign", json={"AppID": "shop", "AttestationTime": 0})
    assert (refused.status_code, "AppID alone does not authenticate" in refused.text) == (401, True)


def opened(folder, key, listed=None):
    """Return key server 1 on chain 31337 with private key `key`. `listed` extends its entry in the file."""
    home = make_home(folder / "home")
    config = None
    if listed is not None:
        config = folder / "kms.toml"
        config.write_text(f'[[operator]]\nid = 1\nurl = "http://127.0.0.1"\n{listed}')
    return Server(Options(1, DEV_CHAIN, home.path, config=config, private_key=to_base64(key)), home, Log())


@pytest.mark.parametrize("listed", [None, ""])
def test_private_key_is_ignored_when_test_keys_are_in_use(tmp_path, listed, capfd):
    configure_logging("info", "json")
    server = opened(tmp_path, OWN + bytes(SigningKey(OWN).verify_key), listed)
    assert bytes(server.key) == trial_seed(1)
    assert "--p2p-private-key is ignored" in capfd.readouterr().err


def test_private_key_must_match_listed_public_key(tmp_path):
    public = to_base64(bytes(SigningKey(OWN).verify_key))
    (tmp_path / "other").mkdir()
    assert bytes(opened(tmp_path, OWN, f'public_key = "{public}"').key) == OWN
    with pytest.raises(ConfigError, match=r"public_key for key server .* does not match"):
        opened(tmp_path / "other", bytes(32), f'public_key = "{public}"')
