"""HTTP handlers that sit in front of a key server: a transparent proxy and a dishonest one."""

import base64
import hashlib
import json

from nacl.signing import SigningKey

from cmkms.secrets.config import trial_seed
from cmkms.secrets.encoding import signed_reply, to_base64
from tests.support.plain_http import HTTP


def forward(url):
    """Return a handler that proxies requests to `url`."""

    def answer(method, path, data):
        reply = HTTP.request(method, url + path, content=data)
        return reply.status_code, reply.content, ("kms-signature", reply.headers.get("kms-signature", ""))

    return answer


def lying(url, node_id, lies):
    """Return a handler that proxies to `url`, falsifies the fields in `lies` and signs as server `node_id`."""

    def answer(method, path, data):
        reported = HTTP.request(method, url + path, content=data).json()
        for name, lie in lies.items():
            if name in reported:
                reported[name] = lie(reported) if callable(lie) else lie
        body = json.dumps(reported).encode()
        nonce = hashlib.sha256(base64.b64decode(json.loads(data)["rsa_pubkey_tmp"])).hexdigest() if data else ""
        signature = SigningKey(trial_seed(node_id)).sign(signed_reply(body, nonce)).signature
        return 200, body, ("kms-signature", to_base64(signature))

    return answer
