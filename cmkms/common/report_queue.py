"""Build expensive reports one at a time, so that any number of clients can wait for them without delaying votes.

Clients that are waiting for the same report share one copy. Its building starts after all of them have asked, so nobody
receives a report that is older than their request.
"""

import asyncio
from collections.abc import Hashable
from weakref import WeakValueDictionary

from cmkms.common.pacer import Pacer
from cmkms.common.steps import Steps


class _Order[Report]:
    """A report that one or more clients are waiting for."""

    report: Report | None = None


class ReportQueue[Report]:
    """Serves clients in order of arrival. After each report, it rests for `rest_ratio` times as long as that took."""

    def __init__(self, rest_ratio: float = 0.0) -> None:
        self._rest_ratio = rest_ratio
        self._turn = asyncio.Lock()
        self._unstarted = WeakValueDictionary[Hashable, _Order[Report]]()

    async def build(self, name: Hashable, steps: Steps[Report]) -> Report:
        """Wait for our turn and return the report called `name`. A result of None is not shared with other clients."""
        order = self._unstarted.setdefault(name, _Order())
        await self._turn.acquire()
        pacer = Pacer()
        try:
            if order.report is None:
                self._unstarted.pop(name, None)
                order.report = await pacer.run(steps)
            return order.report
        finally:
            # Keep the turn for a while longer, so that the next client waits but this one does not.
            rest = self._rest_ratio * pacer.worked_seconds
            asyncio.get_running_loop().call_later(rest, self._turn.release)
