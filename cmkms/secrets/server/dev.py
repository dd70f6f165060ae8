"""Development mode (`cmkms kms-server dev`): one local key server that serves a dotenv file to one application.

It is an ordinary key server with a private identity. One generated key is both the developer's and the application's,
and only the user who can read that key's file gets the secrets.
"""

import shlex
import threading
import time
from pathlib import Path
from typing import Final

import tomlkit
from nacl.signing import SigningKey
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from cmkms.config.files import file_version
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.monitoring.logs import Log
from cmkms.secrets.client import KMSClient
from cmkms.secrets.config import NO_RECOVERY
from cmkms.secrets.developers import Developers
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.environment import read_environment
from cmkms.secrets.key_files import open_development_key
from cmkms.secrets.review import ANY_SECRET
from cmkms.secrets.server.app import create_app
from cmkms.secrets.server.home import lock_home, open_home, open_private_dir
from cmkms.secrets.server.key_server import Options, Server, entry, run

_MAX_ENV_BYTES: Final = 1024 * 1024
_POLL_SECONDS: Final = 0.5
_HOST: Final = "127.0.0.1"
_NOTHING_SERVED: Final = sentinel("_NOTHING_SERVED")
"""Differs from every version of a file, including that of a missing one."""


def serve_here(folder: Path, app_id: str, env_file: Path, port: int) -> int:
    """Serve from the home directory `folder` until a signal, and return the exit code. May raise `OperatorError`."""
    if not env_file.is_file():
        raise OperatorError(f"{env_file}: no such file; create it with one NAME=VALUE secret per line")
    open_private_dir(folder)
    home = open_home(folder / "node-1")
    config = folder / "kms.toml"
    options = Options(node_id=1, chain_id=1, home=home.path, host=_HOST, port=port, config=config, make_at=0)
    with lock_home(home, node_id=1):  # A server that is already running must keep its configuration.
        key = SigningKey(open_development_key(config))
        public_key = bytes(key.verify_key)
        Developers(home.developers_file).accept(app_id, public_key)  # The key file may have been deleted.
        developers = tomlkit.dumps({"developers": {app_id: to_base64(public_key)}})
        settings = tomlkit.dumps({"recovery": NO_RECOVERY})  # The secrets file is the backup.
        operator = entry(options, f"http://{_HOST}:{port}")
        write_durably(config, f"{settings}\n{operator}\n\n{developers}".encode())
    publisher = _Publisher(config, app_id, env_file, key)
    threading.Thread(target=publisher.follow, daemon=True).start()
    return run(options, publisher.create_app)


class _Publisher:
    """Publishes the secrets file whenever it changes."""

    def __init__(self, config: Path, app_id: str, env_file: Path, key: SigningKey) -> None:
        self._log = Log()
        self._config = config
        self._app_id = app_id
        self._env_file = env_file
        self._key = key
        self._has_published = False

    def create_app(self, server: Server) -> ASGIApp:
        """Return the key server's API, which makes applications wait instead of giving them the last run's secrets."""
        app = create_app(server)
        not_yet = JSONResponse({"error": "the secrets file has not been loaded; see the server's log"}, 503)

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            must_wait = scope["path"] in {"/secrets", "/app/sign"} and not self._has_published
            await (not_yet if must_wait else app)(scope, receive, send)

        return serve

    def follow(self) -> None:
        """Publish the secrets whenever their file changes, and log either how to fetch them or the error."""
        served_version: object = _NOTHING_SERVED
        last_error = ""
        while True:
            version = file_version(self._env_file)
            if version != served_version:
                try:
                    self._publish()
                except (CmkmsError, OSError) as error:
                    if str(error) != last_error:
                        last_error = str(error)
                        self._log.warning("cannot load the secrets file", file=str(self._env_file), reason=last_error)
                else:
                    served_version = version
                    last_error = ""
            time.sleep(_POLL_SECONDS)

    def _publish(self) -> None:
        content = read_bounded(self._env_file, _MAX_ENV_BYTES)
        variable_count = len(read_environment(content))
        public_key = to_base64(bytes(self._key.verify_key))
        release = {"app_id": self._app_id, "image_digest": "development", "keys": [public_key]}
        client = KMSClient(config=self._config)
        # The file is the only copy that matters here, so whatever it lacks is meant to go.
        client.publish(tomlkit.dumps({"release": [release]}), bytes(self._key), env=content, remove=[ANY_SECRET])
        self._has_published = True
        command = "cmkms", "kms-client", "run", "--config", str(self._config), "--app-id", self._app_id
        self._log.info("serving the secrets", variables=variable_count, start=f"{shlex.join(command)} PROGRAM")
