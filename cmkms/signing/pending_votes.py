"""The state of a vote or proposal while the guards decide on it: the waiting requests and each guard's response."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct, field

from cmkms.common.reports import RejectedBecause, Stage
from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Blocked, Conflict, Decision, Refused, RefusedBecause, Regression, TimestampDiffers
from cmkms.core.guard.messages import Accept, Answered, Peeked, digest_of
from cmkms.core.key import Granted
from cmkms.core.votes.hrs import HRS, MAX_ROUND, NEVER, Step, end_of
from cmkms.core.votes.signbytes import differ_only_in_timestamp, proposal_sign_bytes, vote_sign_bytes
from cmkms.core.votes.values import BlockID
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing.answers import Answer, Rejected
from cmkms.signing.route_types import ViaPeer
from cmkms.signing.signing_key import SignRequest


class Split(Struct, frozen=True):
    """The guards have accepted so many variants of this vote that none can reach a majority. `detail` lists them."""

    detail: str


QuorumResult = Granted | TimestampDiffers | Conflict | Blocked | Regression | Refused | Split
"""The result of a `PendingVote`: `Granted` or a final refusal. During a transient problem, the request is held."""


def hrs_and_sign_bytes(request: SignRequest) -> tuple[HRS, bytes]:
    """Return a request's HRS and sign-bytes."""
    if isinstance(request, SignVoteRequest):
        vote = request.vote
        return HRS(vote.height, vote.round, Step.of(vote.type)), vote_sign_bytes(request.chain_id, vote)
    proposal = request.proposal
    hrs = HRS(proposal.height, proposal.round, Step.PROPOSE)
    return hrs, proposal_sign_bytes(request.chain_id, proposal)


def _no_redirect() -> None:
    """Do nothing."""


class PendingRequest(Struct, eq=False):
    """A sign request awaiting its answer, from either a local node or the peer named in `forwarded_by`.

    `answer` is called at most once. `redirect` tells the node or peer to try another replica. A request is waiting for
    one of four things: a `vote` that is decided locally, a response along a `route` to the leader (with the request
    IDs in `forward_ids`), a route to become available, or the arbiter's ruling. `ticks` counts how long it has waited.
    """

    request: SignRequest
    answer: Callable[[Answer], None]
    redirect: Callable[[], None] = _no_redirect
    forwarded_by: str = ""
    node_id: str | None = None
    """The lasting ID of the node or its relay, or None if it has none."""
    hrs: HRS = NEVER
    sign_bytes: bytes = b""
    """Like `hrs`, this is derived from the request."""
    vote: PendingVote | None = None
    route: ViaPeer | None = None
    forward_ids: list[int] = field(default_factory=list)
    ticks: int = 0
    held_seconds: float = 0.0
    """How long the local arbiter has made it wait. Only monitoring uses this."""
    stage: Stage | None = None
    """What it has been waiting for since the monotonic time `stage_since`. Only monitoring uses this."""
    stage_since: float = 0.0

    def __post_init__(self) -> None:
        self.hrs, self.sign_bytes = hrs_and_sign_bytes(self.request)

    @property
    def block_id(self) -> BlockID:
        request = self.request
        return request.vote.block_id if isinstance(request, SignVoteRequest) else request.proposal.block_id


class PendingVote(Struct, eq=False):
    """The request to the guards for one HRS, and the responses that `MajorityQuorum` has counted.

    `on_decided` is called once with the result.
    """

    hrs: HRS
    requested_bytes: bytes
    on_decided: Callable[[PendingVote, QuorumResult], None]
    waiting: list[PendingRequest] = field(default_factory=list)
    conflicting_requests: list[PendingRequest] = field(default_factory=list)
    """Requests for a different vote at the same HRS. They are tried once this vote is decided."""
    sign_bytes: bytes = b""
    """The bytes that the guards are asked to accept: the requested ones, or a variant that a guard already has."""
    accept_request: Accept | None = None
    """The in-flight request to the guards, or None."""
    digest: bytes = b""
    asked_at: float = 0.0
    is_proposed: bool = False
    """Whether the guards have been asked. Until then, the vote waits for their watermarks or is blocked."""
    accepted: dict[str, Answered] = field(default_factory=dict)
    other_variants: dict[str, bytes] = field(default_factory=dict)
    """The members that have accepted a variant with a different timestamp."""
    final_refusals: dict[str, Decision] = field(default_factory=dict)
    """The members that will never accept any variant, with their decisions."""

    def __post_init__(self) -> None:
        self.sign_bytes = self.requested_bytes

    @property
    def may_differ_in_timestamp(self) -> bool:
        """Whether a variant with a different timestamp is a valid answer.

        This is False for a proposal, because the node keeps its own timestamp and the signature would not match.
        """
        return self.hrs.step is not Step.PROPOSE

    def is_answered_by(self, sign_bytes: bytes | None) -> bool:
        """Return True if a signature over these bytes would answer the waiting requests."""
        if sign_bytes == self.requested_bytes:
            return True
        if not self.may_differ_in_timestamp or sign_bytes is None:
            return False
        return differ_only_in_timestamp(sign_bytes, self.requested_bytes)

    def remove(self, pending: PendingRequest) -> None:
        """Detach a request that is waiting for this vote or conflicts with it."""
        requests = self.waiting if pending in self.waiting else self.conflicting_requests
        requests.remove(pending)
        pending.vote = None

    def forget(self, member: str) -> None:
        """Discard a member's response."""
        self.accepted.pop(member, None)
        self.other_variants.pop(member, None)
        self.final_refusals.pop(member, None)

    def reopen(self) -> None:
        """Discard all responses. The guards will respond again."""
        self.is_proposed = False
        self.sign_bytes = self.requested_bytes
        self.accepted.clear()
        self.other_variants.clear()
        self.final_refusals.clear()

    def is_blocked(self, reported: Mapping[str, Peeked], missing: Iterable[str], max_missing: int, quorum: int) -> bool:
        """Return True if this vote must wait, because it could deprive a conflicting vote of its majority.

        For example, `kms-0` has accepted a vote for block A, and `kms-1` is offline. If `kms-2` accepted this vote for
        block B, neither could be signed, whereas A can still win as long as we do not ask.

        Args:
            reported: The guards' watermarks.
            missing: The guards that are disconnected or refusing temporarily.
            max_missing: How many guards a quorum can do without.
            quorum: The quorum size.
        """
        conflicting = {
            member
            for member, stored in reported.items()
            if stored.hrs == self.hrs and not self.is_answered_by(stored.sign_bytes)
        }
        if not conflicting:
            return False
        other_responsive = reported.keys() - conflicting - set(missing)
        # If the other responsive guards are all past this HRS, asking them writes nothing. Their refusals may then be
        # enough to give the node a final answer.
        can_refuse = len(conflicting) + len(other_responsive) > max_missing
        if can_refuse and all(reported[member].hrs > self.hrs for member in other_responsive):
            return False
        # Wait if this vote could still win, but only with the help of guards that are not responding.
        return len(conflicting) <= max_missing and len(other_responsive) < quorum

    def winnable_variant(self, members: int, quorum: int) -> bytes | None:
        """Return a variant with another timestamp that some guards have accepted, if it can still reach a quorum."""
        if not self.may_differ_in_timestamp:
            return None
        # The guards that have not responded yet could still accept any variant.
        undecided_count = members - len(self.accepted) - len(self.other_variants) - len(self.final_refusals)
        supporters = Counter(self.other_variants.values())
        winnable = [
            variant for variant in self.other_variants.values() if supporters[variant] + undecided_count >= quorum
        ]
        return preferred(winnable) if winnable else None

    @property
    def skip_decision(self) -> Blocked | None:
        """The decision of a guard that is skipping this height, if there is one."""
        # A guard that skips a height reports that it is blocked at the very end of that height.
        skip = Blocked(end_of(self.hrs.height))
        # A vote at that very HRS gets the same decision from a guard that is merely blocked there.
        if skip in self.final_refusals.values() and skip.hrs != self.hrs:
            return skip
        return None

    def change_to(self, sign_bytes: bytes) -> None:
        """Switch to another variant, remembering which members have accepted the previous one."""
        variants = self.other_variants | dict.fromkeys(self.accepted, self.sign_bytes)
        self.other_variants = {member: variant for member, variant in variants.items() if variant != sign_bytes}
        self.accepted = {}
        self.sign_bytes = sign_bytes

    def why_impossible(self) -> QuorumResult:
        """Return the reason this vote can never be granted.

        A skipped height takes precedence, because a vote that other guards accepted at that height was not necessarily
        signed.
        """
        if (skipped := self.skip_decision) is not None:
            return skipped
        for kind in (Conflict, Blocked, Regression, Refused):  # The most specific reason comes first.
            for decision in self.final_refusals.values():
                if isinstance(decision, kind):
                    return decision
        # No guard has refused for good, so the guards have accepted variants with different timestamps.
        if not self.may_differ_in_timestamp:
            return TimestampDiffers(preferred(self.other_variants.values()))
        variants = dict.fromkeys(self.accepted, self.sign_bytes) | self.other_variants
        holdings = (f"{member} holds {digest_of(variant)[:4].hex()}" for member, variant in sorted(variants.items()))
        return Split("; ".join(holdings))


def preferred(variants: Iterable[bytes]) -> bytes:
    """Return the most widely accepted variant, breaking ties by byte order so that every leader picks the same one."""
    counted = Counter(variants)
    return min(counted, key=lambda sign_bytes: (-counted[sign_bytes], sign_bytes))


def rejection(result: QuorumResult, requested: HRS) -> Rejected:
    """Return the error for a final result, worded for the node's operator."""
    match result:
        case Conflict():
            return Rejected(RejectedBecause.CONFLICT, f"conflicting data: something else was signed at {requested}")
        case TimestampDiffers():
            description = f"a proposal with a different timestamp was signed at {requested}"
            return Rejected(RejectedBecause.TIMESTAMP_DIFFERS, description)
        case Blocked(hrs=hrs):
            return Rejected(RejectedBecause.BLOCKED, _describe_blocked(hrs, requested))
        case Regression(hrs=hrs) if hrs.round == MAX_ROUND:  # No vote has this round; it marks the end of a height.
            return Rejected(
                RejectedBecause.BLOCKED, f"the operator configured this key to sign only above height {hrs.height}"
            )
        case Regression(hrs=hrs):
            return Rejected(
                RejectedBecause.REGRESSION, f"regression: {requested} is below {hrs}, which has already been signed"
            )
        case Split(detail=detail):
            description = f"no variant of this vote can still reach a majority of the guards ({detail})"
            return Rejected(RejectedBecause.SPLIT, description)
        case Refused(because=RefusedBecause.CEILING, detail=detail):
            hint = f"{detail}; if the chain really is at that height, see docs/INCIDENTS.md#large-height-jump"
            return Rejected(RejectedBecause.CEILING, hint)
        case Refused(because=because, detail=detail):
            return Rejected(RejectedBecause.INTERNAL, f"refused by the guard: {because.value} {detail}".rstrip())
        case Granted():
            raise BrokenInvariantError("attempt to reject a vote that was granted")


def _describe_blocked(blocked_at: HRS, requested: HRS) -> str:
    is_height_skipped = blocked_at == end_of(requested.height) and blocked_at != requested
    if is_height_skipped:
        return f"height {requested.height} is skipped because this key may already have signed it"
    return f"the guard is blocked at {blocked_at}, so nothing more is signed at or below it"
