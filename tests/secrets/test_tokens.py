"""JWKS caching for attestation tokens while the issuer is offline or returns invalid responses."""

import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cmkms.secrets.config import TokenRules
from cmkms.secrets.http_client import new_http
from cmkms.secrets.server.attestation import ProofError, TokenKeys
from tests.support.web_server import web

DAY = 86400


def key_set(name):
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    return json.dumps({"keys": [json.loads(jwt.algorithms.ECAlgorithm.to_jwk(key)) | {"kid": name}]}).encode()


async def test_last_good_keys_are_kept_while_issuer_fails():
    now, answers = [0.0], [(200, key_set("1"))]
    keys = TokenKeys(new_http(), lambda: now[0])
    with web(lambda *_: answers[-1]) as url:
        rules = TokenRules(jwks=url, issuer="issuer", audience="kms")
        assert (await keys.get(rules, "1", "ES256")).key_id == "1"
        for trouble in ((500, b""), (200, b"[]"), (200, b" " * 2**20), (200, b'{"keys": []}')):
            now[0] += DAY
            answers.append(trouble)
            assert (await keys.get(rules, "1", "ES256")).key_id == "1"
        answers.append((200, key_set("2")))
        now[0] += DAY
        assert (await keys.get(rules, "2", "ES256")).key_id == "2"
        with pytest.raises(ProofError, match="signed by a key that"):
            await keys.get(rules, "1", "ES256")


async def test_oversized_response_is_rejected():
    with web(lambda *_: (200, b" " * 2**20)) as url:
        rules = TokenRules(jwks=url, issuer="issuer", audience="kms")
        with pytest.raises(ProofError, match="response exceeds 262144 bytes"):
            await TokenKeys(new_http()).get(rules, "1", "ES256")
