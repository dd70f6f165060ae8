"""Ask each key server directly for every revoked release, as the holder of its key would (see PROTOCOL.md)."""

import hashlib
import json
import time
from base64 import b64encode
from functools import cache

import httpx
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.process.drills.outcomes import DEADLINE_SECONDS, require, until
from tests.process.drills.terminal import together

_REFUSALS = {403, 404}
"""The statuses for an unlisted key and for an application without releases. Any other error would prove nothing."""


async def check_revoked(site):
    """Too few servers to decrypt anything ever serve a revoked release, and after a moment none does."""
    servers = [server for server in site.servers if server.is_started and not server.is_hung]

    async def problem():
        for app, key in reversed(site.revoked):
            responses = await together(http.post(f"{one.url}/app/sign", json=_request(app, key)) for one in servers)
            statuses = [response.status_code for response in responses]
            found = f"the revoked key {key.path.name} of {app} gets the statuses {statuses}"
            require(statuses.count(200) < site.needed, found)
            if {*statuses} - _REFUSALS:
                return found
        return ""

    async with httpx.AsyncClient(trust_env=False, timeout=2 * DEADLINE_SECONDS) as http:
        await until(problem)


def _request(app, key):
    pem = _sealing_key()
    now = int(time.time())
    signed = json.dumps(["cmkms application", app, "", now, hashlib.sha256(pem).hexdigest()]).encode()
    proof = {"public_key": key.public, "signature": b64encode(key.sign(signed)).decode()}
    return {"app_id": app, "rsa_pubkey_tmp": b64encode(pem).decode(), "attest_time": now, **proof}


@cache
def _sealing_key():
    key = rsa.generate_private_key(65537, 2048).public_key()
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
