"""Handlers that export a chain's keys and reclaim them. Each acts on all of the keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import asdict

from cmkms.core.errors import OperatorError
from cmkms.keys.export_rule import merged
from cmkms.replica.commands.context import Context
from cmkms.replica.commands.served_keys import current_keys
from cmkms.replica.control.replies import (
    ExportReply,
    SigningState,
)
from cmkms.replica.control.requests import (
    ExportKey,
    ReclaimKey,
)
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica


def export_key(context: Context, request: ExportKey) -> ExportReply:
    """Stop signing with all of a chain's keys, or report why the export has to wait."""
    keys = _ChainKeys(context.replica, context.key(request))
    if serving := keys.in_use.nodes.serving_replicas:
        return ExportReply(stopped=keys.in_use.custody.stopped_count, serving=", ".join(serving))
    if any(key.custody.would_export_be_undone for key in keys.usable):
        return ExportReply(stopped=0, is_returning=True)
    _, *successors = keys.current
    if not all(key.has_usable_guard for key in successors):
        raise OperatorError("the guard of a new key is unusable on this replica; run this command on another replica")
    # A retry only waits for the peers, and must not record a second export of the same key.
    keys.apply([key for key in keys.usable if key.custody.own.is_ours or not request.is_retry], OpenKey.export_key)
    on_chain = keys.in_use.on_chain.newest_report
    return ExportReply(
        **asdict(keys.state()),
        doubt=merged([key.doubts.of_cluster for key in keys.current]),
        sentries=tuple(sorted(keys.in_use.doubts.sentries)),
        latest_block=0 if on_chain is None else on_chain.height,
    )


def reclaim_key(context: Context, request: ReclaimKey) -> SigningState:
    keys = _ChainKeys(context.replica, context.key(request))
    for key in keys.usable:
        if conflict := key.conflicting_cluster.blocking_conflict:
            raise OperatorError(f"{conflict}; stop that signer first")
    keys.apply(keys.usable, OpenKey.reclaim_key)
    return keys.state(needs_second_replica=any(key.custody.needs_second_reclaim for key in keys.current))


class _ChainKeys:
    """The keys of one chain.

    Attributes:
        current: The keys that are signing or may start signing.
        usable: The current keys, plus every other healthy, active key.
    """

    def __init__(self, replica: Replica, in_use: OpenKey) -> None:
        self._replica = replica
        self.in_use = in_use
        self.current = current_keys(replica, in_use)
        self.usable = [
            key
            for key in replica.keys_of(in_use.chain_id)
            if key in self.current or (key.is_active and key.has_usable_guard)
        ]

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

    def state(self, *, needs_second_replica: bool = False) -> SigningState:
        return SigningState(
            stopped=self.in_use.custody.stopped_count,
            needs_second_replica=needs_second_replica,
            can_sign=any(key.custody.may_still_sign for key in self.current),
            highest_vote=max(key.guards.highest_vote for key in self.usable),
        )
