"""Key server processes that each have their own copy of the configuration file, operated from the command line."""

import subprocess
from contextlib import ExitStack

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.ports import free_port
from tests.support.releases import NOW
from tests.support.secrets.operated import seed
from tests.support.timeouts import within


class Hosts(ExitStack):
    """`folder` has the operator's `kms.toml`, and each server's `home-N` and `kms-N.toml`."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.config = folder / "kms.toml"
        self.ports = {number: free_port() for number in range(1, 5)}
        self.running = {}
        self.callback(lambda: self.stop(*self.running))

    def command(self, *words, program=NOW):
        return {"args": [*program, *map(str, words)], "cwd": self.folder, "text": True}

    def run(self, *words):
        return subprocess.run(**self.command(*words), capture_output=True, check=False, timeout=within(60))

    def wait(self, seconds=None):
        return self.run("kms-server", "wait", "--config", self.config, "--timeout", seconds or int(within(30)))

    def enter(self, number):
        """Return a server's entry, after giving it the keys that it lacks."""
        url = f"http://127.0.0.1:{self.ports[number]}"
        return self.run("kms-server", "entry", "--home", f"home-{number}", "--node-id", number, "--url", url).stdout

    def key_file(self, name):
        path = self.folder / f"{name}.pem"
        key = Ed25519PrivateKey.from_private_bytes(seed(name))
        path.touch(0o600)
        path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return path

    def install(self, text, *numbers):
        for number in numbers:
            (self.folder / "next").write_text(text)
            (self.folder / "next").replace(self.folder / f"kms-{number}.toml")

    def start(self, number, *options, program=NOW):
        words = "kms-server", "--config", f"kms-{number}.toml", "--home", f"home-{number}", "--node-id", number
        words += "--host", "127.0.0.1", "--port", self.ports[number], *options
        with (self.folder / f"{number}.log").open("a") as log:
            self.running[number] = subprocess.Popen(**self.command(*words, program=program), stderr=log)

    def stop(self, *numbers):
        for number in numbers:
            process = self.running.pop(number)
            process.kill()
            process.wait()

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()
