"""Share the event loop fairly between the peers and the replica's own work.

A message may cost a synced write or a batch of signature checks, and one read may deliver thousands of messages. If all
were handled at once, a single peer could keep the replica from serving its nodes, its operator and the other peers.

Each peer therefore has a balance of event loop time. Handling its messages draws on the balance, and all other time
restores it. A peer that has overdrawn it waits for later iterations of the loop, each of which restores a little more.
On a busy loop, a peer gets about as much time as everything else together. An idle iteration takes microseconds, so a
peer is never delayed while the replica has nothing else to do, however much work it legitimately causes.

This module performs no I/O; the clock and the scheduler are passed in.
"""

from collections.abc import Callable
from typing import Final

MAX_BALANCE_SECONDS: Final = 0.1
"""The longest turn, apart from its last message. It is one heartbeat interval, so a turn cannot cost a lease."""
_MAX_DEBT_SECONDS: Final = 1.0
"""Upper bound on an overdraft. Anything longer is a pause of the whole process, for which the peer is not to blame."""
_SECONDS_PER_ITERATION: Final = 0.002
"""What each iteration of the loop restores. A slow write is thus followed by enough iterations to finish a command."""

Step = Callable[[], bool]
"""Does the next piece of a connection's work, if there is any, and returns True if more may remain."""
CallSoon = Callable[[Callable[[], None]], object]
"""Runs a callback in the next iteration of the event loop."""


class Turns:
    """Schedules the work that one peer causes, on all of its connections. `clock` returns monotonic seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._steps: dict[Step, None] = {}
        """The connections that may have work, in the order in which they will be served."""
        self._balance = MAX_BALANCE_SECONDS
        self._idle_since = clock()

    def run(self, step: Step, call_soon: CallSoon) -> None:
        """Call `step` until it returns False: immediately while the balance lasts, and then in later turns."""
        is_turn_pending = bool(self._steps)  # A turn is running or scheduled whenever the queue is not empty.
        self._steps[step] = None  # The dict serves as an ordered set.
        if not is_turn_pending:
            self._take_turn(call_soon, credit=0.0)

    def _take_turn(self, call_soon: CallSoon, credit: float) -> None:
        """Run the queued steps in rotation until the peer's balance of time is spent, and schedule a turn for the rest.

        `credit` is added to the balance, along with the time that has passed since the last turn.
        """
        steps = self._steps
        now = self._clock()
        balance = self._balance + now - self._idle_since + credit
        ends_at = now + min(balance, MAX_BALANCE_SECONDS)
        while steps and now < ends_at:
            step = next(iter(steps))
            has_more = step()
            del steps[step]
            if has_more:
                steps[step] = None  # It goes to the back of the queue.
            now = self._clock()
        # The last step may have run past the end of the turn, which leaves the balance negative.
        self._balance = max(ends_at - now, -_MAX_DEBT_SECONDS)
        self._idle_since = now
        if steps:
            call_soon(lambda: self._take_turn(call_soon, _SECONDS_PER_ITERATION))
