"""Route each control request to its handler. The daemon and the simulator both use `dispatch`."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.steps import Steps
from cmkms.config.ids import chain_named
from cmkms.replica.commands import activation, confirmation, export, membership, process, rotation, shares
from cmkms.replica.commands.context import Context
from cmkms.replica.control import requests
from cmkms.replica.control.requests import AnyRequest, Request


class Route(NamedTuple):
    """A request type and its handler, which either returns the reply or raises `OperatorError`."""

    request_type: type[AnyRequest]
    handler: Callable[[Context, Any], Struct | Steps[Struct]]


def _route[T: AnyRequest](request_type: type[T], handler: Callable[[Context, T], Struct | Steps[Struct]]) -> Route:
    """Build a `Route` in a way that lets the type checker verify that the handler accepts the request."""
    return Route(request_type, handler)


ROUTES: Final = (
    _route(requests.GetStatus, process.get_status),
    _route(requests.GetSettings, process.get_settings),
    _route(requests.Reload, process.reload),
    _route(requests.Reopen, process.reopen),
    _route(requests.SetPeers, process.set_peers),
    _route(requests.AnnounceMaintenance, process.announce_maintenance),
    _route(requests.HandOver, process.hand_over),
    _route(requests.GetKeys, activation.get_keys),
    _route(requests.GetKeyHistory, activation.get_key_history),
    _route(requests.Activate, activation.activate),
    _route(requests.FindPrecommit, activation.find_precommit),
    _route(requests.GetExportStatus, export.get_export_status),
    _route(requests.ExportKey, export.export_key),
    _route(requests.ReclaimKey, export.reclaim_key),
    _route(requests.GetConfirmation, confirmation.get_confirmation),
    _route(requests.OpenHeight, confirmation.confirm_height),
    _route(requests.GetMachines, membership.get_machines),
    _route(requests.GetProgress, membership.get_progress),
    _route(requests.GetAccess, membership.get_access),
    _route(requests.RenewGuard, membership.renew_guard),
    _route(requests.CheckApprovals, membership.check_approvals),
    _route(requests.PlanChange, membership.plan),
    _route(requests.ApproveChange, membership.change),
    _route(requests.GetShares, shares.get_shares),
    _route(requests.RenewShares, shares.renew_shares),
    _route(requests.SetThreshold, shares.set_threshold),
    _route(requests.DeleteOldShares, shares.delete_old_shares),
    _route(requests.SplitKey, shares.split_key),
    _route(requests.PlanRotation, rotation.plan_rotation),
    _route(requests.RotateKey, rotation.rotate_key),
    _route(requests.AbortRotation, rotation.abort_rotation),
)
_HANDLERS: Final = dict(ROUTES)


def dispatch[Reply: Struct](context: Context, request: Request[Reply]) -> Reply | Steps[Reply]:
    """Execute a request and return its reply, or the steps that build a long one.

    Raises:
        OperatorError: If the request is refused.
    """
    if not request.is_exact:
        request = replace(request, chain=_key_in_use(context, request.chain))
    return cast("Reply | Steps[Reply]", _HANDLERS[type(request)](context, request))


def _key_in_use(context: Context, name: str | None) -> str | None:
    """Map a chain ID to the ID of its current key. Any other name is left for the handler to resolve.

    Without a name, return the current key of the only chain, or None unless there is exactly one chain.
    """
    in_use = context.process.keys_in_use()
    if name is None:
        return next(iter(in_use.values())) if len(in_use) == 1 else None
    return in_use.get(chain_named(name), name)
