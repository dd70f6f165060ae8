"""Only a listed claim says whose a token is, and the developer and the operators learn when a release has none."""

import json
import time

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cmkms.core.errors import OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.claims import GOOGLE_ISSUER
from cmkms.secrets.config import TokenRules, read_service
from tests.support.secrets.operated import APP, File, OperatedServer, public, seed

ISSUER = ec.generate_private_key(ec.SECP256R1())
JWT = '[jwt]\njwks = "jwks.json"\nissuer = "issuer"\naudience = "kms"\n'
DEFAULT = File("ann", settings=JWT)
TENANTS = File("ann", settings=f'{JWT}owner_claims = ["tenant.id"]')
RELEASE = f'[[release]]\napp_id = "{APP}"\nimage_digest = "one"\n'
OWN_TENANT = 'claims = { "tenant.id" = "ann" }\n'


@pytest.fixture
def server(tmp_path):
    key = jwt.algorithms.ECAlgorithm.to_jwk(ISSUER.public_key(), as_dict=True) | {"kid": "1"}
    (tmp_path / "jwks.json").write_text(json.dumps({"keys": [key]}))
    with OperatedServer(tmp_path, TENANTS) as server:
        yield server


def publish(server, more):
    warnings = []
    KMSClient(config=server.config).publish(RELEASE + more, seed("ann"), env=b"A=1", warn=warnings.extend)
    return warnings


def fetch(server, tenant):
    def attest(nonce):
        claims = {"iss": "issuer", "aud": "kms", "exp": int(time.time()) + 3600, "eat_nonce": nonce}
        claims |= {"image_digest": "one", "tenant": {"id": tenant}}
        return jwt.encode(claims, jwt.Key.load(ISSUER, "ES256"), "ES256", {"kid": "1"})

    return KMSClient(config=server.config, attest=attest).retrieve_secrets(APP).env


def test_listed_claim_admits_only_its_owner(server):
    assert (publish(server, OWN_TENANT), fetch(server, "ann")) == ([], b"A=1")
    with pytest.raises(OperatorError, match=r"claim tenant\.id does not match ann"):
        fetch(server, "eve")


def test_stored_publication_admits_nobody_once_its_claim_is_no_longer_listed(server):
    publish(server, OWN_TENANT)
    checked = server.check(DEFAULT)
    assert ("loses access" in checked, "do not say whose" in checked) == (True, True)
    server.install(DEFAULT)
    with pytest.raises(OperatorError, match="do not say whose"):
        fetch(server, "ann")
    assert "do not say whose" in server.wait(DEFAULT).stderr
    assert "do not say whose" in server.doctor(DEFAULT).stdout
    checked = server.check(TENANTS)
    assert ("gains access" in checked, "the same value for tenant.id" in checked) == (True, True)


@pytest.mark.parametrize(
    "claims", ['attester_type = "TDX"', '"submods.gce.project_id" = "ann"', '"tenant.id" = ""', '"tenant.id" = [""]']
)
def test_developer_is_told_which_claims_identify_an_owner(server, claims):
    with pytest.raises(OperatorError, match=r"has no keys and accepts no token.* owner claim \(tenant\.id\)"):
        publish(server, f"claims = {{ {claims} }}")
    [warning] = publish(server, f'claims = {{ {claims} }}\nkeys = ["{public("current")}"]')
    assert "accepts no token" in warning


def test_wait_fails_until_the_servers_have_the_same_owner_claims(server):
    result = server.wait(DEFAULT)
    assert (result.exit_code, "[jwt] differs from this file" in result.stderr) == (1, True)


@pytest.mark.parametrize(("issuer", "counts"), [(GOOGLE_ISSUER, True), ("https://issuer.example", False)])
def test_subject_identifies_an_owner_only_at_google(issuer, counts):
    assert ("sub" in TokenRules(jwks="keys", issuer=issuer, audience="kms").effective_owner_claims) is counts


def test_file_without_owner_claims_has_the_digests_that_older_servers_report(tmp_path):
    (tmp_path / "kms.toml").write_text(JWT)
    service = read_service(tmp_path / "kms.toml", 1)
    assert service.digest == "fe6c46ebb4e58c05"
    assert service.settings["[jwt]"] == "55d707a153ec7fc5098444257a62ef34"
    assert service.settings["recovery"] == "12ae32cb1ec02d01eda3581b127c1fee"
