"""Give a key server its own recovery key, for `cmkms kms-server entry`.

A server that has the public half counts as backed up, so that half is recorded only once the private half is in a file
that will still be there when the operator comes to move it.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from nacl.public import PrivateKey

from cmkms.cli.key_backup import write_recovery_key
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.settings import ALLOW_UNSAFE_DISK
from cmkms.config.syntax import parse_switch
from cmkms.config.value_sources import SERVICE_HOME
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.replica.home.file_system import untrusted_file_system
from cmkms.secrets.server.recovery_key import read_own_recovery_key, record_own_recovery_key
from cmkms.signing.shares.store import read_recovery_key

_TEMPORARY_FILE_SYSTEMS: Final = ("tmpfs:", "ramfs:", "hugetlbfs:", "overlay:", "aufs:")
"""Those that a guard distrusts because they vanish. A network share or a USB drive is a good place for this key."""


def provide_recovery_key(home: Home, node_id: int) -> str:
    """Create a recovery key in the working directory unless the home has one, and return what to tell the operator."""
    name = f"recovery-{node_id}.key"
    if read_own_recovery_key(home):
        return f"This server already has a recovery key. Keep its file, normally named {name}, offline."
    try:
        path = Path.cwd() / name
        _check_directory(path.parent, home)
        is_new = is_missing(path)  # An interrupted run may have left the file.
        if is_new:
            write_recovery_key(path, PrivateKey.generate())
        record_own_recovery_key(home, read_recovery_key(path).public_key)
    except (CmkmsError, OSError) as error:
        return (
            f"This server has no recovery key of its own: {error}. Unless the shared file sets `recovery`, run this "
            "command again in a directory that suits the key, or the server will accept no publication."
        )
    origin = "is in" if is_new else "is the existing one in"
    return f"This server's recovery key {origin} {path}. Move that file offline, so that it outlasts this disk."


def _check_directory(directory: Path, home: Home) -> None:
    """Raise `OperatorError` if a file in `directory` would vanish, or be lost along with the home."""
    if directory.is_relative_to(home.path.resolve()):
        raise OperatorError(f"{directory} is inside the server's home")
    # This is the image's working directory. Its volume looks like any disk, but may be deleted with the container.
    if directory.is_relative_to(SERVICE_HOME):
        raise OperatorError(f"{directory} is a container's volume or a replica's home")
    file_system = untrusted_file_system(directory) or ""
    if file_system.startswith(_TEMPORARY_FILE_SYSTEMS) and not _allows_unsafe_disk():
        raise OperatorError(f"{directory} is on {file_system}")


def _allows_unsafe_disk() -> bool:
    for variable in ALLOW_UNSAFE_DISK.variables:
        with suppress(KeyError, ValueError):
            return parse_switch(os.environ[variable])
    return False
