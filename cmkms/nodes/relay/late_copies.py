"""Recognize a relay's late copy of a request that another replica has already answered.

A relay sends a slow request to every replica, and a copy may arrive after the key has moved on. The guards refuse it,
but the node never sees that refusal, so it is neither a prevented double-sign nor a sign of a lagging node.
"""

from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from cmkms.common.reports import SignEvent
from cmkms.monitoring.timeline import CompletedRequest

REPORT_SECONDS: Final = 1.5
"""How long to wait for the other replicas' reports of their requests, which are sent once a second."""
_COPY_SECONDS: Final = 10.0
"""Upper bound on the age of the original. The relay disconnects a replica that holds a request for more than 5 s."""

_vote_of: Final = attrgetter("who", "height", "round", "step", "block_hash")


def is_late_copy(refused: SignEvent, recent: Iterable[CompletedRequest], now: float) -> bool:
    """Return True if the same node has just obtained this very vote, or lost it to another node."""
    events = (request.event for request in recent if now - request.when <= _COPY_SECONDS)
    originals = (event for event in events if event.is_signed or event.is_routine_refusal)
    return _vote_of(refused) in map(_vote_of, originals)
