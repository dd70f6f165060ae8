"""The environment of one secrets drill: the key servers, the developer, and the applications with their files."""

import random
import shutil
import signal
from base64 import b64encode
from collections import Counter
from contextlib import asynccontextmanager
from itertools import count

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.process.drills.machine import HTTP_PORT, Host
from tests.process.drills.outcomes import until
from tests.process.drills.terminal import Terminal, together
from tests.process.drills.workspace import Workspace

BUSY_APP = "shop"
"""The checks publish this application after every step."""
QUIET_APP = "bank"
"""Only procedures publish this one, so that the checks cannot repair what a procedure has broken."""
PUBLISHED_APPS = BUSY_APP, QUIET_APP
_A_YEAR = 365 * 86400


class Key:
    """An Ed25519 key in a PEM file."""

    def __init__(self, path):
        key = Ed25519PrivateKey.generate()
        self.path = path
        self.public = b64encode(key.public_key().public_bytes_raw()).decode()
        self.sign = key.sign
        path.touch(0o600)
        path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


class KeyServer(Host):
    """One operator's host, with its own copy of the configuration."""

    def __init__(self, site, number):
        super().__init__(
            f"key server {number}", site.new_path(f"host-{number}") / "home", site.new_host(), site.program
        )
        self.home.parent.mkdir()
        self.number = number
        self.url = f"http://{self.host}:{HTTP_PORT}"
        self.config = self.home.with_name("kms.toml")
        self.backup = self.home.with_name("backup")
        self.entry = ""
        self.is_hung = False
        self._site = site
        self._passphrase = self.home.with_name("passphrase")
        self._passphrase.touch(0o600)
        self._passphrase.write_text(f"the passphrase of {self.host}\n")

    @property
    def passphrase_options(self):
        return ("--passphrase", f"file:{self._passphrase}") if self._site.encrypts_shares else ()

    async def start(self):
        self._site.note(f"starting {self.name}")
        self.launch(
            *("kms-server", "--config", self.config, "--home", self.home, "--node-id", self.number, "--dkg-at", 0),
            *("--host", self.host, "--port", HTTP_PORT, "--threshold-override", self._site.override),
            *self.passphrase_options,
        )
        await self._wait_for_status()

    @asynccontextmanager
    async def hung(self):
        self._site.note(f"{self.name} hangs")
        self.process.send_signal(signal.SIGSTOP)
        self.is_hung = True
        yield
        self.is_hung = False
        self.process.send_signal(signal.SIGCONT)

    @asynccontextmanager
    async def offline(self):
        self._site.note(f"{self.name} crashes")
        await self.kill()
        yield
        await self.start()

    async def back_up(self):
        async with self.hung():
            shutil.copytree(self.home, self.backup)


class Site(Workspace):
    """A secrets service. It runs `program` until an upgrade moves it to `target`, the version under test."""

    def __init__(self, directory, program, target):
        super().__init__(directory)
        self.program = program
        self.target = target
        self.random = random.Random(0)
        self.terminal = Terminal(self)
        self.servers = []
        self.hosts = []
        """The key servers in service, and all that there have been."""
        self.config = directory / "kms.toml"
        """The copy for the developer and the applications, who have no other file of the operators'."""
        self.developer = self.new_key()
        self.app_keys = {}
        self.revoked = []
        """Each application's current key, and an `(application, key)` pair for every release that has ended."""
        self.developers = dict.fromkeys(PUBLISHED_APPS, self.developer.public)
        self.handed_over = {}
        self.settings = {"renew_seconds": _A_YEAR}
        self.override = 0
        self.encrypts_shares = False
        self.passwords = {}
        self.publications = Counter()
        """Each application's latest secret, and how often it has been published."""
        self._publishers = {}
        """The key that last published each application. Only its holder knows the names of its secrets."""
        self._numbers = count(1)

    @property
    def needed(self):
        """The number of key servers that an application needs, according to the manual."""
        return max(-(-2 * len(self.servers) // 3), self.override if self.override <= len(self.servers) else 0)

    def new_key(self):
        return Key(self.new_path("key.pem"))

    def any_server(self):
        return self.random.choice(self.servers)

    def new_server(self, number=None):
        self.hosts.append(KeyServer(self, number or next(self._numbers)))
        return self.hosts[-1]

    async def run(self, *words):
        return await self.terminal.run(None, *words, "--config", self.config)

    async def enter(self, server):
        """Get a key server's entry, and give it the keys that it lacks."""
        entry = "kms-server", "entry", "--node-id", server.number, "--url", server.url
        server.entry = (await self.terminal.run(server, *entry)).out

    async def install(self, *servers):
        """Put key servers into service."""
        for server in servers:
            await self.enter(server)
        self.servers += servers
        self.distribute()
        await together(server.start() for server in servers)

    async def add(self, number):
        await self.install(*(self.new_server() for _ in range(number)))
        await self.wait()

    async def lose(self, server):
        await server.kill()
        shutil.rmtree(server.home)
        self.servers.remove(server)

    @property
    def config_text(self):
        text = _toml(self.settings) + "".join(server.entry for server in self.servers)
        return f"{text}[developers]\n{_toml(self.developers)}[handed_over]\n{_toml(self.handed_over)}"

    def distribute(self):
        """Install the current configuration everywhere."""
        text = self.config_text
        for server in self.hosts:
            _install(server.config, text)
        _install(self.config, text)

    async def wait(self):
        await self.run("kms-server", "wait")

    async def renew(self):
        """Let the next scheduled renewal happen. Otherwise there are none, since they could hide a fault."""
        last = max([(await server.status())["epoch"] for server in self.servers if server.is_started])

        async def problem():
            statuses = [await server.status() for server in self.servers]
            return any(status["epoch"] <= last for status in statuses) and f"the shares are not renewed: {statuses}"

        self.settings["renew_seconds"] = 10
        self.distribute()
        await until(problem)
        self.settings["renew_seconds"] = _A_YEAR
        self.distribute()

    def new_secrets(self, app):
        """Return the next release's secrets. Each release has its own key, so that the checks can tell them apart."""
        self.revoke(app)
        self.app_keys[app] = self.new_key()
        self.publications[app] += 1
        self.passwords[app] = f"{app}-password-{self.publications[app]}"
        return f"PASSWORD={self.passwords[app]}\n"

    def revoke(self, app):
        """Record that an application's current release, if it has one, must never be served again."""
        if key := self.app_keys.pop(app, None):
            self.revoked.append((app, key))
            del self.passwords[app]

    def releases_file(self, app, images=("sha256:one",), **fields):
        path = self.new_path("releases.toml")
        fields = {"app_id": app, "keys": [self.app_keys[app].public], **fields}
        path.write_text("".join(f"[[release]]\n{_toml(fields | {'image_digest': image})}" for image in images))
        return path

    async def publish(self, app, images=("sha256:one",), developer=None):
        env = self.new_path("secrets.env")
        env.write_text(self.new_secrets(app))
        releases = self.releases_file(app, images)
        key = (developer or self.developer).path
        is_taking_over = self._publishers.get(app, key) != key
        options = ("--remove", "*") if is_taking_over else ()
        await self.run("kms-client", "release", releases, "--env", env, "--key-file", key, *options)
        self._publishers[app] = key

    async def close(self):
        with self._reservation:
            await together(server.kill() for server in self.hosts)


def _toml(values):
    return "".join(f"{name} = {value!r}\n" for name, value in values.items())


def _install(path, text):
    new = path.with_suffix(".new")
    new.write_text(text)
    new.replace(path)
