"""The elections of one member. The test plays all others."""

from random import Random

from cmkms.cluster.codec import decode
from cmkms.cluster.leadership import Leadership
from cmkms.cluster.replicated_state import LocalView
from cmkms.cluster.terms import TermVote
from cmkms.cluster.timing import Timing

NAMES = ("node-0", "node-1", "node-2", "node-3", "node-4")


class MemoryTermStore:
    """Term and vote in memory."""

    def __init__(self, vote=TermVote(0, None)):  # noqa: B008 - it is frozen
        self._kept = vote

    def load(self):
        return self._kept

    def store(self, vote):
        self._kept = vote


class Alone(Leadership):
    """node-0 of `count`. `now` is its clock, `sent_messages` what it has sent."""

    def __init__(self, count, vote=TermVote(0, None)):  # noqa: B008 - as above
        self.now, self.sent_messages = 100.0, []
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
