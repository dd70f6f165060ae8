"""Types for replicas' reports on nodes, requests and keys, shared by the peer protocol and monitoring."""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.votes.names import ChainId, KeyId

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


class NodeState(StrEnum):
    """The state of a node, as a replica tells its peers. The order is part of the protocol."""

    AWAY = "away"
    WAITING = "waits"
    """It accepts connections, but sends nothing."""
    SERVED = "served"


class SignKind(StrEnum):
    """What a node asks to have signed. The order is part of the protocol."""

    PROPOSAL = "proposal"
    PREVOTE = "prevote"
    PRECOMMIT = "precommit"


class SignResult(StrEnum):
    """A request's outcome. The order is part of the protocol."""

    SIGNED = "signed"
    REPLAYED = "replayed"
    """It had already been signed."""
    REFUSED = "refused"
    ABANDONED = "gone"
    """The node disconnected first."""


class RejectedBecause(StrEnum):
    """The reason a request was rejected. The values are used as labels in logs and metrics."""

    CONFLICT = "conflict"
    REGRESSION = "regression"
    BLOCKED = "sealed"
    SPLIT = "split"
    TIMESTAMP_DIFFERS = "held"
    UNKNOWN_CHAIN = "unknown_chain"
    CEILING = "ceiling"
    OUTAGE = "outage"
    UNDECODABLE = "undecodable"
    INTERNAL = "internal"
    OTHER_NODE = "other_node"
    """Another of the validator's nodes has preempted the request."""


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
    """A `RejectedBecause` for a refusal, a label for a signed extension, or empty."""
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
        return self.result in {SignResult.SIGNED, SignResult.REPLAYED}

    @property
    def label(self) -> str:
        """The reason, or `proposal` for a conflicting proposal, since each of a validator's nodes builds its own."""
        if self.kind == SignKind.PROPOSAL and self.reason in {RejectedBecause.CONFLICT, RejectedBecause.OTHER_NODE}:
            return self.kind
        return self.reason

    @property
    def is_routine_refusal(self) -> bool:
        """Whether it was refused only because another of the validator's nodes came first."""
        return self.label in {SignKind.PROPOSAL, RejectedBecause.OTHER_NODE}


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


class TrustState(StrEnum):
    """A guard's doubts and the progress of its filters, in one word. The values appear in the JSON status."""

    VERIFIED = "verified"
    """The guard has no doubt, and has accepted a vote since its last interruption."""
    INTACT = "intact"
    """The guard has no doubt, but the filters have yet to look for another signer."""
    MAYBE_RESTORED = "maybe-restored"
    """The guard may have lost its own votes."""
    UNPROVEN = "unproven"
    """Another signer has had the key."""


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
