"""A production-like deployment of three key servers behind TLS proxies: upgrade, host loss and key recovery."""

import json
import os
import re
import shutil
import subprocess
import sys
import time

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cmkms.core.errors import CmkmsError
from cmkms.secrets import KMSClient
from cmkms.secrets.encoding import to_base64
from tests.support.certificates import certify
from tests.support.ports import free_port
from tests.support.secrets.publishing import DEVELOPER
from tests.support.timeouts import wait_until, within

OLD = "sha256:" + "ab" * 32
NEW = "sha256:" + "cd" * 32


class Service:
    """Three key servers on separate loopback addresses, with the procedures that their operators perform."""

    def __init__(self, folder):
        self.folder = folder
        self.config = folder / "kms.toml"
        self.hosts = {number: f"127.0.0.{number + 1}" for number in (1, 2, 3)}
        self.ports = {number: (free_port(), free_port()) for number in self.hosts}
        self.authority, certificate = certify(folder, *self.hosts.values())
        proxy = [sys.executable, "-m", "tests.process.secrets.tls_proxy", certificate]
        self.proxies = [
            subprocess.Popen([*proxy, host, *map(str, self.ports[number])]) for number, host in self.hosts.items()
        ]
        self.running = {}
        self.keys = {}
        self.releases = {}
        self.settings = 'renew_seconds = 10\ntrusted_proxies = ["127.0.0.0/8"]\n'
        self.issuer = ec.generate_private_key(ec.SECP256R1())
        key = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(self.issuer.public_key())) | {"kid": "1"}
        (folder / "jwks.json").write_text(json.dumps({"keys": [key]}))

    def command(self, *words, **variables):
        command = [sys.executable, "-m", "cmkms", *map(str, words)]
        environment = os.environ | {"KMS_CONFIG": str(self.config), "KMS_CA_FILE": str(self.authority)}
        return {"args": command, "env": environment | variables, "cwd": self.folder}

    def run(self, *words):
        return subprocess.run(**self.command(*words), capture_output=True, text=True, check=False, timeout=within(60))

    def home(self, number):
        return self.folder / f"home-{number}"

    def flags(self, number):
        flags = ["--chain-id", 1, "--node-id", number, "--home", self.home(number), "--dkg-at", 0]
        return [*flags, "--host", self.hosts[number], "--port", self.ports[number][1]]

    def enter(self, *numbers):
        """Add the servers' entries to the configuration file."""
        for number in numbers:
            ran = self.run(
                "kms-server", "entry", "--node-id", number, "--home", self.home(number), "--url", "http://HOST"
            )
            self.keys[number] = re.search(r'public_key = "(.*)"', ran.stdout)[1]
        self.write()

    def replace(self, *numbers):
        """Add new servers to the configuration file and start them."""
        self.enter(*numbers)
        for number in numbers:
            self.start(number)

    def start(self, number):
        with (self.folder / f"{number}.log").open("ab") as log:
            self.running[number] = subprocess.Popen(**self.command("kms-server", *self.flags(number)), stderr=log)

    def stop(self, number):
        process = self.running.pop(number)
        process.kill()
        process.wait()

    def mark_lost(self, *numbers):
        """Simulate the loss of hosts along with their disks."""
        for number in numbers:
            self.stop(number)
            shutil.rmtree(self.home(number))

    def write(self):
        text = self.settings
        for number, key in self.keys.items():
            address = f"https://{self.hosts[number]}:{self.ports[number][0]}"
            text += f'[[operator]]\nid = {number}\nurl = "{address}"\npublic_key = "{key}"\n'
        text += f'[developers]\nshop = "{to_base64(bytes(DEVELOPER.verify_key))}"\n'
        text += '[jwt]\njwks = "jwks.json"\nissuer = "https://issuer.example"\naudience = "kms"\n'
        new = self.config.with_suffix(".new")
        new.write_text(text)
        new.replace(self.config)
        time.sleep(1)  # the servers poll the file several times a second

    def release(self, digest, env):
        sealed = self.run("kms-client", "encrypt", "--app-id", "shop", "--data", env)
        self.releases[digest] = sealed.stdout.strip()
        self.publish()

    def withdraw(self, digest):
        del self.releases[digest]
        self.publish(remove=["*"])

    def publish(self, **options):
        text = "".join(
            f'[[release]]\napp_id = "shop"\nimage_digest = "{digest}"\nencrypted_env = "{env}"\nclaims = {{}}\n'
            for digest, env in self.releases.items()
        )
        KMSClient(config=self.config, ca_file=self.authority).publish(text, bytes(DEVELOPER), **options)
        assert self.run("kms-server", "wait").returncode == 0

    def wait(self, what):
        """Wait until the result of `kms-server status` satisfies the predicate `what`."""
        end = time.monotonic() + within(60)
        while not what(ran := self.run("kms-server", "status")):
            assert time.monotonic() < end, ran.stdout + "".join(log.read_text() for log in self.folder.glob("*.log"))

    def application(self, digest):
        """Return the environment that an application with this image digest receives."""

        def attest(nonce):
            claims = {"iss": "https://issuer.example", "aud": "kms", "exp": int(time.time()) + 60, "eat_nonce": nonce}
            return jwt.encode(
                claims | {"image_digest": digest}, jwt.Key.load(self.issuer, "ES256"), "ES256", headers={"kid": "1"}
            )

        client = KMSClient(config=self.config, attest=attest, ca_file=self.authority)
        return client.retrieve_secrets("shop").env

    def close(self):
        for process in (*self.running.values(), *self.proxies):
            process.terminate()
            process.wait()


@pytest.fixture
def service(tmp_path):
    """Yield a running service with one application release."""
    service = Service(tmp_path)
    try:
        reported = service.run("shares", "recovery-key", "--out", tmp_path / "recovery.key").stdout
        service.settings += f'recovery = "{re.search("[0-9a-f]{64}", reported)[0]}"\n'
        service.replace(1, 2, 3)
        service.wait(lambda ran: ran.stdout.count("threshold 2 of 3") == 3)
        service.release(OLD, "old")
        assert service.application(OLD) == b"old"
        yield service
    finally:
        service.close()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_service_survives_application_upgrade_and_host_loss(service):
    service.release(NEW, "new")
    assert (service.application(OLD), service.application(NEW)) == (b"old", b"new")
    service.withdraw(OLD)
    with pytest.raises(CmkmsError, match="image digest"):
        service.application(OLD)
    service.mark_lost(1)
    assert service.application(NEW) == b"new"
    assert service.run("kms-server", "status").returncode == 0
    service.replace(1)
    service.wait(lambda ran: ran.stdout.count("threshold 2 of 3") == 3)
    assert service.application(NEW) == b"new"


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_recovery_key_restores_a_lost_master_key(service):
    service.mark_lost(1, 2)
    service.replace(1, 2)
    service.wait(lambda ran: (ran.stdout.count("the master key is lost"), ran.returncode) == (3, 1))
    service.mark_lost(1, 2)
    service.stop(3)
    left = service.home(3)
    homes = service.folder / "homes"
    key = service.folder / "recovery.key"
    done = service.run("kms-server", "recover", left, "--node-id", 3, "--recovery", key, "--out", homes)
    assert (done.returncode, done.stderr) == (0, "")
    for number in (1, 2):
        (homes / f"node-{number}").rename(service.home(number))
    service.replace(1, 2)
    service.start(3)
    service.wait(lambda ran: ran.stdout.count("threshold 2 of 3") == 3)
    assert service.application(OLD) == b"old"


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_unlisted_server_receives_a_share_once_its_entry_is_added(service):
    service.mark_lost(3)
    del service.keys[3]
    service.write()
    service.wait(lambda ran: ran.stdout.count("threshold 2 of 2") == 2)
    service.start(3)
    log = (service.folder / "3.log").read_text
    wait_until(lambda: "this key server is not in the configuration file" in log(), within(60), "the warning", log)

    service.enter(3)
    service.wait(lambda ran: ran.stdout.count("threshold 2 of 3") == 3)
    service.stop(1)
    assert service.application(OLD) == b"old"
