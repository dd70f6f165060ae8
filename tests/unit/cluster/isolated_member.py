"""Harness for leader election in a single member, with the test playing all of its peers."""

from random import Random

from cmkms.cluster.codec import decode
from cmkms.cluster.leadership import Leadership
from cmkms.cluster.replicated_state import LocalView
from cmkms.cluster.terms import TermVote
from cmkms.cluster.timing import Timing

NAMES = ("node-0", "node-1", "node-2", "node-3", "node-4")


class MemoryTermStore:
    """An in-memory store for the term and vote."""

    def __init__(self, vote=TermVote(0, None)):  # noqa: B008 - immutable
        self._kept = vote

    def load(self):
        return self._kept

    def store(self, vote):
        self._kept = vote


class IsolatedMember(Leadership):
    """node-0 in a cluster of `count`, with the fake clock `now`. Its messages are recorded in `sent_messages`."""

    def __init__(self, count, vote=TermVote(0, None)):  # noqa: B008 - immutable
        self.now = 100.0
        self.sent_messages = []
        super().__init__(
            NAMES[0],
            NAMES[:count],
            Timing.of(0.4),
            clock=lambda: self.now,
            timer=lambda _delay, _job: None,
            send=self._sent,
            terms=MemoryTermStore(vote),
            view=LocalView(lambda _key_id, state: state, lambda _: None),
            on_request=lambda _: None,
            changed=lambda _led: None,
            random=Random(1),
            wall=lambda: 1_800_000_000.0,
        )
        for name in NAMES[1:count]:
            self.peer_up(name)

    def _sent(self, _to, data):
        self.sent_messages.append(decode(data))
        return True
