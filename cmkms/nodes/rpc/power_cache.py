"""Remember the voting power in a node's recent validator sets, and read a large set without holding up the caller.

A set of 10,000 validators takes 100 requests, which can be longer than a guard waits for a sentry. A caller may
therefore go on without the set, and find it here on a later call. A key must identify its set, as a hash does.
"""

import time
from collections.abc import Mapping
from concurrent.futures import Future, wait
from functools import partial
from typing import Final

from cmkms.common.background import in_background
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.problems import Problem, problem_of

LARGE_SET: Final = 500
"""The number of validators above which a set is too expensive to read whenever it would be useful."""
_PATIENCE_SECONDS: Final = 0.3
"""How long a caller waits for the read that it has started. A guard waits 3 s for all of a sentry's responses."""
_REST_RATIO: Final = 2
"""The pause after a background read, as a multiple of its duration. The set may change with every block."""
_KEPT: Final = 2
"""How many sets are kept: the one that signed the latest block, and the one for the next."""

type SetKey = str | int
type Powers = Mapping[str, int]


class PowerCache:
    """One node's recent validator sets. Only one thread at a time may use it."""

    def __init__(self, node: NodeRpc) -> None:
        self._node = node
        self._sets: dict[SetKey, Powers] = {}
        self._reading: tuple[SetKey, Future[Powers]] | None = None
        self._rests_until = 0.0
        self._failure: Problem | None = None
        """Why the last background read failed, if it did."""

    def get(self, key: SetKey) -> Powers | None:
        """Return a set if it is known, without a request."""
        if self._reading is not None and self._reading[1].done():
            read_key, result = self._reading
            self._reading = None
            try:
                self._keep(read_key, result.result())
            except RpcError as error:
                self._failure = problem_of(error)
            else:
                self._failure = None
        return self._sets.get(key)

    def read(self, key: SetKey, height: int) -> Powers:
        """Return the set at `height`, however long that takes. Raises `RpcError`."""
        powers = self.get(key) or self._node.all_powers(height)
        self._keep(key, powers)
        return powers

    def read_briefly(self, key: SetKey, height: int) -> Powers | None:
        """Return the set at `height` if it is known or arrives promptly. Otherwise, it may be known later.

        Raises `RpcError` if it is unknown and the last attempt has failed.
        """
        is_known = self.get(key) is not None
        if not is_known and self._reading is None and time.monotonic() >= self._rests_until:
            result = in_background("rpc", partial(self._read_and_rest, height))
            self._reading = key, result
            wait([result], _PATIENCE_SECONDS)
        powers = self.get(key)
        if powers is None and self._failure is not None:
            raise RpcError(self._failure)
        return powers

    def _read_and_rest(self, height: int) -> Powers:
        started_at = time.monotonic()
        try:
            return self._node.all_powers(height)
        finally:
            now = time.monotonic()
            self._rests_until = now + _REST_RATIO * (now - started_at)

    def _keep(self, key: SetKey, powers: Powers) -> None:
        others = [(other_key, other) for other_key, other in self._sets.items() if other_key != key]
        self._sets = dict([*others, (key, powers)][-_KEPT:])
