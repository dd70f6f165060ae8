"""Developer keys: how a key server pins them, and how a developer hands an application over to another key."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import signed_fields, to_base64

_MAX_FILE_BYTES: Final = 4 * 1024 * 1024


def hand_over(app_id: str, key: bytes, successor: bytes) -> str:
    """Sign a developer key rotation from private `key` to public `successor`. The signature is in base64."""
    return to_base64(SigningKey(key).sign(signed_fields("cmkms developer", app_id, successor.hex())).signature)


def accepted_key(app_id: str, service: Service, pinned: bytes) -> bytes:
    """Return an application's developer key once a server that has `pinned` one has loaded `service`, or `b""`.

    The file can replace a pinned key only with that key's signature.
    """
    listed = service.developers.get(app_id, b"")
    if not (listed and pinned) or listed == pinned:
        return listed
    handover = signed_fields("cmkms developer", app_id, listed.hex())
    return listed if verify(pinned, handover, service.handed_over.get(app_id, b"")) else pinned


class Developers:
    """The developer keys that this server has pinned on first use (TOFU), stored in its home directory.

    Whoever maintains the shared configuration file could substitute another key. A pinned key is therefore replaced
    only with its own signature, or by the operators of a threshold of key servers. A pin outlasts the application's
    entry in the file, so a server that never saw that entry adopts the pin from the others.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def accept_config(self, new: Service) -> Service:
        """Return `new` with the developer keys that this server accepts, and pin them. May raise `DiskError`."""
        already_pinned = self._read()
        accepted = {app: accepted_key(app, new, already_pinned.get(app, b"")) for app in new.developers}
        unapproved = {app: key for app, key in new.developers.items() if key != accepted[app]}
        pinned = already_pinned | accepted
        if pinned != already_pinned:
            self._write(pinned)
        return replace(new, developers=accepted, unapproved_developers=unapproved, pinned_developers=pinned)

    def accept(self, app_id: str, key: bytes) -> None:
        """Pin `key` for an application, in place of any other. May raise `CmkmsError`."""
        self._write(self._read() | {app_id: key})

    def adopt(self, keys: Mapping[str, bytes]) -> None:
        """Pin other key servers' keys, for the applications that never had one here. May raise `CmkmsError`."""
        pinned = self._read()
        if keys.keys() - pinned.keys():
            self._write({**keys, **pinned})

    def _read(self) -> dict[str, bytes]:
        try:
            accepted = read_json(read_bounded(self.path, _MAX_FILE_BYTES))
            return {app: bytes.fromhex(key) for app, key in accepted.items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise CmkmsError(f"cannot read {self.path}: {error}") from None

    def _write(self, accepted: Mapping[str, bytes]) -> None:
        write_durably(self.path, json.dumps({app: key.hex() for app, key in accepted.items()}).encode())
