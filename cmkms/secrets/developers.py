"""Developer keys: how a key server pins them, and how a developer hands an application over to another key."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import signed_fields, to_base64

_MAX_FILE_BYTES: Final = 4 * 1024 * 1024


def hand_over(app_id: str, key: bytes, successor: bytes) -> str:
    """Sign a developer key rotation from private `key` to public `successor`. The signature is in base64."""
    return to_base64(SigningKey(key).sign(signed_fields("cmkms developer", app_id, successor.hex())).signature)


def needs_approval(app_id: str, pinned: bytes, service: Service) -> bool:
    """Return True if a file takes an application away from its pinned developer without that developer's signature."""
    if not pinned:
        return False
    if (key := service.developers.get(app_id)) is None:
        return app_id in service.releases
    signed = signed_fields("cmkms developer", app_id, key.hex())
    return key != pinned and not verify(pinned, signed, service.handed_over.get(app_id, b""))


class Developers:
    """The developer keys that this server has pinned on first use (TOFU), stored in its home directory.

    Whoever maintains the shared configuration file could substitute another key. A pinned key is therefore replaced
    only with its own signature, or by the operators of a threshold of key servers.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def judge(self, new: Service, last: Service | None) -> tuple[Service, list[str]]:
        """Return the accepted part of a new configuration, and the applications whose new developer key was refused.

        Those applications keep their previous releases. May raise `DiskError`.
        """
        on_disk = self._read()
        refused = [app for app in sorted(on_disk) if needs_approval(app, on_disk[app], new)]
        accepted = on_disk | {app: key for app, key in new.developers.items() if app not in refused}
        if accepted != on_disk:
            self._write(accepted)
        before = last.releases if last else {}
        releases = {app: before.get(app, ()) if app in refused else some for app, some in new.releases.items()}
        developers = {app: key for app, key in accepted.items() if app in new.developers or app in refused}
        unapproved = {app: new.developers.get(app, b"") for app in refused}
        service = replace(
            new, releases=releases, developers=developers, unapproved_developers=unapproved, pinned_developers=accepted
        )
        return service, refused

    def accept(self, app_id: str, key: bytes) -> None:
        """Pin `key` for an application. An empty key removes the need for signatures. May raise `CmkmsError`."""
        accepted = self._read()
        if not accepted.pop(app_id, key):
            raise OperatorError(f"{app_id} has no developer key, here or in the configuration file; check the name")
        self._write(accepted | ({app_id: key} if key else {}))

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
