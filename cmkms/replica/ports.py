"""What a replica needs from its process: identity, settings and I/O functions."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from msgspec import Struct

from cmkms.cluster.peers.messages import Contact, HelloMember, Message, NodeInfo, Report
from cmkms.cluster.terms import TermStore
from cmkms.common.reports import NodeSeen
from cmkms.common.timer import Timer
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.monitoring.logs import Log

if TYPE_CHECKING:
    from cmkms.monitoring.metrics import Metrics


class ReplicaInfo(Struct, frozen=True):
    """`identity`: SHA-256 of the public identity key; `boot`: random for each process."""

    me: str
    identity: bytes
    members: tuple[HelloMember, ...]
    ttl_seconds: float
    boot: bytes
    release: str
    unserved: frozenset[KeyId] = frozenset()
    """Configured chains that could not be opened."""

    @property
    def ids(self) -> tuple[str, ...]:
        """The ids of all members, in order."""
        return tuple(sorted(member.id for member in self.members))


class Environment(Struct, frozen=True):
    """`clock`: CLOCK_BOOTTIME; `wall`: Unix seconds; `nodes`: how many node connections are in use.

    `send` returns before any answer arrives; `call_soon` runs a callback after sent messages have left. `seen`: the
    state of a chain's nodes. `report` receives the reports of others, `lost` a disconnected replica, `signing` the
    identities of the members of rosters by id. `node_info`: the part of `NodeInfo` that the process knows.
    `contacts`: the address and identity key of this replica and of those that it has authenticated.
    """

    send: Callable[[str, Message], bool]
    call_soon: Callable[[Callable[[], None]], object]
    timer: Timer
    clock: Callable[[], float]
    wall: Callable[[], float]
    terms: TermStore
    random: random.Random
    log: Log
    observer: Metrics
    nodes: Callable[[], int]
    seen: Callable[[ChainId], tuple[NodeSeen, ...]]
    contacts: Callable[[], tuple[Contact, ...]]
    report: Callable[[str, Report], None] = lambda _member, _report: None
    lost: Callable[[str], None] = lambda _member: None
    node_info: Callable[[], NodeInfo] = NodeInfo
    signing: Callable[[Mapping[str, frozenset[bytes]]], object] = lambda _identities: None
