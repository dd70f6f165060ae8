"""Development mode (`cmkms kms-server dev`): one local key server that serves a dotenv file to one application."""

from __future__ import annotations

import json
import shlex
import threading
import time
from pathlib import Path
from typing import Final

from cmkms.config.files import file_version
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.monitoring.logs import Log
from cmkms.secrets.client import KMSClient
from cmkms.secrets.config import DEV_CHAIN
from cmkms.secrets.environment import read_environment, warn_about_references
from cmkms.secrets.server.app import create_app
from cmkms.secrets.server.home import lock_home, open_home, open_private_dir
from cmkms.secrets.server.key_server import Options, run

_MAX_ENV_BYTES: Final = 1024 * 1024
_POLL_SECONDS: Final = 0.5


def serve_here(folder: Path, app_id: str, env_file: Path, port: int) -> int:
    """Serve from the home directory `folder` until a signal, and return the exit code. May raise `OperatorError`."""
    if not env_file.is_file():
        raise OperatorError(f"{env_file}: no such file; create it with one NAME=VALUE secret per line")
    open_private_dir(folder)
    home = open_home(folder / "node-1")
    release = _ReleaseWriter(folder, app_id, env_file, port)
    with lock_home(home, node_id=1):  # A server that is already running must keep its configuration.
        release.write()
    threading.Thread(target=release.follow, daemon=True).start()
    return run(Options(node_id=1, chain_id=DEV_CHAIN, home=home.path, config=release.config, make_at=0), create_app)


class _ReleaseWriter:
    """Maintains the application's release in the key server's configuration file."""

    def __init__(self, folder: Path, app_id: str, env_file: Path, port: int) -> None:
        self._log = Log()
        self.config = folder / "kms.toml"
        self._app_id = app_id
        self._env_file = env_file
        self._port = port

    def write(self, encrypted: str = "") -> None:
        """Write the configuration file. Until it contains secrets, the application keeps waiting."""
        url = f"http://127.0.0.1:{self._port}"
        text = f'[[operator]]\nid = 1\nurl = "{url}"\n'
        if encrypted:
            text += f"[[release]]\napp_id = {json.dumps(self._app_id, ensure_ascii=False)}\n"
            text += f'image_digest = "on the own machine"\nencrypted_env = "{encrypted}"\n'
        write_durably(self.config, text.encode())

    def follow(self) -> None:
        """Re-encrypt the secrets whenever their file changes, and log either how to fetch them or the error."""
        client = KMSClient(config=self.config)
        served_version = object()  # This differs from any version of the file, so the first pass loads it.
        last_error = ""
        while True:
            version = file_version(self._env_file)
            if version != served_version:
                try:
                    content = read_bounded(self._env_file, _MAX_ENV_BYTES)
                    variable_count = len(read_environment(content))
                    self.write(client.encrypt(self._app_id, content))
                except (CmkmsError, OSError) as error:
                    if str(error) != last_error:
                        last_error = str(error)
                        self._log.warning("cannot load the secrets file", file=str(self._env_file), reason=last_error)
                else:
                    served_version = version
                    last_error = ""
                    self._log_serving(content, variable_count)
            time.sleep(_POLL_SECONDS)

    def _log_serving(self, content: bytes, variable_count: int) -> None:
        for warning in warn_about_references(content):
            self._log.warning(warning)
        command = "cmkms", "kms-client", "run", "--config", str(self.config), "--app-id", self._app_id
        self._log.info("serving the secrets", variables=variable_count, start=f"{shlex.join(command)} PROGRAM")
