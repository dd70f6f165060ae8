"""A vote or proposal while the guards decide about it: the waiting requests, and each guard's answer. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Conflict, Decision, Held, Refused, RefusedBecause, Regression, Sealed
from cmkms.core.guard.rpc import Accept, Answered, Peeked, digest_of
from cmkms.core.key import Granted
from cmkms.core.votes.hrs import HRS, MAX_ROUND, Step, end_of
from cmkms.core.votes.signbytes import differ_only_in_timestamp, proposal_sign_bytes, vote_sign_bytes
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing.answers import Answer, Rejected, RejectedBecause
from cmkms.signing.keys import SignRequest
from cmkms.signing.routing import ViaPeer


class Split(Struct, frozen=True):
    """The guards have accepted so many variants of this vote that none can get a majority. `detail` lists them."""

    detail: str


Outcome = Granted | Held | Conflict | Sealed | Regression | Refused | Split
"""The decision about a `PendingVote`: `Granted`, or a final refusal. During passing trouble, the request waits."""


def hrs_and_sign_bytes(request: SignRequest) -> tuple[HRS, bytes]:
    """Return the height/round/step of a request, and its sign-bytes."""
    if isinstance(request, SignVoteRequest):
        vote = request.vote
        return HRS(vote.height, vote.round, Step.of(vote.type)), vote_sign_bytes(request.chain_id, vote)
    proposal = request.proposal
    hrs = HRS(proposal.height, proposal.round, Step.PROPOSE)
    return hrs, proposal_sign_bytes(request.chain_id, proposal)


def _no_redirect() -> None:
    """Do nothing."""


@dataclass(eq=False, slots=True)
class PendingRequest:
    """A sign request until it is answered, from a node here or at the replica `replica`.

    `answer` is called at most once. `redirect` makes the node or replica try another replica. The request waits for a
    `vote` that is decided here, or on a `route` to the leader with the numbers `rpcs`, or for a route. `ticks`: its
    waiting time.
    """

    request: SignRequest
    answer: Callable[[Answer], None]
    redirect: Callable[[], None] = _no_redirect
    replica: str = ""
    hrs: HRS = field(init=False)
    sign_bytes: bytes = field(init=False)
    vote: PendingVote | None = None
    route: ViaPeer | None = None
    rpcs: list[int] = field(default_factory=list)
    ticks: int = 0

    def __post_init__(self) -> None:
        self.hrs, self.sign_bytes = hrs_and_sign_bytes(self.request)


@dataclass(eq=False, slots=True)
class PendingVote:
    """What the guards are asked about one height/round/step. `MajorityQuorum` counts the answers.

    `decided` is called once with the outcome.
    """

    hrs: HRS
    asked: bytes
    decided: Callable[[PendingVote, Outcome], None]
    waiting: list[PendingRequest] = field(default_factory=list)
    conflicting_requests: list[PendingRequest] = field(default_factory=list)
    """Requests for another vote at the same place. They are tried afterwards."""
    sign_bytes: bytes = field(init=False)
    """What the guards are asked to accept: `asked`, or a variant that one of them has accepted."""
    question: Accept | None = None
    """The current question to all guards, or None."""
    digest: bytes = b""
    asked_at: float = 0.0
    begun: bool = False
    accepted: dict[str, Answered] = field(default_factory=dict)
    holds: dict[str, bytes] = field(default_factory=dict)
    """Members that have accepted a variant with another timestamp."""
    against: dict[str, Decision] = field(default_factory=dict)
    """Members that never accept any variant, with their answers."""

    def __post_init__(self) -> None:
        self.sign_bytes = self.asked

    @property
    def may_differ_in_timestamp(self) -> bool:
        """Whether a variant with another timestamp is a valid answer.

        It is none for a proposal: the node keeps its own timestamp, so the signature would be wrong.
        """
        return self.hrs.step is not Step.PROPOSE

    def is_answered_by(self, sign_bytes: bytes | None) -> bool:
        """Return whether a signature over these bytes answers the requests."""
        if sign_bytes == self.asked:
            return True
        return (
            self.may_differ_in_timestamp and sign_bytes is not None and differ_only_in_timestamp(sign_bytes, self.asked)
        )

    def forget(self, member: str) -> None:
        """Drop this member's answer."""
        self.accepted.pop(member, None)
        self.holds.pop(member, None)
        self.against.pop(member, None)

    def reopen(self) -> None:
        """Drop all answers; the guards will repeat them."""
        self.begun, self.sign_bytes = False, self.asked
        self.accepted.clear()
        self.holds.clear()
        self.against.clear()

    def is_blocked(self, reported: Mapping[str, Peeked], missing: Iterable[str], spare: int, quorum: int) -> bool:
        """Return whether guards that do not answer are needed to outvote those that have accepted something else.

        Then this vote must not be written, because it would block the other one, which may win with the guards that
        answer. But if none of those could accept it, asking them writes nothing, and lets the node have its refusal.
        """
        others = {
            member
            for member, held in reported.items()
            if held.hrs == self.hrs and not self.is_answered_by(held.sign_bytes)
        }
        rest = reported.keys() - others - set(missing)
        if len(others) + len(rest) > spare and all(reported[member].hrs > self.hrs for member in rest):
            return False
        return 0 < len(others) <= spare and len(rest) < quorum

    def winnable_variant(self, members: int, quorum: int) -> bytes | None:
        """Return the accepted variant that can still get a majority, by the order of `preferred`."""
        if not self.may_differ_in_timestamp:
            return None
        silent = members - len(self.accepted) - len(self.holds) - len(self.against)
        holders = Counter(self.holds.values())
        winnable = [held for held in self.holds.values() if holders[held] + silent >= quorum]
        return preferred(winnable) if winnable else None

    @property
    def skipped(self) -> Sealed | None:
        """The answer of a guard that skips this height, if there is one."""
        skips = Sealed(end_of(self.hrs.height))
        return skips if skips in self.against.values() and skips.hrs != self.hrs else None

    def change_to(self, sign_bytes: bytes) -> None:
        """Ask for another variant. Members that accepted the former one have that now."""
        former = dict.fromkeys(self.accepted, self.sign_bytes)
        self.holds = {member: held for member, held in (self.holds | former).items() if held != sign_bytes}
        self.accepted = {}
        self.sign_bytes = sign_bytes

    def why_impossible(self) -> Outcome:
        """Return the reason why this can never be granted.

        A skipped height comes first: what other guards accepted there need not be signed.
        """
        if (skipped := self.skipped) is not None:
            return skipped
        for kind in (Conflict, Sealed, Regression, Refused):
            for verdict in self.against.values():
                if isinstance(verdict, kind):
                    return verdict
        if not self.may_differ_in_timestamp:
            return Held(preferred(self.holds.values()))
        shown = dict.fromkeys(self.accepted, self.sign_bytes) | self.holds
        return Split("; ".join(f"{member} holds {digest_of(held)[:4].hex()}" for member, held in sorted(shown.items())))


def preferred(variants: Iterable[bytes]) -> bytes:
    """Return the most accepted variant, then the smallest, so that every leader chooses the same."""
    counted = Counter(variants)
    return min(counted, key=lambda sign_bytes: (-counted[sign_bytes], sign_bytes))


def rejection(outcome: Outcome, asked: HRS) -> Rejected:
    """Return the error for a final outcome, in words for the node's operator."""
    match outcome:
        case Conflict():
            return Rejected(RejectedBecause.CONFLICT, f"conflicting data: something else was signed at {asked}")
        case Held():
            because = f"a proposal with another timestamp was signed at {asked}"
            return Rejected(RejectedBecause.HELD, because)
        case Sealed(hrs=hrs):
            return Rejected(RejectedBecause.SEALED, _why_sealed(hrs, asked))
        case Regression(hrs=hrs) if hrs.round == MAX_ROUND:
            return Rejected(
                RejectedBecause.SEALED, f"its operator decided that this key signs above height {hrs.height}"
            )
        case Regression(hrs=hrs):
            return Rejected(RejectedBecause.REGRESSION, f"regression: {asked} is below {hrs}, which is signed")
        case Split(detail=detail):
            because = f"no variant of this vote can get a majority of the guards any more ({detail})"
            return Rejected(RejectedBecause.SPLIT, because)
        case Refused(because=RefusedBecause.CEILING, detail=detail):
            hint = f"{detail}; if the chain is really there, see `cmkms chain allow-height --help`"
            return Rejected(RejectedBecause.CEILING, hint)
        case Refused(because=because, detail=detail):
            return Rejected(RejectedBecause.INTERNAL, f"the guard refuses: {because.value} {detail}")
        case Granted():
            raise BrokenInvariantError("a granted vote is not rejected")


def _why_sealed(hrs: HRS, asked: HRS) -> str:
    if hrs != end_of(asked.height) or hrs == asked:
        return f"nothing is signed at {hrs} or below any more: the guard is blocked there"
    return (
        f"height {asked.height} is skipped: this key may have signed there already, before a restore or elsewhere. "
        f"If the chain waits for this key, run `cmkms cluster begin`"
    )
