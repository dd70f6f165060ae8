"""A key server's own recovery key, to which it encrypts the copies of its share that its peers store.

Each server has its own, because whoever held one key for the whole service could combine it with their own home and
read every secret. The home has only the public half. Unless the shared file sets `recovery`, the server uses that.
"""

from pathlib import Path
from typing import Final

from nacl.public import PublicKey

from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded, write_durably

_MAX_FILE_BYTES: Final = 1024
"""Far more than the 64 hex digits and the line break."""


def read_own_recovery_key(home: Home) -> bytes:
    """Return the public half, or `b""` if the home has none that can be used."""
    try:
        return bytes(PublicKey(bytes.fromhex(read_bounded(_file_in(home), _MAX_FILE_BYTES).decode())))
    except FileNotFoundError, ValueError, CmkmsError:
        return b""


def record_own_recovery_key(home: Home, key: PublicKey) -> None:
    """Store the public half, which a running server then starts to use. May raise `DiskError`."""
    write_durably(_file_in(home), f"{bytes(key).hex()}\n".encode())


def _file_in(home: Home) -> Path:
    return home.priv_dir / "recovery.pub"
