"""The status of a healthy three-replica cluster as seen by replica `a`, for tests to modify."""

from msgspec.structs import replace

from cmkms.common.reports import Stage
from cmkms.diagnosis.findings import Findings
from cmkms.diagnosis.status.obstacles import find_obstacles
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
from cmkms.monitoring.health import Participant
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import Missing, MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import LeaseStatus, NodeStatus, PeerStatus
from cmkms.monitoring.verdict import NO_VERDICT
from tests.support.reports import conclude, peer_guard

_MEMBERS = tuple(map(Participant, "abc"))
_FACTS = ChainStatus(
    chain_id="testnet-1",
    address="AB" * 20,
    pub_key=PubKey("ed25519", ""),
    guard=OwnGuardStatus("armed", "data/testnet-1/guard", 1, "c0ffee", 61, 20, 0, 3, members=("a", "b", "c")),
    verdict=NO_VERDICT,
    connections=(
        ConnectionStatus("tcp://10.0.0.20:26659", "connected", "", requests=61),
        ConnectionStatus("unix:///run/n.sock", "dialling", "", detail="no such socket"),
    ),
    last_signed=LastSigned(height=20, round=0, step=3, signature="//8=", signbytes="6E0802AB"),
    refusals={"conflict": 2},
    inclusion=Inclusion("included", "block 19 has this validator's precommit", 19),
    nodes=(ValidatorNode("tcp://10.0.0.20:26659", ("a",), round_trip_seconds=0.012, last_height=20),),
    timeline={Stage.NODE_LINK: 0.012, Stage.DISK: 0.001},
    served=1,
    spare=1,
    needed=2,
    roster=RosterStatus(1, ("a", "b", "c"), 2, "2026-12-21T07:00:00.000Z", ("a", "b")),
)


def peer(name, **changed):
    """Return the status of a connected and active peer, with the fields in `changed` overridden."""
    guards = (peer_guard("testnet-1", "armed", generation=1, sequence=60, height=20, step=2),)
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


_REPLICA = NodeStatus(
    id="a",
    version="0.2.0",
    uptime_seconds=3700.0,
    is_leader=False,
    leader_id="b",
    leader_addr="10.0.0.98:9430",
    term=7,
    lease=LeaseStatus("b", epoch=7, remaining_seconds=0.25),
    peers=(peer("b"), peer("c")),
)


def found(chain=_FACTS, **changed):
    """Return a chain's findings. Each keyword overrides one of them, or else one of the chain's facts."""
    problems = {name: changed.pop(name) for name in Findings.__struct_fields__ if name in changed}
    return Findings(replace(chain, **changed), **{"members": _MEMBERS} | problems)


def judged(*findings, on_host=(), **changed):
    """Return the status, with its verdicts, of a replica that has these findings. Keywords override its facts."""
    return conclude(replace(_REPLICA, **changed), on_host, findings or [found()])


def evaluate_chain(view):
    """Return the status of a chain with a served node, as far as it follows from a `ChainView`."""
    facts = replace(_FACTS, roster=None, guard=replace(_FACTS.guard, members=()))
    return judged(find_obstacles(facts, view)).chains[0]


STATUS = judged()
[CHAIN] = STATUS.chains

_SINCE = "2026-12-21T08:00:00.000Z"
MISSED = found(
    missing=Missing(70, None, is_lower_bound=False, cause=MissCause.NODE_SILENT, detail="", since=_SINCE),
    misses=(MissRun(first=21, last=90, cause=MissCause.NODE_SILENT, detail="", since=_SINCE),),
    on_chain=OnChain(height=91, missed=70, window=100, may_miss=95),
    rpc=(RpcStatus("rpc 1 (http://10.0.0.30:26657)", is_up=True),),
)
"""The same chain after 70 blocks without its vote."""
[MISSING] = judged(MISSED).chains
