"""A real key server in this process, operated through its configuration file and the command line."""

import hashlib
import json
import re
import time
from contextlib import ExitStack
from functools import cache
from itertools import count, product
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from nacl.public import PrivateKey
from nacl.signing import SigningKey
from typer.testing import CliRunner

from cmkms.cli.commands.secrets.client import kms_client
from cmkms.cli.commands.secrets.server import kms_server
from cmkms.config.home import Home
from cmkms.monitoring.logs import Log
from cmkms.secrets.config import trial_seed
from cmkms.secrets.curve import G2
from cmkms.secrets.developers import hand_over
from cmkms.secrets.encoding import statement, to_base64
from cmkms.secrets.publications import publish
from cmkms.secrets.server.key_server import Options, Server
from cmkms.secrets.server.recovery_key import record_own_recovery_key
from cmkms.signing.shares.epoch import split_key
from tests.support.plain_http import HTTP
from tests.support.secrets.key_servers import MASTER, FakeKeyServer, served

APP = "shop"
DEVELOPERS = ("ann", "bob", "eve")
KEYS = ("leaked", "current")
IMAGES = ("first-image", "second-image")
LEAKED = ("first-image", "leaked", "old")
CURRENT = ("second-image", "current", "new")
"""Each release is an image, a key and a value that stands for secrets."""


class File(NamedTuple):
    """What a file says about the application. Without a developer, `[developers]` is empty or, in a copy, missing."""

    developer: str = ""
    handed_over_by: str = ""
    settings: str = ""
    is_copy: bool = False


def seed(name):
    return hashlib.sha256(name.encode()).digest()


def public(name):
    return to_base64(bytes(SigningKey(seed(name)).verify_key))


class OperatedServer(ExitStack):
    def __init__(self, folder, file):
        super().__init__()
        FakeKeyServer(folder, split_key(G2, MASTER, 1, ["1"])["1"], 1)
        self.folder = folder
        self.file = file
        self.url = "http://127.0.0.1:1"
        self.config = self.write(file, "kms.toml")
        self.home = folder / "node-1"
        record_own_recovery_key(Home(self.home), PrivateKey.generate().public_key)
        self._numbers = count(1)
        self.restart()

    def restart(self):
        self.close()
        options = Options(1, 1, self.home, config=self.config, private_key=to_base64(trial_seed(1)))
        self._server = Server(options, Home(self.home), Log())
        self._server.catch_up.ready.set()
        [self.url] = self.enter_context(served([self._server]))
        self.install(self.file)

    def write(self, file, name="new.toml"):
        path = self.folder / name
        key = to_base64(bytes(SigningKey(trial_seed(1)).verify_key))
        text = "" if file.is_copy else "[developers]\n"
        if file.developer:
            text += f'{APP} = "{public(file.developer)}"\n'
        if file.handed_over_by:
            signature = hand_over(APP, seed(file.handed_over_by), bytes(SigningKey(seed(file.developer)).verify_key))
            text += f'[handed_over]\n{APP} = "{signature}"\n'
        path.write_text(f'{file.settings}\n[[operator]]\nid = 1\nurl = "{self.url}"\npublic_key = "{key}"\n{text}')
        return path

    def install(self, file):
        self.file = file
        self.write(file).replace(self.config)
        for _ in range(2):  # The server applies a file that drops a developer only when it reads it a second time.
            self._server._next_reload_at = 0
            self._server._reload_file()
        self._server._save_pending()

    def approve(self):
        run(kms_server, "accept-developer", APP, "--config", self.config, "--home", self.home)
        self.install(self.file)

    def publish(self, developer, *releases, more=""):
        new = publish(tables(releases) + more, next(self._numbers), seed(developer))
        fields = {name: getattr(new, name) for name in new.__struct_fields__}
        return HTTP.post(f"{self.url}/releases", json=fields).is_success

    def ask(self, image, key):
        """Request the secrets as an application does."""
        now = int(time.time())
        pem = _sealing_key()
        signature = SigningKey(seed(key)).sign(statement(APP, image, now, hashlib.sha256(pem).hexdigest())).signature
        proof = {"image_digest": image, "public_key": public(key), "signature": to_base64(signature)}
        request = {"app_id": APP, "rsa_pubkey_tmp": to_base64(pem), "attest_time": now}
        request |= {"attestation_method": "challenge", "attestation": to_base64(json.dumps(proof).encode())}
        response = HTTP.post(f"{self.url}/secrets", json=request)
        assert response.status_code in {200, 403, 404}
        return response.json()

    def served(self):
        """Return what each combination of image and key gets."""
        answers = {who: self.ask(*who) for who in product(IMAGES, KEYS)}
        return {who: answer["public_env"]["VALUE"] for who, answer in answers.items() if "error" not in answer}

    def check(self, file):
        result = run(kms_server, "check", "--config", self.write(file), "--against", self.config)
        assert result.exit_code == 0
        return result.stdout

    def wait(self, file):
        return run(kms_server, "wait", "--config", self.write(file), "--timeout", 0)

    def doctor(self, file):
        return run(kms_server, "doctor", "--config", self.write(file))

    def history(self):
        return run(kms_client, "history", "--config", self.config, "--app-id", APP)


def predicted(output):
    """Return the effects that `check` has printed, as an image, a key and a verb."""
    found = re.findall(rf"(?m)^\w+ +{APP}: image (\S+) with key (\S+)\.\.\. (\w+)", output)
    return sorted((image, key, verb) for image, start, verb in found for key in KEYS if public(key).startswith(start))


def run(group, *words):
    return CliRunner().invoke(group, [*map(str, words)], catch_exceptions=False)


def tables(releases):
    return "".join(
        f'[[release]]\napp_id = "{APP}"\nimage_digest = "{image}"\nkeys = ["{public(key)}"]\n'
        f'public_env = {{ VALUE = "{value}" }}\n'
        for image, key, value in releases
    )


@cache
def _sealing_key():
    key = rsa.generate_private_key(65537, 2048).public_key()
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
