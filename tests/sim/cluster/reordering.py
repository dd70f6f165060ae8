"""Duplicate and reorder messages between the leader and the guards.

TCP never does this, but safety must not depend on that: guards must handle requests, and the leader replies, in any
order and any number of times. Only the guards' sequence numbers are still observed in order, because rollback detection
relies on them (`cmkms/replica/peers/rollback_detector.py`).
"""

from functools import partial

from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked

COUNT = "answered"
"""The `GuardTransport` method that counts a reply after its sequence number has been checked."""


class Reordering:
    """Duplicates and delays guard messages on selected links.

    `renewed` maps each link that duplicates messages to the maximum delay of the copy. `late` maps each link that
    reorders messages to the maximum delay of the original. Both are in seconds.
    """

    def __init__(self, random):
        self._random = random
        self.renewed = {}
        self.late = {}

    def deliver(self, way, process, message, receive):
        """Deliver a message to `process` by calling `receive`, possibly late or twice."""
        if way not in self.renewed and way not in self.late:
            receive()
        elif isinstance(message, Accept | Peek):
            self._stray(way, process, receive)
        elif isinstance(message, Answered | Peeked):
            guards = process.open_key.transport
            count = getattr(process.open_key.transport, COUNT)

            def stray(*answer):
                self._stray(way, process, partial(count, *answer))

            # Delay only the counting of the reply, not the steps that precede it.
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
