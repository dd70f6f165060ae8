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
from cmkms.core.json_text import read_json, read_json_as
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Service
from cmkms.secrets.encoding import signed_fields, to_base64

_UNPINNED_FILE: Final = "unpinned.json"
"""The applications whose pin the operator has removed. Earlier releases would misread an empty key in the pins."""
_MAX_FILE_BYTES: Final = 4 * 1024 * 1024

_R = TypeVar("_R")


def hand_over(app_id: str, key: bytes, successor: bytes) -> str:
    """Sign a developer key rotation from private `key` to public `successor`. The signature is in base64."""
    return to_base64(SigningKey(key).sign(signed_fields("cmkms developer", app_id, successor.hex())).signature)


def accept_entry(
    app_id: str, service: Service, *, pinned: bytes, listed: tuple[_R, ...], previous: tuple[_R, ...]
) -> tuple[bytes, tuple[_R, ...]]:
    """Return the developer key and the releases that an application has once a key server has loaded `service`.

    `pinned` is the developer key that the server remembers, `listed` the application's releases in `service`, and
    `previous` the ones that it had before. The releases are only passed through, so they may also be summaries.
    """
    if not _needs_approval(app_id, pinned, service):
        return service.developers.get(app_id, b""), listed
    # Until the change of developer is approved, the file can withdraw all of the releases but cannot alter them.
    releases = previous if listed else ()
    return pinned, releases


def _needs_approval(app_id: str, pinned: bytes, service: Service) -> bool:
    """Return True if a file takes an application away from its pinned developer without that developer's signature."""
    if not pinned:
        return False
    listed_key = service.developers.get(app_id)
    if listed_key is None:  # Any releases that remain in the file would then need no signature.
        return app_id in service.releases
    handover = signed_fields("cmkms developer", app_id, listed_key.hex())
    return listed_key != pinned and not verify(pinned, handover, service.handed_over.get(app_id, b""))


class Developers:
    """The developer keys that this server has pinned on first use (TOFU), stored in its home directory.

    Whoever maintains the shared configuration file could substitute another key. A pinned key is therefore replaced
    only with its own signature, or by the operators of a threshold of key servers. A pin outlasts the application's
    entry in the file, so a server that never saw that entry adopts the pin from the others.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._unpinned_path = path.with_name(_UNPINNED_FILE)

    def accept_config(self, new: Service, last: Service | None) -> Service:
        """Return the accepted part of a new configuration, and pin its developer keys. May raise `DiskError`."""
        already_pinned = self._read()
        # Unsigned releases that were served before a pin was adopted must not stay while a change awaits approval.
        signed_releases = {app: last.releases.get(app, ()) for app in last.developers} if last else {}
        developers: dict[str, bytes] = {}
        unapproved: dict[str, bytes] = {}
        releases = dict(new.releases)
        for app in new.applications:
            accepted_key, accepted_releases = accept_entry(
                app,
                new,
                pinned=already_pinned.get(app, b""),
                listed=new.releases.get(app, ()),
                previous=signed_releases.get(app, ()),
            )
            if accepted_key:
                developers[app] = accepted_key
            listed_key = new.developers.get(app, b"")
            if accepted_key != listed_key:
                unapproved[app] = listed_key
            if app in releases:
                releases[app] = accepted_releases
        pinned = already_pinned | developers
        if pinned != already_pinned:
            self._write(pinned)
        return replace(
            new, releases=releases, developers=developers, unapproved_developers=unapproved, pinned_developers=pinned
        )

    def accept(self, app_id: str, key: bytes) -> None:
        """Pin `key` for an application. An empty key removes the need for signatures. May raise `CmkmsError`."""
        pinned = self._read()
        old_or_new_key = pinned.pop(app_id, key)
        if not old_or_new_key:
            raise OperatorError(f"{app_id} has no developer key, here or in the configuration file; check the name")
        if key:
            pinned[app_id] = key
        else:
            unpinned = self._read_unpinned() | {app_id}
            write_durably(self._unpinned_path, json.dumps(sorted(unpinned)).encode())
        self._write(pinned)

    def adopt(self, keys: Mapping[str, bytes]) -> None:
        """Pin other key servers' keys, for the applications that never had one here. May raise `CmkmsError`."""
        pinned = self._read()
        # Operators remove a pin one at a time, so the first must not get it back from those who have yet to.
        new_apps = keys.keys() - pinned.keys() - self._read_unpinned()
        if new_apps:
            self._write(pinned | {app: keys[app] for app in new_apps})

    def _read_unpinned(self) -> set[str]:
        try:
            return read_json_as(read_bounded(self._unpinned_path, _MAX_FILE_BYTES), set[str])
        except FileNotFoundError:
            return set()
        except (OSError, ValueError) as error:
            raise CmkmsError(f"cannot read {self._unpinned_path}: {error}") from None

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
