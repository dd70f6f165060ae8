"""The status of a healthy three-replica cluster as seen by replica `a`, for tests to modify."""

from cmkms.monitoring.health import ReplicaHealth
from cmkms.monitoring.status import (
    ChainStatus,
    ConnectionStatus,
    LastSigned,
    LeaseStatus,
    NodeStatus,
    OwnGuardStatus,
    PeerGuardStatus,
    PeerStatus,
    PubKey,
    RosterStatus,
)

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
    can_sign=True,
    spare=1,
    needed=2,
    parts=(ReplicaHealth("a"), ReplicaHealth("b"), ReplicaHealth("c")),
    roster=RosterStatus(1, ("a", "b", "c"), 2, "2026-12-21T07:00:00.000Z", ("a", "b")),
)


def peer(name, **changed):
    """Return the status of a connected and active peer, with the fields in `changed` overridden."""
    guards = (PeerGuardStatus("testnet-1", "armed", 1, 60, 20, 0, 2),)
    values = {
        "id": name,
        "address": f"10.0.0.{ord(name)}:9430",
        "connected": True,
        "since": "",
        "last_seen_seconds": 0.1,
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
