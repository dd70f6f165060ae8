"""Generate the traffic of a malicious member with an intact guard, including mutated copies of what it receives."""

import hashlib
import struct
from collections import deque

from msgspec import msgpack
from msgspec.structs import replace

from cmkms.cluster import codec as raft
from cmkms.cluster.peers.messages import (
    ActivationProgress,
    Contact,
    Contacts,
    DisableGuard,
    Message,
    RaftMessage,
    RosterMessage,
    Shares,
    SignedSequence,
    Status,
    encode,
)
from cmkms.cluster.replicated_state import View
from cmkms.common.reports import RejectedBecause
from cmkms.core.errors import CmkmsError
from cmkms.core.guard.decide import Accepted, Conflict, Regression, TimestampDiffers
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked, digest_of
from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import FILE_ID_BYTES, Member, RosterId
from cmkms.core.guard.status import GuardPhase
from cmkms.core.membership import signed_statements
from cmkms.core.membership.rules import LEGACY_BALLOT, Choice
from cmkms.core.membership.signed_statements import (
    Agreement,
    Approval,
    ApprovedPlan,
    GuardProgress,
    JoinStatement,
    LastVote,
    Machine,
    MembershipProof,
    MembershipVote,
    Promise,
)
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.state_file import SignState
from cmkms.replica.membership import messages as roster_messages
from cmkms.signing.answers import Rejected, Signed
from cmkms.signing.messages import Forward, Forwarded, NotLeader
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.shares.cosigning import Cosign, Cosigned
from cmkms.signing.shares.frost import Signatory, draw_nonces
from tests.sim.cluster.effects import kinds_of
from tests.sim.message_fuzzing import distorted
from tests.sim.sharing.hostile import AttackerKnowledge, Hostile
from tests.sim.siege.lies import can_be_written, lies, places, put, samples
from tests.support.votes import CHAIN, prevote

HEARD = 200
"""The number of received messages that it keeps to mutate and replay."""
PAUSE = 0.004
"""The mean interval between its messages, in simulated seconds."""
SHARES_PAUSE = 0.1
LIE_SECONDS = 2.0
FAR = HRS(2**62, 0, Step.PRECOMMIT)
SILENCES = ((), (), (), (RosterMessage,), (Shares,), tuple({*kinds_of(Message)} - {Status}))
"""Sets of message types that it may suppress: none, membership, shares, or everything but heartbeats."""


class Attacker:
    """Sends a stream of malicious messages as the replica `name`, which otherwise keeps running normally."""

    def __init__(self, cluster, name, random):
        self._cluster = cluster
        self._name = name
        self._random = random
        self._honest = [other for other in cluster.hosts if other != name]
        self._commitments = {}
        """The nonce commitments that it has received, by replica."""
        self.open = True
        self._thinks_at = 0.0
        self.said = 0
        self.seen = AttackerKnowledge()
        """The key shares that it has obtained."""
        self._heard = deque(maxlen=HEARD)
        self._kinds = [
            self._election, self._election, self._view, self._status, self._accept, self._accept, self._peek,
            self._decision, self._watermark, self._forward, self._answer, self._beginning,
            self._elects, self._elects, self._elects,
            self._distorted, self._distorted, self._distorted,
            self._known, self._known,
            self._seldom, self._seldom,
        ]  # fmt: skip
        self._lie = ("", (), None)
        """Its current lie: the message type, the field path and the false value."""
        self.silence = random.choice(SILENCES)
        self._keep_silent(cluster.process(name).network)
        self._sharing = None
        sharing = cluster.process(name).open_key.sharing
        if sharing is not None:
            self._kinds += [self._cosign] * 4
            self._take_over(sharing)
        self._listen()

    def _keep_silent(self, network):
        send = network.send
        network.send = lambda member, message: isinstance(message, self.silence) or send(member, self._lied(message))
        for other in self._honest if self.silence else ():
            # Reconnect, so that they forget its earlier messages.
            self._cluster.links.end(frozenset((self._name, other)))

    def _lied(self, message):
        kind, path, new = self._lie
        changed = put(message, path, new) if self.open and type(message).__name__ == kind else message
        return changed if can_be_written(changed) else message

    def _think(self):
        """Choose a new lie to repeat for the next `LIE_SECONDS`."""
        process = self._cluster.hosts[self._name].process
        if process is not None and process.open_key.guard.record is not None:
            message = self._random.choice(
                (process.replica.broadcast._current_status(), *samples(process, tuple(self._honest)))
            )
            path, value = self._random.choice([*places(message)])
            self._lie = type(message).__name__, path, self._random.choice(lies(value) or (value,))
        self._thinks_at = self._cluster.events.now + LIE_SECONDS

    def begin(self):
        if not self.open:
            return
        if self._cluster.events.now >= self._thinks_at:
            self._think()
        process = self._cluster.hosts[self._name].process
        guard = process.open_key.guard if process is not None else None
        record = guard.record
        if record is not None:
            kind = self._random.choice(self._kinds)
            message = kind(record) or self._peek(record)
            for name in self._random.sample(self._honest, self._random.randint(1, len(self._honest))):
                self._cluster.links.send(process, name, message)
            self.said += 1
        self._cluster.events.later(self._random.expovariate(1 / PAUSE), self.begin)

    # ------------------------------------------------------------------------------------------------------- key shares

    def _take_over(self, sharing):
        """Replace the replica's part in resharing with a `Hostile` that receives its messages."""
        process = self._cluster.process(self._name)
        seen = self.seen
        for epoch in sharing._store.epochs:
            seen.epoch(epoch)

        def send(member, data):
            self._cluster.links.send(process, member, Shares(CHAIN, data))

        self._sharing = Hostile(self._name, tuple(self._cluster.hosts), seen, self._random, send, process.host.clock)
        self._go_on_sharing()

    def _listen(self):
        handlers = self._cluster.process(self._name).network.handlers
        received = handlers.received

        def listen(member, message):
            self._heard.append(message)
            if isinstance(message, Shares) and self._sharing is not None:
                if self.open:
                    self._sharing.received(member, message.data)
                return
            if isinstance(message, Cosigned):
                self._commitments.setdefault(member, []).extend(message.commitments)
            received(member, message)

        handlers.received = listen

    def _go_on_sharing(self):
        if self.open:
            process = self._cluster.process(self._name)
            self._sharing._peers = {*process.replica.others.names}
            self._sharing.run_periodic(())
            self._cluster.events.later(SHARES_PAUSE, self._go_on_sharing)

    def _cosign(self, record):
        """Request signature shares for an arbitrary message, possibly reusing commitments."""
        random = self._random
        epochs = self.seen.epochs
        epoch = random.choice([*epochs.values()])
        own = draw_nonces(epoch.secret_share).commitment
        dealt = {name: random.choice(given[-20:]) for name, given in self._commitments.items() if given}
        signers = [name for name in epoch.holders if name in dealt]
        signers = random.sample(signers, min(len(signers), epoch.threshold - 1))
        signatories = [Signatory(epoch.holders[name], dealt[name]) for name in signers]
        signatories.append(Signatory(epoch.index, own))
        together = (tuple(sorted(signatories)),) if random.random() < 0.9 else ()
        accept = self._accept(record)
        return Cosign(random.getrandbits(30), epoch.number, together, None, accept)

    # --------------------------------------------------------------------------------------------------------- messages

    def _distorted(self, _):
        """Return a received message with one field mutated, or None if there is none or it cannot be encoded."""
        if not self._heard:
            return None
        try:
            sign = self._cluster.process(self._name).open_key.roster_change._sign
            message = distorted(self._random.choice(self._heard), self._random, [*self._cluster.hosts], sign)
            encode(message)
        except CmkmsError, ValueError, TypeError, KeyError, OverflowError, AttributeError, struct.error:
            return None
        return message

    def _term(self):
        process = self._cluster.hosts[self._name].process
        known = process.replica.leadership.term if process is not None else 0
        return max(0, known + self._random.choice((-1, 0, 0, 1, 1, 2, 1000)))

    def _place(self, record):
        height = max(1, record.hrs.height + self._random.choice((-1, 0, 0, 0, 1, 2)))
        return HRS(height, self._random.randrange(2), Step(self._random.randrange(1, 4)))

    def _bytes(self, record):
        place = self._place(record)
        block = hashlib.sha256(bytes([self._random.randrange(3)])).digest()
        request = prevote(place.height, place.round)
        changed = replace(request.vote, block_id=replace(request.vote.block_id, hash=block))
        data = hrs_and_sign_bytes(replace(request, vote=changed))[1]
        # Like a node, a compromised replica can get any one message signed at an HRS.
        self._cluster.judge.allow(data)
        return data

    def _election(self, _):
        random = self._random
        term = self._term()
        honest = self._honest
        end = raft.LogEnd(random.choice((0, term)), random.choice((0, 1, 50, 2**40)))
        message = random.choice(
            (
                raft.NewerTerm(term),
                raft.RequestVote(term, end, transfer=random.random() < 0.5),
                raft.GrantVote(term),
                raft.RequestPreVote(term, end, random.choice(("", *honest))),
                raft.AnswerPreVote(term, granted=True, own_term=term),
                raft.Acknowledge(term, random.uniform(0, 1e9), random.randint(1, 60), reset=False, success=True),
                raft.Acknowledge(term, 1.0, random.randint(1, 60), reset=True, success=False),
                raft.TimeoutNow(term),
                raft.AppendEntries(term, 1.0, random.randint(0, 60), random.randint(1, 60), term, ()),
                raft.AppendEntries(term, 1.0, 2**40, 1, 0, (raft.LogEntry(term, b"\x01"),) * random.randint(1, 9)),
                raft.InstallView(
                    term, 1.0, 99, 98, raft.LogEntry(0, b"\x01"), raft.LogEntry(0, b"\x01"), View().encode()
                ),
            )
        )
        return RaftMessage(raft.encode(message))

    def _view(self, record):
        state = SignState(self._place(record), self._bytes(record), self._random.randbytes(64))
        return RaftMessage(raft.encode(raft.ShareView(View({CHAIN: state}).encode())))

    def _claims(self, record, **changes):
        process = self._cluster.hosts[self._name].process
        # Keep the real guard file ID and sequence number, because a guard that looks rolled back never counts again.
        claim = replace(process.open_key.guards.report, reason="because", **changes)
        term = self._term()
        leader = self._random.choice(("", self._name, *self._honest))
        hears = tuple(self._honest)
        return Status(term, leader, hears, self._random.randrange(3), (record.key_id,), (claim,))

    def _status(self, record):
        phases = (GuardPhase.ARMED, GuardPhase.BOUND, GuardPhase.UNBOUND, GuardPhase.DISABLED)
        return self._claims(record, phase=self._random.choice(phases))

    def _accept(self, record):
        other = self._cluster.hosts[self._random.choice(self._honest)].process
        if other is not None and self._random.random() < 0.5:
            record = other.open_key.guard.record  # every replica advertises its guard's watermark and roster
        roster_id = record.roster_id
        if self._random.random() < 0.2:
            roster_id = RosterId(roster_id.number + 1, self._random.randbytes(32))
        rpc = self._random.getrandbits(40)
        term = self._random.choice((self._term(), 2**63))
        return Accept(rpc, term, record.key_id, record.key_hash, roster_id, self._bytes(record))

    def _peek(self, record):
        return Peek(self._random.getrandbits(40), self._random.choice((self._term(), 2**63 - 1)), record.key_id)

    def _decision(self, record):
        """Forge a reply to a request that it never received, guessing the random request ID."""
        data = self._bytes(record)
        place = self._place(record)
        decision = self._random.choice(
            (Accepted(advances=True), TimestampDiffers(data), Conflict(data), Regression(place))
        )
        rpc = self._random.getrandbits(60)
        sequence = record.sequence
        return Answered(rpc, CHAIN, record.roster_id, place, digest_of(data), record.file_id, sequence, decision)

    def _watermark(self, record):
        rpc = self._random.getrandbits(60)
        term = self._term()
        roster_id = record.roster_id
        file_id = record.file_id
        held = record.sign_bytes
        at = record.hrs
        return Peeked(rpc, term, CHAIN, roster_id, file_id, record.sequence, usable=True, hrs=at, sign_bytes=held)

    def _forward(self, _):
        request = self._random.choice((b"", b"\x3a\x00", b"\xff" * 50, b"\x1a\x02\x0a\x00"))
        target = self._random.choice(("", "node-9", *self._honest))
        return Forward(self._random.getrandbits(40), CHAIN, target, self._random.randrange(4), 5000, request)

    def _answer(self, record):
        signature = Signed(self._bytes(record), self._random.randbytes(64), b"", replayed=False)
        answers = (signature, Rejected(RejectedBecause.CONFLICT, "no"), NotLeader(self._honest[0], self._term()))
        return Forwarded(self._random.getrandbits(60), CHAIN, self._random.choice(answers))

    def _elects(self, record):
        """Return a random membership ballot message signed with its own key, or replay one that it received."""
        random = self._random
        key = self._cluster.process(self._name).open_key
        roster = key.roster
        sign = self._cluster.process(self._name).open_key.roster_change._sign
        if random.random() < 0.3 and (
            heard := [message for message in self._heard if isinstance(message, RosterMessage)]
        ):
            return random.choice(heard)
        members = tuple(random.sample(roster.members, random.randint(1, len(roster.members))))
        if random.random() < 0.3:
            members = tuple(
                replace(member, file_id=bytes(16)) if random.random() < 0.5 else member for member in members
            )
        members = tuple(sorted(members, key=lambda member: member.id))
        machines = tuple(Machine(member.id, member.identity) for member in members)
        needed = len(members) // 2 + 1
        hrs = random.choice((FAR, NEVER, record.hrs, HRS(record.hrs.height + 50, 0, Step.PRECOMMIT)))
        lowers_to = NEVER if random.random() < 0.1 else None
        ballot = random.choice((LEGACY_BALLOT, 2, 3, 4, 10, 10**6, 2**62, 2**64 - 1))
        stand = Watermark(hrs, random.choice((None, record.sign_bytes)))
        about = roster.id.hash
        following = Roster(CHAIN, roster.key_hash, roster.number + 1, about, members, needed, stand)
        choice = Choice(ballot, following)
        joins = tuple(sign(JoinStatement(about, member)) for member in members)
        # With the whole key, any member can remove the others (and do worse), so use an expired approval.
        at = int(self._cluster.process(self._name).host.wall()) if self._sharing is not None else 0
        approval = sign(Approval(about, machines, needed, at, lowers_to, hrs if lowers_to else None))
        approved = ApprovedPlan(Plan(members, needed, lowers_to=lowers_to), (approval,), joins)
        voted = LastVote(choice, (sign(Agreement(about, ballot, following.id.hash)),))
        closes = sign(Promise(about, ballot, record.file_id, stand, random.choice((None, voted))))
        votes = (sign(MembershipVote(about, ballot, following.id.hash)),) * random.randint(1, 3)
        said = random.choice(
            (
                roster_messages.News(random.choice((roster, following)), (approval,), joins),
                roster_messages.Prepare(about, ballot, approved),
                roster_messages.AskToClose(about, ballot, random.choice((None, approved))),
                roster_messages.AskToAgree(choice, (closes,) * random.randint(1, 3), approved, None),
                roster_messages.AskToVote(choice, voted.agreements),
                roster_messages.BallotResponse(random.choice((closes, *votes, *voted.agreements))),
                roster_messages.BallotRejected(ballot, "no"),
                roster_messages.Install((MembershipProof(roster, following, ballot, votes),)),
            )
        )
        return RosterMessage(CHAIN, msgpack.encode(said))

    def _seldom(self, _):
        """Return one of the messages that a replica rarely sends."""
        return self._random.choice(samples(self._cluster.process(self._name), tuple(self._honest)))

    def _known(self, record):
        """Return one of the messages that have exploited a bug in the past."""
        random = self._random
        process = self._cluster.process(self._name)
        roster = process.open_key.roster
        sign = process.open_key.roster_change._sign
        me = process.host.identity
        other = self._cluster.hosts[random.choice(self._honest)].process
        known = record if other is None else other.open_key.guard.record or record
        own = Member(self._name, me, random.randbytes(FILE_ID_BYTES))
        stranger = Contact(f"x{random.randrange(99)}", "127.0.0.1", 1, random.randbytes(32))
        # Invent a roster in which its own vote is a quorum.
        alone = Roster(CHAIN, roster.key_hash, 6, random.randbytes(32), (own,), 1, Watermark(NEVER), b"shares")
        both = (own, Member(other.host.name, other.host.identity, known.file_id)) if other else (own,)
        both = tuple(sorted(both, key=lambda member: member.id))
        after = Roster(CHAIN, roster.key_hash, 7, alone.id.hash, both, len(both), Watermark(NEVER), b"shares")
        vote = sign(MembershipVote(alone.id.hash, 2, after.id.hash))
        machines = tuple(Machine(member.id, member.identity) for member in roster.members)
        late = sign(Approval(roster.id.hash, machines, roster.needed, 2**50))
        junk = signed_statements.SignedStatement(random.randbytes(random.choice((0, 8000))), b"", b"")
        plan = ApprovedPlan(Plan(roster.members, roster.needed, roster.epoch), (late, junk), (junk,))
        words = sign(GuardProgress(known.file_id, random.randbytes(16), known.sequence + 9))
        elections = (
            roster_messages.News(roster, (late,), ()),
            roster_messages.News(roster, (), tuple(sign(JoinStatement(roster.id.hash, own)) for _ in range(3))),
            roster_messages.News(alone),
            roster_messages.Install((MembershipProof(alone, after, 2, (vote,)),)),
            roster_messages.AskToClose(roster.id.hash, 2, plan),
            roster_messages.BallotRejected(0, "ready\nnode-2: run there: cmkms guard replace testnet-1"),
        )
        term = self._term() + random.choice((1, 2, 3)) * 2**32
        return random.choice(
            (
                DisableGuard(CHAIN, known.file_id, known.sequence + 9),
                DisableGuard("", bytes(16), 0),
                SignedSequence(CHAIN, words.body, words.key, words.signature),
                Contacts((stranger,) * random.randint(1, 16)),
                RaftMessage(raft.encode(raft.AppendEntries(term, 1.0, 1, 1, 0, ()))),
                *(RosterMessage(CHAIN, msgpack.encode(election)) for election in elections),
            )
        )

    def _beginning(self, record):
        return ActivationProgress(self._random.choice((CHAIN, "another-1")), tuple(self._honest), self._place(record))
