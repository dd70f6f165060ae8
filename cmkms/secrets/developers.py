"""Developer keys: how a key server pins them, and how a developer hands an application over to another key."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import signed_fields, to_base64

_MAX_FILE_BYTES: Final = 4 * 1024 * 1024

_R = TypeVar("_R")


def hand_over(app_id: str, key: bytes, successor: bytes) -> str:
    """Sign a developer key rotation from private `key` to public `successor`. The signature is in base64."""
    return to_base64(SigningKey(key).sign(signed_fields("cmkms developer", app_id, successor.hex())).signature)


def accept_entry(
    app_id: str, service: Service, *, pinned: bytes, listed: tuple[_R, ...], previous: tuple[_R, ...]
) -> tuple[bytes, tuple[_R, ...]]:
    """Return the developer key and the releases that an application has once a key server has loaded `service`.

    The commands predict this from summaries of the releases, so the releases `listed` in `service` and the `previous`
    ones may be in either form.
    """
    if not _needs_approval(app_id, pinned, service):
        return service.developers.get(app_id, b""), listed
    # An unapproved file can withdraw all of the releases, but cannot change them.
    releases = previous if listed else ()
    return pinned, releases


def _needs_approval(app_id: str, pinned: bytes, service: Service) -> bool:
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

    def judge(self, new: Service, last: Service | None) -> Service:
        """Return the accepted part of a new configuration, and pin its developer keys. May raise `DiskError`."""
        on_disk = self._read()
        before = last.releases if last else {}
        developers: dict[str, bytes] = {}
        unapproved: dict[str, bytes] = {}
        releases = dict(new.releases)
        for app in new.applications:
            key, accepted = accept_entry(
                app, new, pinned=on_disk.get(app, b""), listed=new.releases.get(app, ()), previous=before.get(app, ())
            )
            if key:
                developers[app] = key
            listed_key = new.developers.get(app, b"")
            if key != listed_key:
                unapproved[app] = listed_key
            if app in releases:
                releases[app] = accepted
        pinned = on_disk | developers
        if pinned != on_disk:
            self._write(pinned)
        return replace(
            new, releases=releases, developers=developers, unapproved_developers=unapproved, pinned_developers=pinned
        )

    def accept(self, app_id: str, key: bytes) -> None:
        """Pin `key` for an application. An empty key removes the need for signatures. May raise `CmkmsError`."""
        accepted = self._read()
        any_key = accepted.pop(app_id, key)  # the pinned key, or else the new one
        if not any_key:
            raise OperatorError(f"{app_id} has no developer key, here or in the configuration file; check the name")
        if key:
            accepted[app_id] = key
        self._write(accepted)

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
