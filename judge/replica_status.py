"""Parse a replica's `GET /status` response into plain values, as a monitoring script would.

The parser deliberately avoids the signer's own models, and it must not supply defaults for required fields.
"""

import json
from dataclasses import dataclass
from typing import Any, cast

from judge.values import HRS

__all__ = ["ChainReport", "ConnectionReport", "PeerReport", "ReplicaStatus", "parse_status"]

_JsonObject = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ConnectionReport:
    """A replica's connection to one node. `state` is "dialling", "waiting", "handshaking" or "connected"."""

    address: str
    state: str
    requests: int


@dataclass(frozen=True, slots=True)
class ChainReport:
    """The status of one chain: its guard, its node connections and anything that blocks signing."""

    chain_id: str
    guard_state: str
    sequence: int
    watermark: HRS
    connections: tuple[ConnectionReport, ...]
    waiting_for: str
    can_sign: bool


@dataclass(frozen=True, slots=True)
class PeerReport:
    """A peer as the reporting replica sees it."""

    id: str
    connected: bool
    detail: str


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """A snapshot of one replica's status.

    `leader` is the leader's ID according to this replica, or empty if there is none. `last_signed` is the HRS of the
    last signature it knows about, whichever replica issued it.
    """

    id: str
    is_leader: bool
    leader: str
    term: int
    can_sign: bool
    last_signed: HRS | None
    chains: tuple[ChainReport, ...]
    peers: tuple[PeerReport, ...]

    def serves(self, address: str) -> bool:
        """Return True if this replica is connected to the node at `address`."""
        return any(
            connection.address == address and connection.state == "connected"
            for chain in self.chains
            for connection in chain.connections
        )

    @property
    def waiting_for(self) -> str:
        """The replica's own explanation of why its chains cannot sign."""
        return "; ".join(chain.waiting_for for chain in self.chains if chain.waiting_for)


def parse_status(body: bytes) -> ReplicaStatus:
    """Parse the body of `GET /status`, raising `ValueError` if a field is missing or has the wrong type."""
    try:
        status = cast("_JsonObject", json.loads(body))
        return ReplicaStatus(
            id=str(status["id"]),
            is_leader=bool(status["is_leader"]),
            leader=str(status.get("leader_id", "")),
            term=int(status["term"]),
            can_sign=bool(status["can_sign"]),
            last_signed=_parse_hrs(status["last_sign_state"]) if "last_sign_state" in status else None,
            chains=tuple(_parse_chain(chain) for chain in status["chains"]),
            peers=tuple(PeerReport(peer["id"], bool(peer["connected"]), peer["detail"]) for peer in status["peers"]),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"invalid replica status: {error!r} in {body[:200]!r}") from error


def _parse_chain(chain: _JsonObject) -> ChainReport:
    guard = cast("_JsonObject", chain["guard"])
    return ChainReport(
        chain_id=str(chain["chain_id"]),
        guard_state=str(guard["state"]),
        sequence=int(guard["sequence"]),
        watermark=_parse_hrs(guard),
        connections=tuple(
            ConnectionReport(str(connection["address"]), str(connection["state"]), int(connection["requests"]))
            for connection in chain["connections"]
        ),
        waiting_for=str(chain["waiting_for"]),
        can_sign=bool(chain["can_sign"]),
    )


def _parse_hrs(entry: _JsonObject) -> HRS:
    return HRS(int(entry["height"]), int(entry["round"]), int(entry["step"]))
