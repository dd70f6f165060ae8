"""Persist a key's last signature, so that a repeated request can be answered after a restart."""

from cmkms.core.errors import DiskError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.guard_files import store_last_issued
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Environment
from cmkms.signing.last_signature import Signatures


class SavedSignature:
    """The file that holds a key's last signature. Signing never waits for it to be written."""

    def __init__(self, guards: GuardSet, signatures: Signatures, disk: Disk, environment: Environment) -> None:
        self._guards = guards
        self._signatures = signatures
        self._disk = disk
        self._environment = environment
        self._last_attempted = signatures.last
        """The signature that was last loaded or written. A write that failed counts too, and is not retried."""
        self.attempted_at = 0.0
        """When `save` was last called, so that keys can take turns."""
        self._failures = RepeatFilter()
        """Rate-limits the warning, because a disk can stay full for hours and may also hold the log."""

    @property
    def is_outdated(self) -> bool:
        return self._signatures.last is not self._last_attempted

    def save(self) -> None:
        """Write the last signature to disk. This call blocks."""
        last = self._signatures.last
        self.attempted_at = self._environment.clock()
        # An unbound guard has seen only other members' signatures. Saving one would get the guard refused at its next
        # start.
        if last is None or self._guards.local.phase is GuardPhase.UNBOUND:
            return
        try:
            store_last_issued(self._guards.files, self._disk, last)
        except DiskError as error:
            if self._failures.should_log(str(error), self.attempted_at):
                self._environment.log.warning("cannot write the last issued signature to disk", reason=str(error))
        self._last_attempted = last
