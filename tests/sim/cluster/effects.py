"""The persistent effects that each peer message is allowed to have, and the proof that each requires.

`EffectChecker` checks every simulated replica against `TABLE`: an effect that is not listed for a message is an error,
whoever sent it. No message may change who receives key shares, or the threshold.
"""

from contextlib import contextmanager
from typing import get_args

from cmkms.cluster import codec as raft
from cmkms.cluster.peers import messages
from cmkms.core.errors import PeerError
from cmkms.replica.membership import messages as roster_messages
from cmkms.signing.shares import messages as share_messages

NOTHING = frozenset()
ACCEPTS = frozenset({"guard raised"})
"""A guard's normal job: it accepts votes from any leader, and its watermark only rises."""
BEGINS = frozenset({"guard moved", "guard raised", "files"})
"""Activation, which requires an operator's command and the agreement of all members."""
CLOSES = frozenset({"guard moved", "files"})
"""Closing a roster, which requires enough operator approvals, each signed on its own host."""
ROSTER = CLOSES | ACCEPTS | {"term"}
"""Installing a roster, which requires enough signed member votes and is followed by a leader election."""
TERM = frozenset({"term"})
SHARES = frozenset({"share kept", "share used", "share deleted", "key known"})
"""Storing and using key shares, which requires a threshold of dealers, at least one of them honest."""

TABLE = {
    "Hello": BEGINS,
    "Status": BEGINS,
    "ActivationProgress": BEGINS,
    "Accept": ACCEPTS,
    "Cosign": ACCEPTS,
    "Forward": ACCEPTS,
    "ForwardFromNode": ACCEPTS,
    "SignedSequence": frozenset({"guard disabled"}),  # requires the replica's own signature
    "RaftMessage/ShareView": ACCEPTS,  # requires a consensus key signature
    "ObservedPrecommit": ACCEPTS,  # requires a consensus key signature
    "UnsignedHeight": NOTHING,
    "RaftMessage/RequestVote": TERM,
    "RaftMessage/AppendEntries": TERM,
    "RaftMessage/InstallView": TERM,
    "RaftMessage/RequestPreVote": TERM,
    "RaftMessage/AnswerPreVote": TERM,
    "RaftMessage/NewerTerm": TERM,
    "RaftMessage/TimeoutNow": TERM,
    "RaftMessage/GrantVote": NOTHING,
    "RaftMessage/Acknowledge": ACCEPTS,  # may make this replica the leader, which then signs for its node
    "RosterMessage/News": ROSTER,
    "RosterMessage/Prepare": frozenset({"files"}),
    "RosterMessage/Ready": CLOSES,
    "RosterMessage/AskToClose": CLOSES,
    "RosterMessage/AskToAgree": CLOSES,
    "RosterMessage/AskToVote": CLOSES,
    "RosterMessage/BallotResponse": ROSTER,
    "RosterMessage/BallotRejected": NOTHING,
    "RosterMessage/Install": ROSTER,
    "Shares/EpochsAnnouncement": SHARES,
    "Shares/OpenSession": NOTHING,
    "Shares/SessionMessage": SHARES,
    "Shares/EncryptedShare": frozenset({"share of another kept"}),
    **dict.fromkeys(
        (
            "Shares/SessionRefused",
            "Shares/PeerListAnnouncement",
            "Shares/ThresholdAnnouncement",
            "Shares/SessionOrigin",
        ),
        NOTHING,
    ),
    **dict.fromkeys(("Answered", "Peek", "Peeked", "Cosigned", "CosignRawBytes", "Forwarded"), NOTHING),
    **dict.fromkeys(("DisableGuard", "Contacts", "Report", "DelayReport"), NOTHING),
    **dict.fromkeys(("TimingReport", "Echo", "IncludedPrecommit", "PeerList", "SigningTime", "ProofReport"), NOTHING),
    **dict.fromkeys(("VitalsReport", "NodeList", "StartingGuards", "ProvenGuards"), NOTHING),
    **dict.fromkeys(("NodeInfo", "RelayedStatus", "WatermarkUpdate", "AccessQuery", "AccessReport"), NOTHING),
    "NewKey": NOTHING,  # stored as a separate key, with its own guards
    "NoiseKey": NOTHING,  # stored only if this replica asked for it, because it has a noise:// node and no identity
    **dict.fromkeys(("KeyTable", "KeyRequest"), NOTHING),
    **dict.fromkeys(
        ("Goodbye", "Declined", "RaftMessage", "Shares", "RosterMessage"), NOTHING
    ),  # the last three are envelopes for the messages above
}

_INNER = {
    "RaftMessage": (raft.Message, raft.decode),
    "RosterMessage": (roster_messages.Message, roster_messages.MESSAGE.decode),
    "Shares": (share_messages.Message, share_messages.MESSAGES.unpack),
}
_STORE = {
    "stage": "share kept",
    "use": "share used",
    "wipe": "share deleted",
    "keep_sealed": "share of another kept",
    "mark": "key known",
}
"""The effect of each `ShareStore` write method."""
_FILES = {"guard": "guard moved", "@term": "term", "fuse.json": "guard disabled"}
"""The effect of writing each file. All others (markers, rosters and promises) count as "files"."""


_DISK_FAILED = "cannot write"
"""Identifies a guard that was disabled by a disk failure, which is not an effect of the current message."""


def _written(path, data):
    return "" if path.name == "fuse.json" and _DISK_FAILED.encode() in data else _FILES.get(path.name, "files")


def all_messages():
    """Yield the name of every message that a peer can send."""
    yield from (message.__name__ for message in kinds_of(messages.Message))
    for name, (kinds, _) in _INNER.items():
        yield from (f"{name}/{kind.__name__}" for kind in kinds_of(kinds))


def kinds_of(kinds):
    """Return the message types in a union, expanding base classes into their subclasses."""
    bases = {messages.OwnMessage, raft.TermMessage}
    return [member for kind in get_args(kinds) for member in (kind.__subclasses__() if kind in bases else [kind])]


def name_of(message):
    name = type(message).__name__
    if name not in _INNER:
        return name
    try:
        return f"{name}/{type(_INNER[name][1](message.data)).__name__}"
    except PeerError, ValueError:
        return name


class EffectChecker:
    """Instruments a simulated replica to check the effects of each message against `TABLE`."""

    def __init__(self, process):
        self._process = process
        self._taken = None
        self.seen = set()
        self._watch(process.host.disk, "create", _written)
        for sharing in process.replica.sharings.values():
            for method, effect in _STORE.items():
                self._watch(sharing._store, method, lambda *_, effect=effect: effect)
        received = process.network.handlers.received

        def receive(member, message):
            with self._taking(message):
                received(member, message)

        process.network.handlers.received = receive

    def _watch(self, owner, method, effect_of):
        whole = getattr(type(owner), method).__get__(owner)

        def watched(*args):
            if effect := effect_of(*args):
                self._liveness(effect)
            return whole(*args)

        setattr(owner, method, watched)

    def _liveness(self, effect):
        if self._taken is not None:
            self.seen.add((self._taken, effect))
            assert effect in TABLE[self._taken], f"{self._taken} has this effect: {effect}"

    @contextmanager
    def _taking(self, message):
        self._taken = name_of(message)
        before = self._state()
        try:
            yield
        finally:
            after = self._state()
            taken = self._taken
            for (_, record, disabled), (_, was, blown_before) in zip(after, before, strict=True):
                if disabled and not blown_before:
                    if not disabled.reason.startswith(_DISK_FAILED):
                        self._liveness("guard disabled")
                elif record is not was and None not in {record, was}:
                    moved = (record.roster_id, record.armed) != (was.roster_id, was.armed)
                    assert moved or record.hrs >= was.hrs, f"{taken} lowers a guard"
                    self._liveness("guard moved" if moved else "guard raised")
            self._taken = None
        assert [effect[0] for effect in after] == [effect[0] for effect in before], f"{taken} changes who gets shares"

    def _state(self):
        found = []
        for key in self._process.replica.keys.values():
            shares = self._process.replica.sharings.get(key.key_id)
            guard = key.guard
            typed = None if shares is None else (dict(shares.peer_list.identities), shares.peer_list.own_threshold)
            found.append((typed, guard.record, guard.disabled))
        return found
