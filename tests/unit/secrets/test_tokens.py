"""JWKS caching for attestation tokens while the issuer is offline or returns invalid responses."""

import asyncio
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cmkms.core.errors import UnavailableError
from cmkms.monitoring.unhandled import end_jobs
from cmkms.secrets.config import TokenRules
from cmkms.secrets.http_client import new_http
from cmkms.secrets.server.token_keys import TokenKeys
from tests.support.timeouts import eventually
from tests.support.web_server import web

DAY = 86400


def key_set(name):
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    return json.dumps({"keys": [json.loads(jwt.algorithms.ECAlgorithm.to_jwk(key)) | {"kid": name}]}).encode()


async def test_last_good_keys_are_kept_while_issuer_fails():
    now = [0.0]
    answers = [(200, key_set("1"))]
    keys = TokenKeys(new_http(), lambda: now[0])
    with web(lambda *_: answers[-1]) as url:
        rules = TokenRules(jwks=url, issuer="issuer", audience="kms")
        assert (await keys.get(rules, "1", "ES256")).key_id == "1"
        for trouble in ((500, b""), (200, b"[]"), (200, b" " * 2**20), (200, b'{"keys": []}'), (200, b'{"keys": 1}')):
            now[0] += DAY
            answers.append(trouble)
            await keys.refresh(rules)
            assert "last known keys" in str(keys.trouble(rules))
            assert (await keys.get(rules, "1", "ES256")).key_id == "1"
        answers.append((200, key_set("2")))
        now[0] += DAY
        assert (await keys.get(rules, "2", "ES256")).key_id == "2"
        assert (await keys.get(rules, "1", "ES256"), keys.trouble(rules)) == (None, None)


async def test_outage_is_reported_and_ends_without_any_request_from_an_application():
    keys = TokenKeys(new_http())
    answer = [500, b""]
    requests = []
    with web(lambda *request: requests.append(request) or answer) as url:
        rules = TokenRules(jwks=url, issuer="issuer", audience="kms")
        job = asyncio.create_task(keys.run(lambda: rules))
        await eventually(lambda: len(requests) > 1)
        assert "refuses every token" in str(keys.trouble(rules))
        answer[:] = 200, key_set("1")
        await eventually(lambda: not keys.trouble(rules))
        await end_jobs([job])
    assert keys.are_missing(TokenRules(jwks="other.json", issuer="issuer", audience="kms"))


async def test_requests_do_not_wait_for_an_issuer_that_is_known_to_be_down():
    keys = TokenKeys(new_http())
    requests = []
    with web(lambda *request: requests.append(request) or (500, b"")) as url:
        for _ in range(3):
            with pytest.raises(UnavailableError, match="HTTP status 500"):
                await keys.get(TokenRules(jwks=url, issuer="issuer", audience="kms"), "1", "ES256")
    assert len(requests) == 1


async def test_oversized_response_is_rejected():
    with web(lambda *_: (200, b" " * 2**20)) as url:
        rules = TokenRules(jwks=url, issuer="issuer", audience="kms")
        with pytest.raises(UnavailableError, match="response exceeds 262144 bytes"):
            await TokenKeys(new_http()).get(rules, "1", "ES256")
