"""Floods of costly messages from one compromised replica, and a meter for the work that they cause."""

import os
from collections import Counter
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

from msgspec import msgpack
from msgspec.structs import replace

from cmkms.cluster import codec as raft
from cmkms.cluster.peers.messages import KeyReport, KeyTable, RaftMessage, RosterMessage, Shares, decode
from cmkms.common.reports import KeyState
from cmkms.core.guard.messages import Accept
from cmkms.core.guard.roster import Plan
from cmkms.core.membership.signed_statements import Approval, ApprovedPlan, Machine
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.privval.messages import encode_request
from cmkms.replica.membership.messages import AskToClose, Prepare, Ready
from cmkms.signing.messages import Forward
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.shares.dkg import plan_next
from cmkms.signing.shares.messages import (
    FINISHED,
    MESSAGES,
    EncryptedShare,
    EpochsAnnouncement,
    OpenSession,
    PeerListAnnouncement,
    SessionMessage,
    SessionOrigin,
    SessionRefused,
    ThresholdAnnouncement,
)
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.effects import name_of
from tests.sim.cluster.judge import WatchedKey
from tests.sim.cluster.operators import try_to_change
from tests.sim.siege.attacker import Attacker
from tests.support.peer_frames import FRAMES
from tests.support.votes import CHAIN, KEY, precommit, prevote

ATTACKER = "node-2"
HONEST = ("node-0", "node-1")
SIGNED_HEIGHT = 10
_APPROVALS = 3
"""How many approvals a removal may need, since a renewal of the roster voids them."""


class Siege:
    """Three replicas that have signed a precommit, one of which then floods the others.

    `work` counts each honest replica's syncs, uses of the consensus key and log lines. Every sync on those replicas
    blocks its process for `sync_seconds`.
    """

    def __init__(self, folder, monkeypatch, *, threshold, sync_seconds=0.0):
        self.cluster = cluster = Cluster(folder, 3, seed=7, threshold=threshold)
        self._counts = Counter()
        self._sync_seconds = 0.0
        monkeypatch.setattr(os, "fsync", self._sync_descriptor)
        self._count_signatures(monkeypatch)
        for host in cluster.hosts.values():
            host.besieged = True
        cluster.up()
        assert cluster.ask(precommit(SIGNED_HEIGHT)).signed
        self.attacker = cluster.process(ATTACKER)
        if threshold:
            self._stop_renewals()
        for name in HONEST:
            self._count_disk(cluster.hosts[name])
        self._sync_seconds = sync_seconds

    @property
    def work(self):
        return self._counts + Counter((name, "log lines") for _, name, _ in self.cluster.lines if name in HONEST)

    def send(self, *messages):
        for name in HONEST:
            for message in messages:
                self.cluster.links.send(self.attacker, name, message)

    def flood(self, attack, *, per_second):
        """Keep sending the messages that `attack(siege, number)` returns, with a rising number."""
        numbers = count()

        def again():
            self.send(*attack(self, next(numbers)))
            self.cluster.events.later(1 / per_second, again)

        again()

    def remove_attacker(self, seconds):
        """Run `cmkms cluster remove` on both honest replicas, and return True if it finishes in time.

        Like the command, this approves the change again if another one supersedes it.
        """
        deadline = self.cluster.events.now + seconds
        processes = [*map(self.cluster.process, HONEST)]

        def is_removed():
            return all(process.open_key.roster.member(ATTACKER) is None for process in processes)

        for _ in range(_APPROVALS):
            number = max(process.open_key.roster.number for process in processes)
            for process in processes:
                process.run(partial(try_to_change, self.cluster, process.host.name, *HONEST))
            self.cluster.run(
                deadline - self.cluster.events.now,
                until=lambda number=number: all(process.open_key.roster.number > number for process in processes),
            )
            if is_removed():
                return True
        return False

    def _stop_renewals(self):
        """Leave only the sessions that the attacker starts, and have it ignore the replies."""
        sharings = [process.open_key.sharing for process in self.cluster.running]
        assert self.cluster.run(5, until=lambda: all(sharing.current.since for sharing in sharings))
        for sharing in sharings:
            sharing.renew_seconds = 0
        self.attacker.open_key.sharing.received = lambda *_: None

    def _count_signatures(self, monkeypatch):
        sign = WatchedKey.sign

        def counted(key, sign_bytes):
            if key._name in HONEST:
                self._counts[key._name, "key uses"] += 1
            return sign(key, sign_bytes) if sign_bytes[0] else KEY.sign(sign_bytes)  # zero marks a key request

        monkeypatch.setattr(WatchedKey, "sign", counted)

    def _count_disk(self, host):
        create = host.disk.create
        flushed = host.disk.flushed
        host.disk.create = lambda path, data: (self._sync(host), create(path, data))
        host.disk.flushed = lambda: (self._sync(host), flushed())

    def _sync_descriptor(self, descriptor):
        """Stand in for `os.fsync`, because key shares bypass the simulated disk."""
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        for name in HONEST:
            if name in path.parts:
                self._sync(self.cluster.hosts[name])

    def _sync(self, host):
        self._counts[host.name, "syncs"] += 1
        host.lag += self._sync_seconds


def one_of_each(siege):
    """Return an example of every peer message by name, as plausible as the attacker can make it."""
    forger = Attacker(siege.cluster, ATTACKER, Random(1))
    session = bytes(32)
    forger.open = False
    assert not forger.silence
    messages = [
        *(decode(bytes.fromhex(frame)) for frame in FRAMES),
        *(envelope(b"\0") for envelope in (RaftMessage, partial(Shares, CHAIN), partial(RosterMessage, CHAIN))),
        RosterMessage(CHAIN, msgpack.encode(Ready(2, is_approval_recent=True))),
        *outdated_plans(siege, 0),
        *_shares(
            EpochsAnnouncement(KEY.pub_key, ()),
            SessionMessage(session, b"\0"),
            SessionRefused(session, FINISHED),
            EncryptedShare(0, b"share"),
            PeerListAnnouncement(()),
            ThresholdAnnouncement(3),
            SessionOrigin(session, "on schedule"),
        ),
        *(forge(siege.attacker.open_key.guard.record) for forge in forger._kinds for _ in range(20)),
    ]
    return {name_of(message): message for message in messages if message is not None}


# ----------------------------------------------------------------------------------------------------------- key shares


def _shares(*messages):
    return [Shares(CHAIN, MESSAGES.write(message)) for message in messages]


def _renewal(siege, number, members=(*HONEST, ATTACKER)):
    """Return a plan that the others have no reason to reject, if `members` is their list."""
    old = siege.cluster.process(HONEST[0]).open_key.sharing.current
    return plan_next(number.to_bytes(32), 0, old, old.number + 1, tuple(old.holders), members, old.threshold)


def _has_been_removed(siege):
    return ATTACKER not in siege.cluster.process(HONEST[0]).open_key.sharing.peer_list.members


def outdated_plans(siege, number):
    """Plans that pass every check but one of the last."""
    return _shares(OpenSession(replace(_renewal(siege, number), number=0)))


def abandoned_plans(siege, number):
    plan = _renewal(siege, number)
    return _shares(OpenSession(plan), SessionRefused(plan.session, FINISHED))


def plans_from_unknown_shares(siege, number):
    """Plans for the right recipients, in which the attacker alone deals from shares that nobody else knows."""
    plan = _renewal(siege, number, HONEST) if _has_been_removed(siege) else _renewal(siege, number)
    dealer = replace(plan.dealers[-1], id=ATTACKER)
    return _shares(OpenSession(replace(plan, source=b"?" * 32, dealers=(dealer,))))


def recovery_deposits(siege, number):
    epoch = siege.cluster.process(HONEST[0]).open_key.sharing.current
    return _shares(EncryptedShare(epoch.number, number.to_bytes(200)))


# ----------------------------------------------------------------------------------------------------------- membership


def _approved_renewal(siege):
    """Return the current roster's hash and a plan to keep its members, which needs only the attacker's approval."""
    roster = siege.cluster.process(HONEST[0]).open_key.roster
    machines = tuple(Machine(member.id, member.identity) for member in roster.members)
    # Turns count from the approval, even an expired one. They repeat every 36 s, and end with the attacker's longest.
    at = int(siege.attacker.host.wall() - 33) % 36
    approval = siege.attacker.open_key.roster_change._sign(Approval(roster.id.hash, machines, roster.needed, at))
    return roster.id.hash, ApprovedPlan(Plan(roster.members, roster.needed, roster.epoch), (approval,))


def prepared_ballots(siege, number):
    roster, approved = _approved_renewal(siege)
    return [RosterMessage(CHAIN, msgpack.encode(Prepare(roster, 2 + number, approved)))]


def closing_ballots(siege, number):
    roster, approved = _approved_renewal(siege)
    return [RosterMessage(CHAIN, msgpack.encode(AskToClose(roster, 2 + number, approved)))]


def inflated_ballots(siege, _number):
    """Requests that raise one replica's promise far above the other's, from an attacker that answers no ballot."""
    own = siege.attacker.open_key.roster_change
    victim = siege.cluster.process(HONEST[0]).open_key.roster_change
    own.received = own.step = lambda *_: None
    roster, approved = _approved_renewal(siege)
    if not victim.under_way or victim._state.leads(ATTACKER, approved):  # Save the allowance for its own turn.
        request = RosterMessage(CHAIN, msgpack.encode(AskToClose(roster, 2**40, approved)))
        siege.cluster.links.send(siege.attacker, HONEST[0], request)
    return []


# ---------------------------------------------------------------------------------------------------- votes and leaders


def _newest_term(siege):
    return max(siege.cluster.process(name).replica.leadership.term for name in HONEST)


def new_terms(siege, _number):
    return [RaftMessage(raft.encode(raft.AppendEntries(_newest_term(siege) + 1, 1.0, 1, 1, 0, ())))]


def leadership_transfers(siege, _number):
    """Messages that make the others start each new term themselves."""
    term = _newest_term(siege)
    messages = raft.AppendEntries(term, 1.0, 1, 1, 0, ()), raft.TimeoutNow(term)
    return [RaftMessage(raft.encode(message)) for message in messages]


def rising_rounds(siege, number):
    """Votes that each guard must write, exactly as it does for an honest leader."""
    record = siege.cluster.process(HONEST[0]).open_key.guard.record
    sign_bytes = hrs_and_sign_bytes(prevote(SIGNED_HEIGHT, 1 + number))[1]
    siege.cluster.judge.allow(sign_bytes)
    return [Accept(number, _newest_term(siege), CHAIN, record.key_hash, record.roster_id, sign_bytes)]


# -------------------------------------------------------------------------------------------------------- the key store


def vote_extensions(siege, number):
    """Requests to sign ever new extensions for a precommit that is already signed."""
    request = precommit(SIGNED_HEIGHT, extension=number.to_bytes(8))
    siege.cluster.judge.allow(extension_sign_bytes(CHAIN, SIGNED_HEIGHT, 0, request.vote.extension))
    return [Forward(number, CHAIN, "", 0, 5000, encode_request(request))]


def discarded_keys(_siege, number):
    """Reports of keys that the others lack, each of which they request with a signature by the consensus key."""
    report = KeyReport(f"{CHAIN}#{2 + number % 200}", KeyState.DISCARDED, bytes(32), is_active=True)
    return [KeyTable(CHAIN, (report,))]
