"""The status of a healthy three-replica cluster as seen by replica `a`, for tests to modify."""

from msgspec.structs import replace

from cmkms.common.reports import Stage
from cmkms.monitoring.chain_health import ReplicaHealth
from cmkms.monitoring.chain_status import (
    ChainStatus,
    ConnectionStatus,
    Inclusion,
    LastSigned,
    OwnGuardStatus,
    PubKey,
    RosterStatus,
    RpcStatus,
    ValidatorNode,
)
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import Missing, MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import LeaseStatus, NodeStatus, PeerGuardStatus, PeerStatus

CHAIN = ChainStatus(
    chain_id="testnet-1",
    address="AB" * 20,
    pub_key=PubKey("ed25519", ""),
    guard=OwnGuardStatus("armed", "data/testnet-1/guard", 1, "c0ffee", 61, 20, 0, 3, members=("a", "b", "c")),
    connections=(
        ConnectionStatus("tcp://10.0.0.20:26659", "connected", "", requests=61),
        ConnectionStatus("unix:///run/n.sock", "dialling", "", detail="no such socket"),
    ),
    last_signed=LastSigned(20, 0, 3, "//8=", "6E0802AB"),
    refusals={"conflict": 2},
    inclusion=Inclusion("included", "block 19 has this validator's precommit", 19),
    nodes=(ValidatorNode("tcp://10.0.0.20:26659", ("a",), 0.012, 20),),
    timeline={Stage.NODE_LINK: 0.012, Stage.DISK: 0.001},
    can_sign=True,
    spare=1,
    needed=2,
    participants=(ReplicaHealth("a"), ReplicaHealth("b"), ReplicaHealth("c")),
    roster=RosterStatus(1, ("a", "b", "c"), 2, "2026-12-21T07:00:00.000Z", ("a", "b")),
)

_SINCE = "2026-12-21T08:00:00.000Z"
MISSING = replace(
    CHAIN,
    code="missing-blocks",
    missing=Missing(70, None, is_lower_bound=False, cause=MissCause.NODE_SILENT, detail="", since=_SINCE),
    misses=(MissRun(21, 90, MissCause.NODE_SILENT, "", _SINCE),),
    on_chain=OnChain(height=91, missed=70, window=100, may_miss=95),
    rpc=(RpcStatus("rpc 1 (http://10.0.0.30:26657)", is_up=True),),
)
"""The same chain after its node has hung for 70 blocks."""


def peer(name, **changed):
    """Return the status of a connected and active peer, with the fields in `changed` overridden."""
    guards = (PeerGuardStatus("testnet-1", "armed", 1, 60, 20, 0, 2),)
    values = {
        "id": name,
        "address": f"10.0.0.{ord(name)}:9430",
        "connected": True,
        "since": "",
        "last_seen_seconds": 0.1,
        "round_trip_seconds": 0.003,
        "release": "0.2.0",
        "guards": guards,
    }
    return PeerStatus(**(values | changed))


STATUS = NodeStatus(
    id="a",
    version="0.2.0",
    uptime_seconds=3700.0,
    is_leader=False,
    leader_id="b",
    leader_addr="10.0.0.98:9430",
    chains=(CHAIN,),
    term=7,
    lease=LeaseStatus("b", 7, 0.25),
    peers=(peer("b"), peer("c")),
)
