"""`make demo-secrets`: key servers share a master key, and an application uses it to decrypt its secret.

Three servers generate the key. One is then killed, the shares are renewed, a fourth server joins and the first one
leaves. The same ciphertext is decrypted after every step.
"""

import contextlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import httpx
from nacl.signing import SigningKey

from cmkms.secrets import CmkmsError, KMSClient
from cmkms.secrets.encoding import to_base64
from demo import interrupts

__all__ = ["main"]

_RENEW_SECONDS: Final = 10
_PATIENCE_SECONDS: Final = 90.0
_APP: Final = "shop"
_DIGEST: Final = "sha256:shop-image"
_SECRET: Final = b"DATABASE_PASSWORD=swordfish"


class Operators:
    """A set of key server processes in one temporary directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.config = folder / "kms.toml"
        self.ports: dict[int, int] = {}
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.developer = SigningKey.generate()
        self.http = httpx.Client(timeout=5, trust_env=False)
        self.more = ""
        """Extra text to append to the configuration file, after the `[developers]` table."""
        self.options: list[str] = []
        """Extra command-line options for every server."""

    def write_config(self, *listed: int) -> None:
        """Write the shared configuration file with these servers."""
        for one in listed:
            if one not in self.ports:
                with socket.create_server(("127.0.0.1", 0)) as free:
                    self.ports[one] = free.getsockname()[1]
        lines = [f"renew_seconds = {_RENEW_SECONDS}"]
        lines += [f'[[operator]]\nid = {one}\nurl = "http://127.0.0.1:{self.ports[one]}"' for one in listed]
        lines += [f'[developers]\n{_APP} = "{to_base64(bytes(self.developer.verify_key))}"']
        lines += [self.more]
        new = self.config.with_suffix(".new")
        new.write_text("\n".join(lines))
        new.replace(self.config)

    def publish(self, secret: bytes, more: str = "") -> None:
        """Publish the application's release as its developer. `more` is extra text for the release's table."""
        release = f'[[release]]\napp_id = "{_APP}"\nimage_digest = "{_DIGEST}"\n{more}'
        KMSClient(config=self.config).publish(release, bytes(self.developer), env=secret)

    def start(self, one: int) -> None:
        """Start a server."""
        command = [sys.executable, "-m", "cmkms", "kms-server", "--chain-id", "31337", "--dkg-at", "0"]
        command += ["--node-id", str(one), "--port", str(self.ports[one])]
        command += ["--config", str(self.config), "--home", str(self.folder / f"node-{one}")]
        command += self.options
        with (self.folder / f"node-{one}.log").open("ab") as log:
            self.running[one] = subprocess.Popen(command, stderr=log)

    def kill(self, one: int, number: signal.Signals = signal.SIGKILL) -> None:
        """Stop a server with a signal."""
        process = self.running.pop(one)
        process.send_signal(number)
        process.wait()

    def epoch(self, one: int) -> dict[str, object]:
        """Return a server's description of the master key, which is empty while it has no share."""
        with contextlib.suppress(httpx.HTTPError):
            answer = self.http.get(f"http://127.0.0.1:{self.ports[one]}/pubkey")
            if answer.status_code == httpx.codes.OK:
                return dict(answer.json())
        return {}

    def wait(
        self, what: str, is_so: Callable[[list[dict[str, object]]], bool], leaving: int | None = None
    ) -> dict[str, object]:
        """Wait until all running servers but `leaving` agree and satisfy `is_so`, or raise RuntimeError."""
        end = time.monotonic() + _PATIENCE_SECONDS
        while time.monotonic() < end and not interrupts.is_pending():
            reported = [self.epoch(one) for one in self.running if one != leaving]
            if all(reported) and len({one["version"] for one in reported}) == 1 and is_so(reported):
                return reported[0]
            if any(process.poll() is not None for process in self.running.values()):
                break
            time.sleep(0.2)
        logs = "".join(path.read_text() for path in sorted(self.folder.glob("*.log")))
        raise RuntimeError(f"timed out waiting for {what}\n{logs}")

    def close(self) -> None:
        """Stop the servers and delete their files."""
        self.http.close()
        for one in [*self.running]:
            self.kill(one)
        shutil.rmtree(self.folder, ignore_errors=True)


def _perform(operators: Operators) -> None:
    begun = time.monotonic()

    def tell(text: str) -> None:
        if interrupts.is_pending():
            raise InterruptedError
        print(f"{time.monotonic() - begun:6.1f} s  {text}", flush=True)

    def application() -> None:
        secrets = KMSClient(config=operators.config).retrieve_secrets(_APP, _DIGEST)
        if secrets.env != _SECRET:
            raise RuntimeError("the application decrypted the wrong secret")
        tell(f"  the application authenticates and decrypts its secret: {secrets.env.decode()}")

    operators.write_config(1, 2, 3)
    for one in (1, 2, 3):
        operators.start(one)
    tell("three servers: cmkms kms-server --node-id N --port PORT --chain-id 31337 --dkg-at 0")
    first = operators.wait("a master key", lambda _: True)
    key = str(first["master_public_key"])
    tell(f"they generated a shared master key that no single server holds: {key[:16]}..., {first['threshold']} of 3")
    operators.publish(_SECRET)
    tell("the developer encrypts a secret to the application, and publishes it in a signed release")
    application()

    operators.kill(1)
    tell("kill -9 server 1")
    application()
    operators.start(1)
    version = int(str(first["version"]))
    reported = operators.wait("a renewal", lambda reported: int(str(reported[0]["version"])) > version)
    tell(f"server 1 is back and the shares are renewed (epoch {reported['version']}), so any stolen ones are useless")
    application()

    operators.write_config(1, 2, 3, 4)
    operators.start(4)
    reported = operators.wait("four holders", lambda reported: len(dict(reported[0]["holders"])) == 4)  # type: ignore[call-overload]  # noqa: PLR2004
    tell(f"server 4 has joined: {reported['threshold']} of 4")
    application()
    operators.write_config(2, 3, 4)
    time.sleep(1)
    reported = operators.wait("three holders", lambda reported: "1" not in dict(reported[0]["holders"]), leaving=1)  # type: ignore[call-overload]
    end = time.monotonic() + _PATIENCE_SECONDS
    while [*(operators.folder / "node-1").rglob("share-*")]:
        if time.monotonic() > end or interrupts.is_pending():
            raise RuntimeError("server 1 has left, but still has its share")
        time.sleep(0.2)
    tell(f"server 1 has left and wiped its share: {reported['threshold']} of 3")
    operators.kill(1, signal.SIGTERM)
    application()
    if reported["master_public_key"] != key:
        raise RuntimeError("the master key has changed")
    tell("the master public key never changed")


def main() -> int:
    """Run the demo, and return 0 if every check passed."""
    interrupts.defer()
    operators = Operators(Path(tempfile.mkdtemp(prefix="cmkms-secrets-")))
    try:
        _perform(operators)
    except (CmkmsError, InterruptedError, RuntimeError) as error:
        if interrupts.is_pending():  # Ctrl-C also stops the servers, so it can surface as any error.
            return interrupts.EXIT_INTERRUPTED
        print(f"FAILED: {error}")
        return 1
    finally:
        operators.close()
    return 0


if __name__ == "__main__":
    sys.exit(main())
