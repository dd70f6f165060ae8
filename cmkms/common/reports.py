"""Types for replicas' reports on nodes, requests and keys, shared by the peer protocol and monitoring."""

from enum import StrEnum
from typing import Final, Literal

from msgspec import Struct

from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.votes.names import ChainId, KeyId

NodeState = Literal["away", "waits", "served"]
"""The state of a node. `waits` means that it accepts connections but sends nothing."""


SignKind = Literal["proposal", "prevote", "precommit"]


SignResult = Literal["signed", "replayed", "refused", "gone"]
"""A request's outcome. `replayed` means that it was already signed, and `gone` that the node disconnected first."""


OTHER_NODE: Final = "other_node"
"""The reason for refusing a request that another of the validator's nodes has preempted."""
MAX_WAIT_SECONDS: Final = 2.0
"""The longest that a request waits for the validator's other nodes to ask. It is below every timeout."""
EMPTY_EXTENSION: Final = "empty_extension"
FULL_EXTENSION: Final = "full_extension"
"""What a signed precommit reports in place of a reason."""

UNUSED_STATE: Final = InitialWatermark(WatermarkKind.UNKNOWN, sign_bytes=b"")
"""How an inactive guard reports a state file at height 0. Its kind is `UNKNOWN`, so no replica acts on it."""

MAX_REPORTED: Final = 64
"""Upper bound on the requests in one report. A replica with more sends several reports."""
MAX_TIMINGS: Final = 512
"""Upper bound on the spans in one report, and on its links."""


class NodeSeen(Struct, frozen=True):
    """A node's state as seen by one replica, and how many seconds it has been in that state."""

    chain_id: ChainId
    address: str
    state: NodeState
    seconds: int


class ListedNode(Struct, frozen=True):
    """An address that a replica dials, with the lasting IDs from its last two handshakes. An unknown ID is empty."""

    chain_id: ChainId
    address: str
    node_id: str
    previous_id: str = ""


class Maintenance(Struct, frozen=True, order=True):
    """A maintenance window, with its announcement time and end time (Unix time)."""

    said: int = 0
    until: int = 0


class SignEvent(Struct, frozen=True):
    """A sign request and its outcome."""

    chain_id: ChainId
    """The chain named in the request, which may not be a configured one."""
    kind: SignKind
    height: int
    round: int
    step: int
    """1 for a proposal, 2 for a prevote or 3 for a precommit."""
    block_hash: bytes
    """The 32-byte block hash, or empty for nil."""
    who: str
    """The node's address."""
    result: SignResult
    reason: str = ""
    """A short, fixed label for a refusal (conflict, regression, sealed, held and so on) or for a signed extension, or
    empty."""
    detail: str = ""
    """A human-readable explanation for the log."""
    seconds: float = 0.0
    """The time from the last byte of the request to the first byte of the response."""

    @property
    def hrs(self) -> tuple[int, int, int]:
        """The height, round and step, which a peer's report does not guarantee to be in range."""
        return self.height, self.round, self.step

    @property
    def is_signed(self) -> bool:
        return self.result in {"signed", "replayed"}

    @property
    def label(self) -> str:
        """The reason, or `proposal` for a conflicting proposal, since each of a validator's nodes builds its own."""
        return "proposal" if self.kind == "proposal" and self.reason in {"conflict", OTHER_NODE} else self.reason

    @property
    def is_routine_refusal(self) -> bool:
        """Whether it was refused only because another of the validator's nodes came first."""
        return self.label in {"proposal", OTHER_NODE}


class Stage(StrEnum):
    """What a vote can be waiting for. Each stage can look like those after it, to a replica that sees less."""

    FAILED_DISK = "failed-disk"
    MEMBERSHIP = "membership"
    VERIFICATION = "verification"
    KEY_STORE = "key-store"
    CUSTODY = "custody"
    DISK = "disk"
    QUORUM = "quorum"
    GUARDS = "guards"
    LEADER = "leader"
    CHAIN_ID = "chain-id"
    CONNECTION = "connection"
    PROCESSING = "processing"
    NODE_LINK = "node-link"


class Stall(Struct, frozen=True):
    """The stage that is holding up a chain's votes, with specifics such as the replicas or the sentry concerned."""

    stage: Stage
    detail: str = ""


class SpanReport(Struct, frozen=True):
    """A replica's report that a chain's vote spent `seconds` in a stage, until `age` seconds ago."""

    chain_id: ChainId
    stage: Stage
    detail: str
    seconds: float
    age: float


class LinkReport(Struct, frozen=True):
    """A replica's measurement of its link to a node. `complaint` is set if the node asked for another chain."""

    chain_id: ChainId
    address: str
    round_trip: float
    is_relay: bool = False
    complaint: str = ""


class Timings(Struct, frozen=True):
    """What a replica has measured since its last report."""

    spans: tuple[SpanReport, ...] = ()
    links: tuple[LinkReport, ...] = ()


class Reach(Struct, frozen=True):
    """A replica's report that its connection to a chain's node was alive for `seconds`, until `age` seconds ago."""

    chain_id: ChainId
    seconds: float
    age: float


class Delays(Struct, frozen=True):
    """What has delayed a replica's votes since its last report."""

    ages: tuple[float, ...] = ()
    """How many seconds ago each request in the accompanying report was answered."""
    stalls: tuple[SpanReport, ...] = ()
    """The votes on hold. A replica sends these and `slow_write` empty, because `Timings` has both."""
    slow_write: float = 0.0
    """The duration of the slowest guard write in seconds, or 0 if none was slow."""
    has_disk_failed: bool = False
    """Whether a guard write has failed since the replica started."""


class ProofReason(StrEnum):
    """Why a guard may have lost votes. The order is part of the protocol."""

    NO_MARKER = "no-marker"
    EXPIRED_MARKER = "expired-marker"
    CHANGED_FILE = "changed-file"
    MEMBERSHIP = "membership"
    HANDED_OVER = "handed-over"
    UNKNOWN_VOTE = "unknown-vote"


class UnverifiedGuard(Struct, frozen=True):
    """A guard that may have lost votes, as its own replica sees it."""

    key_id: KeyId
    reason: ProofReason
    voted_at: int
    """The Unix time in its last vote, or 0 if that is unknown."""
    needs_proof_at: int
    """The height of the next vote, or 0 if the guard would accept that without further proof."""
    is_confirmed: bool
    """Whether it holds an operator's confirmation, which the node's next restart would void."""


class KeyState(StrEnum):
    """A stage in a consensus key's lifecycle (`replica/home/key_lifecycle.py`). The order is part of the protocol."""

    PENDING = "pending"
    SIGNING = "signing"
    RETIRED = "retired"
    DELETED = "deleted"
    DISCARDED = "discarded"
