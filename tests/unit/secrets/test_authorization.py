"""Authorization on the key servers: which attestations and keys get an application's secrets, and client checks."""

import base64
import hashlib
import http.server
import json
import socketserver
import threading
import time
from functools import reduce
from itertools import product
from operator import getitem

import httpx
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_encode
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError
from cmkms.secrets import KMSClient, confidential_space
from cmkms.secrets.config import trial_seed
from cmkms.secrets.curve import G2, key_part
from cmkms.secrets.encoding import to_base64
from tests.support.plain_http import HTTP
from tests.support.secrets.key_servers import MASTER, holders, served
from tests.support.timeouts import within

CHAIN = 11155111
DIGEST = "sha256:" + "ab" * 32
NEXT = "sha256:" + "cd" * 32
CALLER = SigningKey(b"somebody whom the release names.")
ISSUER = ec.generate_private_key(ec.SECP256R1())
SEALING = (
    rsa.generate_private_key(65537, 2048).public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
)
PROJECT = '"submods.gce.project_id"'
SUPPORT = '"submods.confidential_space.support_attributes"'
CLAIMS = {
    "bare": "",
    "anyone": "claims = {}",
    "only-stable": f'claims = {{ {SUPPORT} = "STABLE" }}',
    "only-software": 'claims = { swname = "CONFIDENTIAL_SPACE" }',
    "only-hardware": 'claims = { attester_type = "TDX" }',
    "only-subject": 'claims = { sub = "workload" }',
    "empty-list": f"claims = {{ {PROJECT} = [] }}",
    "empty-value": f'claims = {{ {PROJECT} = "", hwmodel = "TDX" }}',
    "outdated": f'claims = {{ {PROJECT} = "shop-1", {SUPPORT} = "USABLE" }}',
    "empty-support": f'claims = {{ {PROJECT} = "shop-1", {SUPPORT} = [] }}',
}
"""The claims of further applications with the same image."""


def token(nonce, issuer=ISSUER, **changes):
    submods = {"container": {"image_digest": DIGEST}, "gce": {"project_id": "shop-1"}}
    claims = {"iss": "https://issuer.example", "aud": "kms", "exp": int(time.time()) + 3600}
    claims |= {"eat_nonce": nonce, "dbgstat": "disabled-since-boot", "submods": submods}
    return jwt.encode(claims | changes, jwt.Key.load(issuer, "ES256"), "ES256", headers={"kid": "1"})


@pytest.fixture(scope="module")
def operators(tmp_path_factory):
    folder = tmp_path_factory.mktemp("operators")
    key = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(ISSUER.public_key())) | {"kid": "1", "alg": "ES256"}
    # Include a byte order mark, as a Windows editor would.
    (folder / "jwks.json").write_text(json.dumps({"keys": [key]}), encoding="utf-8-sig")
    env = KMSClient(["https://a.example"], pubkey=G2.base(MASTER).hex()).encrypt("shop", b"PASSWORD=x")
    listed = "".join(
        f'[[operator]]\nid = {number}\nurl = "http://127.0.0.1"\n'
        f'public_key = "{to_base64(bytes(SigningKey(trial_seed(number)).verify_key))}"\n'
        for number in (1, 2, 3)
    )
    config = folder / "kms.toml"
    config.write_text(f'{listed}[jwt]\njwks = "jwks.json"\nissuer = "https://issuer.example"\naudience = "kms"\n')
    releases = (
        f'[[release]]\napp_id = "shop"\nimage_digest = "{DIGEST}"\nencrypted_env = "{env}"\n'
        f'public_env = {{ REGION = "north" }}\nclaims = {{ {PROJECT} = ["shop-1", "shop-2"] }}\n'
        f'keys = ["{to_base64(bytes(CALLER.verify_key))}"]\n'
        f'[[release]]\napp_id = "shop"\nimage_digest = "{NEXT}"\npublic_env = {{ REGION = "south" }}\nclaims = {{}}\n'
    )
    for app, claims in CLAIMS.items():
        releases += f'[[release]]\napp_id = "{app}"\nimage_digest = "{DIGEST}"\n{claims}\n'
    with served(holders(folder, config, CHAIN, releases=releases)) as urls:
        yield urls, config


def test_attested_application_gets_its_key_and_environment(operators):
    urls, config = operators
    secrets = KMSClient(urls, config=config, attest=token).retrieve_secrets("shop", DIGEST)
    assert secrets.app_private_key == key_part(MASTER, "shop")
    assert (secrets.env, secrets.public_env) == (b"PASSWORD=x", {"REGION": "north"})
    assert "PASSWORD" not in repr(secrets)
    assert secrets.app_private_key.hex() not in repr(secrets)


def test_each_release_gets_its_own_secrets_during_upgrade(operators):
    urls, config = operators

    def attest(nonce):
        return token(nonce, image_digest=NEXT)

    upgraded = KMSClient(urls, config=config, attest=attest).retrieve_secrets("shop")
    assert (upgraded.app_private_key, upgraded.public_env) == (key_part(MASTER, "shop"), {"REGION": "south"})


def test_attestation_for_unexpected_image_is_rejected(operators):
    urls, config = operators
    with pytest.raises(CmkmsError, match=f"attestation is for image {DIGEST}, not the expected {NEXT}"):
        KMSClient(urls, config=config, attest=token).retrieve_secrets("shop", NEXT)


class Launcher(socketserver.UnixStreamServer):
    """A fake of the Confidential Space launcher, which issues attestation tokens."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            wanted = json.loads(self.rfile.read(int(self.headers["content-length"])))
            answer = token(*wanted["nonces"], aud=wanted["audience"]) if wanted["token_type"] == "OIDC" else ""
            self.send_response(200)
            self.end_headers()
            self.wfile.write(answer.encode())

        def address_string(self):
            return ""

    def __init__(self, path):
        super().__init__(str(path), self.Handler)


def test_attestation_from_confidential_space_launcher_is_accepted(operators, tmp_path):
    urls, config = operators
    with Launcher(tmp_path / "socket") as launcher:
        threading.Thread(target=launcher.handle_request).start()
        attest = confidential_space("kms", str(tmp_path / "socket"))
        assert KMSClient(urls, config=config, attest=attest).retrieve_secrets("shop", DIGEST).env == b"PASSWORD=x"


def test_key_listed_in_release_gets_the_secrets(operators):
    urls, config = operators
    caller = KMSClient(urls, config=config, key=bytes(CALLER))
    assert caller.get_app_key("shop") == key_part(MASTER, "shop")
    assert caller.retrieve_secrets("shop", DIGEST).env == b"PASSWORD=x"
    with pytest.raises(CmkmsError, match="lists no keys"):
        caller.get_app_key("bare")
    with pytest.raises(CmkmsError, match="does not list this public_key"):
        KMSClient(urls, config=config, key=bytes(32)).get_app_key("shop")


NONCE = hashlib.sha256(SEALING).hexdigest()


def damaged_key():
    """Return an RSA public key with an even modulus, and its digest."""
    head, *lines, end = SEALING.decode().splitlines()
    der = bytearray(base64.b64decode("".join(lines)))
    der[-6] &= 0xFE  # the last five bytes encode the exponent
    pem = f"{head}\n{to_base64(der)}\n{end}\n".encode()
    return pem, hashlib.sha256(pem).hexdigest()


DAMAGED, DAMAGED_NONCE = damaged_key()


def space(*support, **changes):
    """Return a Confidential Space token with the given support attributes."""
    container = {"image_digest": DIGEST}
    gce = {"project_id": "shop-1"}
    submods = {"container": container, "gce": gce, "confidential_space": {"support_attributes": [*support]}}
    return token(NONCE, **{"swname": "CONFIDENTIAL_SPACE", "submods": submods} | changes)


@pytest.mark.parametrize(
    ("changes", "status", "reason"),
    [
        ({}, 200, ""),
        ({"rsa_pubkey_tmp": "LS0tLS1CRUdJTi..."}, 400, "rsa_pubkey_tmp: expected a base64-encoded PEM public key"),
        ({"app_id": None}, 400, "app_id: Expected `str`, got `null`"),
        ({"app_id": "\ud800"}, 400, "expected a JSON object"),
        ({"attest_time": 1.5}, 200, ""),
        ({"attestation": "\u00e9"}, 400, "attestation: expected base64"),
        ({"rsa_pubkey_tmp": "\u00e9"}, 400, "rsa_pubkey_tmp: expected a base64-encoded PEM public key"),
        (
            {"rsa_pubkey_tmp": to_base64(DAMAGED), "attestation": lambda: token(DAMAGED_NONCE)},
            400,
            ("generate a new one"),
        ),
        ({"app_id": "other"}, 404, "no release found for other"),
        ({"attestation_method": "none"}, 400, "or a key listed in the release"),
        ({"attestation_method": "tpm"}, 400, "unsupported attestation_method tpm"),
        ({"attestation": "eyJ0ZXN0IjoiYXR0ZXN0YXRpb24ifQ=="}, 401, "attestation:"),
        ({"attestation": lambda: token("0" * 64)}, 401, "eat_nonce"),
        ({"attestation": lambda: token(NONCE, exp=1)}, 401, "expired"),
        ({"attestation": lambda: token(NONCE, aud="others")}, 401, "udience"),
        ({"attestation": lambda: token(NONCE, iss="others")}, 401, "ssuer"),
        ({"attestation": lambda: token(NONCE, ec.generate_private_key(ec.SECP256R1()))}, 401, "ignature"),
        ({"attestation": lambda: token(NONCE, dbgstat="enabled")}, 403, "debugging is not disabled"),
        ({"attestation": lambda: token(NONCE, app_id="bank")}, 403, "issued for application bank"),
        ({"attestation": lambda: token(NONCE, image_digest="sha256:00")}, 403, "image digest"),
        ({"attestation": lambda: token(NONCE, submods={"container": {"image_digest": DIGEST}})}, 403, "project_id"),
        ({"attestation": lambda: token(NONCE, image_digest="AB" * 32)}, 200, ""),
        ({"attestation": lambda: token(NONCE, iat=time.time() + 30, nbf=time.time() + 30)}, 200, ""),
        ({"attestation": lambda: space("LATEST", "STABLE", "USABLE")}, 200, ""),
        ({"attestation": lambda: space("USABLE")}, 403, "support_attributes does not match STABLE"),
        ({"attestation": lambda: space("EXPERIMENTAL"), "app_id": "anyone"}, 403, "does not match STABLE"),
        ({"attestation": space}, 403, "does not match STABLE"),
        ({"attestation": lambda: token(NONCE, swname="GCE")}, 403, "does not match STABLE"),
        ({"attestation": lambda: space("STABLE", dbgstat=None)}, 403, "debugging is not disabled"),
        ({"attestation": lambda: space("USABLE"), "app_id": "outdated"}, 200, ""),
        ({"attestation": lambda: space("USABLE"), "app_id": "empty-support"}, 403, "an empty value"),
        ({"app_id": "anyone"}, 200, ""),
        ({"app_id": "bare"}, 403, "its claims do not say whose"),
        ({"attestation": lambda: space("STABLE"), "app_id": "only-stable"}, 403, "its claims do not say whose"),
        ({"attestation": lambda: space("STABLE"), "app_id": "only-software"}, 403, "its claims do not say whose"),
        ({"attestation": lambda: token(NONCE, attester_type="TDX"), "app_id": "only-hardware"}, 403, "not say whose"),
        ({"attestation": lambda: token(NONCE, sub="workload"), "app_id": "only-subject"}, 403, "not say whose"),
        ({"app_id": "empty-list"}, 403, "its claims do not say whose"),
        ({"attestation": lambda: token(NONCE, hwmodel="TDX"), "app_id": "empty-value"}, 403, "not say whose"),
    ],
)
def test_attestation_is_validated_and_refusal_gives_the_reason(operators, changes, status, reason):
    request = {"app_id": "shop", "attestation": token(NONCE), "rsa_pubkey_tmp": to_base64(SEALING)} | changes
    if callable(request["attestation"]):
        request["attestation"] = request["attestation"]()
    if isinstance(request["attestation"], str) and "." in request["attestation"]:
        request["attestation"] = to_base64(request["attestation"].encode())
    answer = HTTP.post(f"{operators[0][0]}/secrets", content=json.dumps(request))
    assert answer.status_code == status, answer.text
    assert reason in answer.text


ODD_VALUES = None, True, 7, 1.5, 10**400, float("inf"), float("nan"), "\ud800", "x" * 50_000, [[]], [{}], {NONCE: 1}
MUST_MATCH = "header.alg", "header.kid", "iss", "aud", "eat_nonce", "dbgstat", "app_id", "submods", "submods.gce"
MUST_MATCH += "submods.gce.project_id", "submods.container", "submods.container.image_digest"
MAY_PASS = "header.crit", "header.b64", "exp", "nbf", "iat", "sub", "jti", "swname", "image_digest"
MAY_PASS += ("submods.confidential_space.support_attributes",)


def token_with(path, value):
    """Return a validly signed token with any value at `path`, which PyJWT would refuse to encode."""
    claims = jwt.decode(space("STABLE"), options={"verify_signature": False}) | {"header": {"alg": "ES256", "kid": "1"}}
    *parents, name = path.split(".")
    reduce(getitem, parents, claims)[name] = value
    signed = b".".join(base64url_encode(json.dumps(part).encode()) for part in (claims.pop("header"), claims))
    return signed + b"." + base64url_encode(jwt.get_algorithm_by_name("ES256").sign(signed, ISSUER))


def test_token_field_of_any_type_gets_a_short_refusal_and_never_a_server_error(operators):
    def send(path, value):
        fields = {"attestation": to_base64(token_with(path, value)), "rsa_pubkey_tmp": to_base64(SEALING)}
        return client.post(f"{operators[0][0]}/secrets", json={"app_id": "shop", **fields})

    with httpx.Client(trust_env=False) as client:
        assert send("sub", "anyone").status_code == 200
        for path, value in product((*MUST_MATCH, *MAY_PASS), ODD_VALUES):
            answer = send(path, value)
            assert answer.status_code in ({401, 403} if path in MUST_MATCH else {200, 401, 403}), (path, value)
            assert len(answer.text) < 3000, path


def test_signed_request_with_an_enormous_time_is_refused(operators):
    proof = to_base64(json.dumps(dict.fromkeys(("image_digest", "public_key", "signature"), "")).encode())
    request = {"app_id": "shop", "attestation_method": "challenge", "attestation": proof, "attest_time": 10**400}
    request["rsa_pubkey_tmp"] = to_base64(SEALING)
    assert HTTP.post(f"{operators[0][0]}/secrets", json=request).status_code == 401


def test_dishonest_server_is_tolerated_and_identified(tmp_path):
    good = holders(tmp_path)
    (tmp_path / "bad").mkdir()
    [liar, *_] = holders(tmp_path / "bad", master=bytes(31) + b"\1")
    with served([good[0], good[1], good[2]]) as urls, served([liar]) as [wrong]:
        client = KMSClient([wrong, *urls[1:]])
        assert client.retrieve_secrets("test-app").app_private_key == key_part(MASTER, "test-app")
        assert client.get_pubkey() == G2.base(MASTER)
        client = KMSClient([wrong, urls[1]], pubkey=G2.base(MASTER).hex())
        client.patience = within(1)
        with pytest.raises(CmkmsError, match=r"key server 1 at .* returned a partial key for a different master key"):
            client.retrieve_secrets("test-app")


@pytest.fixture
def small_stacks():
    """Fix the stack size of new threads, which decides how deeply a server can parse."""
    usual = threading.stack_size(1 << 20)
    yield
    threading.stack_size(usual)


def test_unauthenticated_and_malformed_requests_are_refused(tmp_path, small_stacks):
    with pytest.raises(CmkmsError, match="cannot authenticate the key servers"):
        KMSClient(["https://kms.example"])
    with served(holders(tmp_path)) as urls:
        stranger = HTTP.post(f"{urls[0]}/dkg/share", content=bytes(100))
        assert (stranger.status_code, "only for key servers" in stranger.text) == (401, True)
        nested = HTTP.post(f"{urls[0]}/secrets", content=b'{"a":' + b"[" * 200_000)
        assert (nested.status_code, nested.json()["error"]) == (400, "the request is nested too deeply")
        # A single server cannot vouch for the master public key.
        with pytest.raises(CmkmsError, match="2 are needed"):
            KMSClient(urls[:1]).get_pubkey()
