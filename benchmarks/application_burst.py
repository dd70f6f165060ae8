"""Benchmark a burst of applications that request their secrets from three key servers in the same second.

All requests come from one address, as they would from behind a NAT, and use tokens and RSA keys generated in advance.
Client-side processing is not timed, since real applications run on their own hosts. Reports the waiting time and the
servers' CPU time per request.
"""

import argparse
import asyncio
import hashlib
import json
import os
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from itertools import cycle, islice
from pathlib import Path
from typing import Final

import jwt
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from cmkms.core.errors import UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.secrets.answers import KeyAssembler, Part, most_common_answer
from cmkms.secrets.encoding import from_base64
from cmkms.secrets.encryption import decrypt
from cmkms.secrets.http_client import BusyError
from cmkms.secrets.polling import Polling
from demo.secrets import Operators

_APP = "shop"
_DIGEST = "sha256:shop-image"
_SECRET = b"DATABASE_PASSWORD=swordfish"
_NEEDED: Final = 2
_KEYS: Final = 50
"""Number of RSA keys to reuse. Servers do not cache them, and generating more would take minutes."""
_OK: Final = 200
_PATIENCE_SECONDS: Final = 60.0


def _new_key(_number: int) -> bytes:
    key = rsa.generate_private_key(65537, 2048)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


@dataclass
class _Application:
    """A starting application: its key, its request and the responses it has received."""

    key: rsa.RSAPrivateKey
    request: bytes
    waited: float = 0
    told_to_wait: int = 0
    answers: Mapping[str, Part] = field(default_factory=dict)

    async def start(self, urls: list[str]) -> None:
        """Poll until enough servers have responded, as the real client does."""
        begun = time.monotonic()
        asking = Polling(urls, self._ask, _PATIENCE_SECONDS)
        self.answers = await asking.until(_enough) or {}
        self.waited = time.monotonic() - begun

    async def _ask(self, url: str) -> Part:
        host, _, port = url.removeprefix("http://").partition(":")
        try:
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(self.request)
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
            writer.close()
        except OSError as error:
            raise UnavailableError(str(error)) from None
        lines = dict(line.split(": ", 1) for line in head.decode().lower().split("\r\n")[1:])
        if "retry-after" in lines:
            self.told_to_wait += 1
            raise BusyError("busy", int(lines["retry-after"]))
        if f" {_OK} ".encode() not in head.partition(b"\r\n")[0]:
            raise UnavailableError(f"truncated or refused: {body[:200]!r}")
        return read_json_as(body, Part)

    def has_secret(self) -> bool:
        """Return whether the responses decrypt to the expected secret."""
        oaep = padding.OAEP(padding.MGF1(SHA256()), SHA256(), None)
        recovered = KeyAssembler(_APP, b"", lambda sealed: self.key.decrypt(sealed, oaep)).recover(
            self.answers, _NEEDED
        )
        return recovered is not None and decrypt(_APP, recovered.key, from_base64(recovered.encrypted_env)) == _SECRET


def _enough(answers: Mapping[str, Part]) -> Mapping[str, Part] | None:
    same = most_common_answer(answers, lambda part: part.common)
    return same if len(same) >= _NEEDED else None


def _prepare(count: int, issuer: rsa.RSAPrivateKey) -> list[_Application]:
    with ProcessPoolExecutor() as pool:
        keys = [load_pem_private_key(one, None) for one in pool.map(_new_key, range(_KEYS))]
    made = []
    for key in islice(cycle(keys), count):
        if not isinstance(key, rsa.RSAPrivateKey):
            raise TypeError
        pem = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        claims = {
            "iss": "https://issuer.example",
            "aud": "https://kms.example",
            "exp": int(time.time()) + 3600,
            "eat_nonce": hashlib.sha256(pem).hexdigest(),
            "submods": {"container": {"image_digest": _DIGEST, "env": {"filler": "x" * 1000}}},
        }
        token = jwt.encode(claims, jwt.Key.load(issuer, "RS256"), "RS256", headers={"kid": "1"}).encode()
        asked = {"app_id": _APP, "attestation_method": "jwt", "attestation": b64encode(token).decode()}
        body = json.dumps(asked | {"rsa_pubkey_tmp": b64encode(pem).decode()}).encode()
        head = f"POST /secrets HTTP/1.1\r\nhost: kms\r\ncontent-length: {len(body)}\r\n\r\n"
        made.append(_Application(key, head.encode() + body))
    return made


def _processor_seconds(process: int) -> float:
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def _start_all(applications: list[_Application], urls: list[str]) -> None:
    await asyncio.gather(*(one.start(urls) for one in applications))


def main(count: int) -> int:
    """Run the benchmark, and return 0 if every application got its secret."""
    issuer = rsa.generate_private_key(65537, 2048)
    applications = _prepare(count, issuer)
    operators = Operators(Path(tempfile.mkdtemp(prefix="cmkms-burst-")))
    public = json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(issuer.public_key())) | {"kid": "1", "alg": "RS256"}
    (operators.folder / "jwks.json").write_text(json.dumps({"keys": [public]}))
    operators.more = '[jwt]\njwks = "jwks.json"\nissuer = "https://issuer.example"\naudience = "https://kms.example"\n'
    try:
        operators.write_config(1, 2, 3)
        for one in (1, 2, 3):
            operators.start(one)
        operators.wait("a master key", lambda _: True)
        operators.publish(_SECRET, "claims = {}")
        time.sleep(2)  # The third server may have to fetch the publication.
        before = {one: _processor_seconds(process.pid) for one, process in operators.running.items()}
        asyncio.run(_start_all(applications, [f"http://127.0.0.1:{port}" for port in operators.ports.values()]))
        time.sleep(1)
        costs = [_processor_seconds(process.pid) - before[one] for one, process in operators.running.items()]
    finally:
        operators.close()
    waits = sorted(one.waited for one in applications)
    good = sum(one.has_secret() for one in applications)
    print(f"{good} of {count} applications got their secret; {sum(one.told_to_wait for one in applications)} x 429")
    print(f"waiting time: {waits[count // 2]:.1f} s median, {waits[-1]:.1f} s maximum")
    print("server CPU time:", ", ".join(f"{one:.1f} s, {one / count * 1000:.1f} ms each" for one in costs))
    return int(good < count)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("applications", type=int, nargs="?", default=1000)
    sys.exit(main(parser.parse_args().applications))
