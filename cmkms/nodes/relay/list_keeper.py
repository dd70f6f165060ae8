"""Apply the relay's list of replicas (`replica_list.py`) as it changes, and store it in the relay's home.

If the home is read-only, the relay follows the membership in memory, and a restart takes it back to its setting. It
therefore tells the replicas only about the list that would survive a restart, so that a command can ask for an edit.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import json

from cmkms.core.errors import CmkmsError
from cmkms.core.files import make_private_dir, read_bounded, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.monitoring.logs import Log
from cmkms.nodes.relay.config import RelayConfig
from cmkms.nodes.relay.replica_list import ListState, ReplicaList, from_setting
from cmkms.privval.member_report import MemberReport, list_digest

_MAX_FILE_BYTES: Final = 1 << 16


class ListKeeper:
    """Owns the relay's list, and calls `on_change` whenever `names` or `durable_digest` may have changed."""

    def __init__(self, config: RelayConfig, log: Log, on_change: Callable[[], None]) -> None:
        self._path = config.home.relay_list_file
        self._log = log
        self._on_change = on_change
        self._list = ReplicaList(from_setting(config.replicas))
        self._stored: ListState | None = None
        self._has_changed = asyncio.Event()

    @property
    def state(self) -> ListState:
        return self._list.state

    @property
    def names(self) -> dict[bytes, str]:
        return self._list.names

    @property
    def durable_digest(self) -> bytes:
        """The digest of the list with which the relay would restart."""
        after_restart = ReplicaList(self.state.setting)
        if self._stored is not None:
            after_restart.resume(self._stored)
        return list_digest(after_restart.names)

    def resume(self, inherited: ListState | None) -> None:
        """Continue with the previous relay's list: the one that it has handed over, or else the stored one."""
        self._stored = self._read()
        if saved := inherited or self._stored:
            self._list.resume(saved)
        if self.state.listed != self.state.setting:
            self._log.info("resumed the list of replicas, which differs from the setting", replicas=self._shown_names)
        self._apply()

    def edit(self, replicas: Mapping[bytes, str]) -> None:
        """Apply the `replica` setting, which maps each public identity key to a name."""
        self._list.edit(from_setting(replicas))
        self._log.info("reloaded the list of replicas", replicas=self._shown_names)
        self._apply()

    def record(self, replica: bytes, report: MemberReport) -> None:
        before = self.state
        self._list.record(replica, report)
        if self.state.listed != before.listed:
            self._log.info("followed a change of the membership", replicas=self._shown_names)
        if self.state != before:
            self._apply()

    async def keep_storing(self) -> None:
        """Write the state whenever it changes, in a thread, so that no vote waits for the disk."""
        while True:
            state = self.state
            if state.agreed is not None and state != self._stored:
                try:
                    await asyncio.to_thread(self._write, state)
                except CmkmsError as error:
                    self._log.warning("cannot store the list of replicas", reason=str(error))
                else:
                    self._stored = state
                    self._on_change()
            await self._has_changed.wait()
            self._has_changed.clear()

    def _apply(self) -> None:
        self._has_changed.set()
        self._on_change()

    @property
    def _shown_names(self) -> str:
        return ", ".join(sorted(self.names.values()))

    def _read(self) -> ListState | None:
        try:
            return read_json_as(read_bounded(self._path, _MAX_FILE_BYTES), ListState)
        except FileNotFoundError:
            return None
        except (CmkmsError, ValueError) as error:
            self._log.warning("cannot read the stored list of replicas", path=str(self._path), reason=str(error))
            return None

    def _write(self, state: ListState) -> None:
        make_private_dir(self._path.parent, parents=True)
        write_durably(self._path, json.encode(state, order="deterministic"))
