"""Handlers for requests that apply to the whole process rather than to one key."""

from cmkms.common.steps import Steps
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.monitoring.history import MAINTENANCE_SECONDS
from cmkms.monitoring.status import encode_status
from cmkms.replica.commands.context import Context
from cmkms.replica.control.replies import (
    Done,
    MaintenanceReply,
    SetPeersReply,
    SettingsReply,
    StatusReply,
)
from cmkms.replica.control.requests import (
    AnnounceMaintenance,
    GetSettings,
    GetStatus,
    HandOver,
    Reload,
    Reopen,
    SetPeers,
)


def get_status(context: Context, _request: GetStatus) -> Steps[StatusReply]:
    status = yield from context.process.status()
    document = yield from encode_status(status)
    return StatusReply(document)


def get_settings(context: Context, _request: GetSettings) -> SettingsReply:
    return SettingsReply(dict(context.process.config.given))


def reload(context: Context, request: Reload) -> Done:
    context.process.reload(request.removed)
    return Done()


def reopen(context: Context, _request: Reopen) -> Done:
    context.process.restart_soon()
    return Done()


def set_peers(context: Context, request: SetPeers) -> SetPeersReply:
    try:
        return SetPeersReply(context.process.save_peers(request.lines))
    except CmkmsError as error:
        raise OperatorError(str(error)) from error


def announce_maintenance(context: Context, request: AnnounceMaintenance) -> MaintenanceReply:
    if request.seconds > MAINTENANCE_SECONDS:
        raise OperatorError("a maintenance window cannot exceed 24h, because a longer one could mask a real outage")
    history = context.process.history
    history.announce(request.seconds)
    return MaintenanceReply(history.maintained_until)


def hand_over(context: Context, request: HandOver) -> Done:
    context.replica.hand_over(request.to or None)
    return Done()
