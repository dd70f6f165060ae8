"""Seeded bugs in how the leader counts a quorum of guards that accepted exactly the same bytes."""

from msgspec.structs import replace

from cmkms.core.guard import decide
from cmkms.core.guard.decide import Accepted, AcceptRequest, Decision, TimestampDiffers
from cmkms.core.guard.messages import Accept, Answered, Peek, digest_of
from cmkms.core.guard.service import GuardService
from cmkms.replica.key.guard_transport import GuardTransport
from cmkms.replica.peers.rollback_detector import RollbackDetector
from cmkms.replica.peers.signed_sequences import SignedSequences
from cmkms.signing.pending_votes import Granted
from cmkms.signing.quorum import MajorityQuorum
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.simulations import faults

EXACTLY = "a signature is issued only after a majority of guards have ACCEPTED exactly the same bytes"


@seeds(EXACTLY)
def skip_a_guard(product):
    """The local guard is counted as ACCEPTED without being asked."""

    def take_its_word(guards, message):
        answer = guards._local_guard.peek(Peek(message.rpc, message.term, message.key_id))
        if isinstance(message, Accept):
            hrs = AcceptRequest(message.key_hash, message.roster_id, message.sign_bytes).hrs
            answer = Answered(message.rpc, message.key_id, message.roster_id, hrs, digest_of(message.sign_bytes),
                              answer.file_id, answer.sequence, Accepted(advances=False))  # fmt: skip
        guards.answered(guards._me, guards._identity, answer)

    product.setattr(GuardTransport, "_ask_own_guard", take_its_word)


@seeds(EXACTLY)
def sign_before_the_quorum(product):
    """The vote is signed as soon as the requests to the guards are sent."""
    propose = MajorityQuorum.propose

    def hasty(quorum, vote):
        propose(quorum, vote)
        vote.on_decided(vote, Granted(vote.requested_bytes))

    product.setattr(MajorityQuorum, "propose", hasty)


@seeds(EXACTLY)
def a_minority_is_enough(product):
    """The quorum is one guard short of a majority."""
    begin = MajorityQuorum.__init__

    def with_less(quorum, *args, **kwargs):
        begin(quorum, *args, **kwargs)
        quorum._quorum_size = len(quorum._members) // 2

    product.setattr(MajorityQuorum, "__init__", with_less)


@seeds(
    "the leader counts only guards in its roster, and an empty guard accepts nothing",
    faults("lost-home", "isolate", "conflicts"),
)
def count_a_non_member(product):
    """A recreated guard responds and is counted in place of the one that it replaced."""
    # Disable both checks: the guard ignores its roster, and the leader ignores the guard file ID.
    answered = MajorityQuorum.answered
    refusal = decide.refusal
    peek = GuardService.peek

    def whoever(quorum, member, identity, message):
        known = quorum._members.get(member)
        if known is not None:
            message = replace(message, file_id=known.file_id, roster_id=quorum._roster_id)
        answered(quorum, member, identity, message)

    def usable(service, request):
        return replace(peek(service, request), usable=True)

    product.setattr(MajorityQuorum, "answered", whoever)
    product.setattr(
        decide,
        "refusal",
        lambda state, request: refusal(replace(state, roster_id=request.roster_id, armed=True), request),
    )
    product.setattr(GuardService, "peek", usable)


class _Counter(dict[str, Answered]):
    """A tally that only counts replies, without remembering which members sent them."""

    def __init__(self):
        super().__init__()
        self._count = 0

    def __setitem__(self, member, answer):
        super().__setitem__(member, answer)
        self._count += 1

    def clear(self):
        super().clear()
        self._count = 0

    def __len__(self):
        return self._count

    def __contains__(self, member):
        return False


@seeds("each authenticated member counts once")
def count_one_peer_twice(product):
    """The leader counts replies instead of distinct members."""

    propose = MajorityQuorum.propose

    def counting(quorum, vote):
        vote.accepted = _Counter()
        propose(quorum, vote)

    product.setattr(MajorityQuorum, "propose", counting)


@seeds(EXACTLY)
def ignore_stored(product):
    """STORED is counted as ACCEPTED."""
    take = MajorityQuorum._handle_answer

    def obliging(quorum, member, answer):
        if isinstance(answer.decision, TimestampDiffers):
            answer = replace(answer, decision=Accepted(advances=False))
        take(quorum, member, answer)

    product.setattr(MajorityQuorum, "_handle_answer", obliging)


@seeds(
    "a reply must match the request's chain, HRS, sign-bytes hash and roster",
    faults("impatience", "one-way", "conflicts"),
)
def count_late_answers(product):
    """A reply to an earlier request for the same HRS is counted for the current one."""
    take = MajorityQuorum._handle_answer

    def by_place(quorum, member, answer):
        vote = quorum._votes.get(answer.hrs)
        if vote is not None and vote.accept_request is not None:
            answer = replace(answer, rpc=vote.accept_request.rpc, digest=vote.digest)
        take(quorum, member, answer)

    product.setattr(MajorityQuorum, "_handle_answer", by_place)


@seeds(
    "losing the lease discards pending votes, and acceptances apply only to the same bytes",
    faults("impatience", "one-way", "conflicts"),
)
def count_stale_acceptances(product):
    """Acceptances from an abandoned vote are counted for different bytes at the same HRS."""
    propose = MajorityQuorum.propose

    def rest(quorum):
        quorum.term = None

    def forget(quorum, hrs):
        pass

    def open_anew(quorum, vote):
        vote.is_proposed = False

    def onto_the_former(quorum, vote):
        former = quorum._votes.get(vote.hrs)
        accepted = {} if former is None else dict(former.accepted)
        propose(quorum, vote)
        vote.accepted |= accepted

    product.setattr(MajorityQuorum, "step_down", rest)
    product.setattr(MajorityQuorum, "forget", forget)
    product.setattr(MajorityQuorum, "_reopen", open_anew)
    product.setattr(MajorityQuorum, "propose", onto_the_former)


@seeds("a rolled-back guard is detected by its peers and disabled", faults("roll-back", "kill"))
def overlook_a_rolled_back_guard(product):
    """A guard's reports are never compared with its earlier ones."""
    # The guard also ignores its own signed sequence numbers when its peers show them to it.
    product.setattr(SignedSequences, "_disable_if_rolled_back", lambda *_: None)
    product.setattr(RollbackDetector, "check", lambda *_: None)


@seeds(EXACTLY)
def any_answer_counts(product):
    """Every decision is counted as ACCEPTED."""
    take = MajorityQuorum._handle_answer

    def obliging(quorum, member, answer):
        decision = answer.decision
        if isinstance(decision, Decision):
            answer = replace(answer, decision=Accepted(advances=False))
        take(quorum, member, answer)

    product.setattr(MajorityQuorum, "_handle_answer", obliging)
