"""Delivers messages between leader and guards twice, or after later ones.

No TCP stream does that, but the promise must hold: guards accept questions, and a leader answers, in any order and any
number of times. Only the guards' sequence numbers are seen in order, because a rolled-back guard is detected by them
(`cmkms/replica/peers/peer_rollbacks.py`).
"""

from functools import partial

from cmkms.core.guard.rpc import Accept, Answered, Peek, Peeked

COUNT = "answered"
"""The method of `GuardTransport` that counts an answer, after the check of the sequence number."""


class Strays:
    """`again`: links on which everything arrives again, within so many seconds. `late`: links on which each message
    is delayed by up to so many, while others overtake it.
    """

    def __init__(self, random):
        self._random = random
        self.renewed = {}
        self.late = {}

    def deliver(self, way, process, message, receive):
        """Deliver a message to this process by `receive`, perhaps late or twice."""
        if way not in self.renewed and way not in self.late:
            receive()
        elif isinstance(message, Accept | Peek):
            self._stray(way, process, receive)
        elif isinstance(message, Answered | Peeked):
            guards, count = process.chain.transport, getattr(process.chain.transport, COUNT)

            def stray(*answer):
                self._stray(way, process, partial(count, *answer))

            # Only the counting of this message is late. The steps before it are as usual.
            setattr(guards, COUNT, stray)
            try:
                receive()
            finally:
                delattr(guards, COUNT)
        else:
            receive()

    def _stray(self, way, process, job):
        if way in self.late:
            process.later(self._random.uniform(0.0, self.late[way]), job)
        else:
            job()
        if way in self.renewed:
            process.later(self._random.uniform(0.0, self.renewed[way]), job)
