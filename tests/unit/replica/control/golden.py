"""An example of every control message, and its pinned JSON from `tests/data/control-protocol.json`."""

import json
from pathlib import Path

from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.common.reports import KeyState
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS, Step
from cmkms.keys.state_file import SignState
from cmkms.replica.control.codec import encode_line
from cmkms.replica.control.replies import (
    AbortRotationReply,
    AccessReply,
    ConfirmationReply,
    Done,
    ExportDoubt,
    ExportStatus,
    KeyHistory,
    KeysReply,
    MachinesReply,
    MaintenanceReply,
    PlanReply,
    PrecommitReply,
    Progress,
    RenewGuardReply,
    RotationPlan,
    RotationPlanReply,
    RotationProgress,
    ServedKey,
    SetPeersReply,
    SettingsReply,
    SharesReply,
    SigningState,
    StatusReply,
)
from cmkms.replica.control.requests import (
    AbortRotation,
    Activate,
    AnnounceMaintenance,
    ApproveChange,
    CheckApprovals,
    DeleteOldShares,
    ExportKey,
    FindPrecommit,
    GetAccess,
    GetConfirmation,
    GetExportStatus,
    GetKeyHistory,
    GetKeys,
    GetMachines,
    GetProgress,
    GetSettings,
    GetShares,
    GetStatus,
    HandOver,
    OpenHeight,
    PlanChange,
    PlanRotation,
    ReclaimKey,
    Reload,
    RenewGuard,
    RenewShares,
    Reopen,
    RotateKey,
    SetPeers,
    SetThreshold,
    SplitKey,
)

GOLDEN = json.loads((Path(__file__).parents[3] / "data/control-protocol.json").read_text())

_VOTE = HRS(31, 2, Step.PRECOMMIT)
_WATERMARK = InitialWatermark(WatermarkKind.STATE, _VOTE, b"vote", 1_800_000_000)
_HISTORY = KeyHistory(
    key_id="net#2",
    is_active=True,
    signers=("a", "b"),
    waiting_for="no request yet",
    pub_key="ab01",
    members=("a", "b", "c"),
    peer_list_error="the lists differ",
    absent={"c": "not connected"},
    node_count=3,
    chain_node_count=1,
    foreign_node="tcp://n:1",
    requested_height=32,
    requested_vote=_VOTE,
    is_requesting=False,
    latest_block=30,
    rpc_responds=False,
    has_rpc=True,
    rpc_lag="an old block",
    initial_watermarks={"a": _WATERMARK},
    guard_errors={"b": "a full disk"},
    highest_vote=_VOTE,
    state_file="/home/state.json",
    skipped_height=29,
    is_exported=False,
    node_problems=("connection refused",),
    rpc_problems=("timed out",),
)
_PROGRESS = Progress(
    key_id="net#2",
    is_under_way=True,
    waiting_for="the members vote",
    generation=4,
    members=["a", "b", "c"],
    quorum_size=2,
    lagging=["c"],
    in_shares=False,
    guards={"a": "active"},
    lower_to=7,
    approved_by=["a"],
)
_SHARES = {
    "key_id": "net#2",
    "pub_key": "ab01",
    "is_whole": False,
    "epoch": 5,
    "dealt_at": 1_800_000_000,
    "overdue_since": 1_800_086_400,
    "threshold": 2,
    "share_count": 3,
    "next_threshold": 4,
    "threshold_reason": "audit",
    "renew_seconds": 86_400.0,
    "keeps_old": True,
    "is_splitting": False,
    "is_under_way": True,
    "waiting_for": "c not connected",
    "holders": {"a": "set 5", "b": "set 5", "c": "away"},
}
_SIGNING = {"stopped": 2, "needs_second_replica": True, "highest_vote": _VOTE}
_CHANGE = {"members": ["+d", "!c"], "identities": {"d": "0d"}, "threshold": 3, "lower_to": 0}

EXCHANGES = (
    (GetStatus(), StatusReply('{"id": "a"}')),
    (GetSettings(), SettingsReply({"CMKMS_ID": ("a", "--id")})),
    (Reload(removed="old"), Done()),
    (Reopen(), Done()),
    (SetPeers(lines=["a=h:1#0a"]), SetPeersReply(is_restarting=True)),
    (AnnounceMaintenance(seconds=60), MaintenanceReply("2027-01-15T08:01:00Z")),
    (HandOver(to="b"), Done()),
    (GetKeys(chain="net"), KeysReply([ServedKey("net#2", in_shares=True, height=31)])),
    (GetKeyHistory(chain="net#2", is_exact=True), _HISTORY),
    (Activate(chain="net", initial=_WATERMARK, members=["a", "b"], may_be_restored=True), _HISTORY),
    (FindPrecommit(sign_bytes=b"vote"), PrecommitReply(is_issued=True)),
    (GetConfirmation(height=29), ConfirmationReply(obstacle="too few", needs_second_replica=False, has_quorum=False)),
    (OpenHeight(height=29), ConfirmationReply(obstacle="", needs_second_replica=True, has_quorum=False)),
    (GetExportStatus(), ExportStatus(last=SignState(_VOTE, b"\x01", b"\x02", 4), has_stopped=True)),
    (
        ExportKey(despite_doubt=True),
        ExportStatus(last=SignState(_VOTE), doubt=ExportDoubt.LOST_VOTES, obstacle="stop the node"),
    ),
    (ReclaimKey(), SigningState(**_SIGNING)),
    (
        GetMachines(),
        MachinesReply(
            me="a",
            members={"net#2": {"a": "0a"}},
            guard_problems={"net#2": {"b": "lost"}},
            peers=["a=h:1#0a"],
            lines={"a": "a=h:1#0a"},
            is_catching_up=True,
            is_cut_off=False,
            others_sign=True,
            unreachable={"c": "timed out"},
            load_errors={"other": "no key"},
        ),
    ),
    (GetProgress(), _PROGRESS),
    (
        GetAccess(),
        AccessReply(
            me="a",
            members={"a": "0a"},
            fingerprints={"a": "1a"},
            is_served=True,
            access={"a": ChainAccess("net", (NodeAccess("n:1", Reception.SERVED, relay_id="2a", relay_list=b"d"),))},
            older_peers=["b"],
            obstacles={"c": "offline"},
            needs_confirmation=False,
        ),
    ),
    (RenewGuard(chain="net", member="a", other_keys=["other"]), RenewGuardReply(is_renewing=True)),
    (CheckApprovals(changing=[]), Done()),
    (
        PlanChange(**_CHANGE, allow_no_effect=True),
        PlanReply(
            key_id="net#2",
            has_effect=True,
            generation=4,
            members=["a", "b", "d"],
            identities={"d": "0d"},
            former_members=["a", "b", "c"],
            new=["d"],
            unavailable=["b"],
            dropped=["c"],
            quorum_size=3,
            approvals=2,
            lowers_to=None,
            watermark="31/2/3",
        ),
    ),
    (ApproveChange(**_CHANGE, generation=0), _PROGRESS),
    (GetShares(), SharesReply(**_SHARES, needs_reopening=True, is_external=True)),
    (RenewShares(), SharesReply(**_SHARES)),
    (SetThreshold(threshold=0, reason=""), SharesReply(**_SHARES)),
    (SplitKey(), SharesReply(**_SHARES)),
    (DeleteOldShares(), SharesReply(**_SHARES)),
    (
        PlanRotation(in_shares=True),
        RotationPlanReply(
            RotationPlan(
                key_id="net#3",
                in_shares=True,
                signing="net#2",
                address="AB01",
                height=31,
                rpc=("http://n:26657",),
                states={"net#2": KeyState.SIGNING},
            )
        ),
    ),
    (
        RotateKey(key_id="net#3", in_shares=True),
        RotationProgress(key_id="net#3", pub_key="cd02", waiting_for="c is offline", needs_operator=True),
    ),
    (AbortRotation(key_id="net#3"), AbortRotationReply("net#3", ["c"])),
)


def tag_of(request):
    return request.__struct_config__.tag


def golden_reply(tag):
    """Return the pinned reply to a request, encoded as a line."""
    return encode_line(GOLDEN[tag]["reply"])
