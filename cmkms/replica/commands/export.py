"""Handlers that export a chain's keys and reclaim them. Each acts on all of the keys."""

from collections.abc import Callable, Iterable

from cmkms.core.errors import OperatorError
from cmkms.replica.commands.context import Context
from cmkms.replica.commands.served_keys import current_keys
from cmkms.replica.control.replies import (
    ExportStatus,
    SigningState,
)
from cmkms.replica.control.requests import (
    ExportKey,
    GetExportStatus,
    ReclaimKey,
)
from cmkms.replica.key.export_status import export_status
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica


def get_export_status(context: Context, request: GetExportStatus) -> ExportStatus:
    keys = _ChainKeys(context.replica, context.key(request))
    return export_status(keys.current, keys.usable)


def export_key(context: Context, request: ExportKey) -> ExportStatus:
    """Stop signing with all of a chain's keys if that is safe, and return the status on which that was decided."""
    keys = _ChainKeys(context.replica, context.key(request))
    status = export_status(keys.current, keys.usable)
    is_bounded = status.doubt is None or request.despite_doubt
    if is_bounded and status.obstacle is None:
        keys.apply(keys.usable, OpenKey.export_key)
    return status


def reclaim_key(context: Context, request: ReclaimKey) -> SigningState:
    keys = _ChainKeys(context.replica, context.key(request))
    for key in keys.usable:
        if conflict := key.conflicting_cluster.blocking_conflict:
            raise OperatorError(f"{conflict}; stop that signer first")
    for key in keys.current:
        key.custody.require_reclaimable()
    keys.apply(keys.usable, OpenKey.reclaim_key)
    return SigningState(
        stopped=keys.in_use.custody.stopped_count,
        needs_second_replica=any(key.custody.needs_second_reclaim for key in keys.current),
        highest_vote=max(key.guards.highest_vote for key in keys.usable),
    )


class _ChainKeys:
    """The keys of one chain."""

    def __init__(self, replica: Replica, in_use: OpenKey) -> None:
        self._replica = replica
        self.in_use = in_use
        self.current = current_keys(replica, in_use)
        """The keys that are signing or may start signing."""
        self.usable = [
            key
            for key in replica.keys_of(in_use.chain_id)
            if key in self.current or (key.is_active and key.has_usable_guard)
        ]
        """The current keys, plus every other healthy, active key."""

    def apply(self, keys: Iterable[OpenKey], action: Callable[[OpenKey], None]) -> None:
        """Apply `action` to every key despite any failures, notify the peers, and raise the first failure."""
        failures: list[OperatorError] = []
        for key in keys:
            try:
                action(key)
            except OperatorError as error:
                failures.append(error)
        self._replica.broadcast.announce()
        if failures:
            raise failures[0]
