"""Asks a node's RPC whether the key has signed at a height, for a guard in doubt. Blocks, and decides nothing.

A node that waits for a signature answers `/status` and `/commit`, but not `/dump_consensus_state` (measured with
CometBFT 0.37 to 0.40). So the result comes in stages, the quick one first.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from statistics import median
from typing import Any, Final

from msgspec.msgpack import Decoder, encode
from msgspec.structs import asdict, replace

from cmkms.core import json_text
from cmkms.core.errors import UnavailableError
from cmkms.core.guard.doubt_rules import ChainObservation
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.monitoring.status import unix
from cmkms.nodes.backends import SAMPLES, Backends
from cmkms.nodes.rpc import ABSENT, TIMEOUT_SECONDS, NodeRpc

_SETTLED_SECONDS: Final = 0.3
"""A node that reaches a height gets older votes from its peers within 0.1 s."""
_BALANCED_SECONDS: Final = 0.5
"""The timeout for votes from a load balancer that may pick the validator's node, which will not reply. It leaves time
to try another backend while the guard is still waiting (`PATIENCE_SECONDS`)."""
_ADDRESS_DIGITS: Final = 12
"""Digits of a validator's address in a vote's text (types/vote.go, String)."""
_HANGING: Final = {"0.34.28", "0.37.1"}
"""Releases of CometBFT that stop sending to a peer after this call (PeerState.MarshalJSON)."""
_FAILURES: Final = (KeyError, TypeError, ValueError, AttributeError, IndexError)
"""Raised for an answer of another form."""
_REPORT: Final = Decoder(ChainObservation)


class Witness:
    """One RPC address, queried about one chain and one validator address. An empty `key_id` accepts any chain.

    `addresses`: those of all the validator's keys, if it has had several. A node reports the key that it started with.
    """

    def __init__(self, node: NodeRpc, key_id: KeyId, address: str, addresses: Collection[str] = ()) -> None:
        self._node = node
        self._key_id = key_id
        self._address = address
        self.backends: Final = Backends(node, addresses or {address})
        self._powers: dict[str, int] = {}
        self._position: tuple[int, int] = (0, 0)
        self._since = 0.0
        self._voted = NEVER
        """The last vote that any backend has shown. Another backend's reply must not retract it."""

    def show(self, height: int) -> Iterator[ChainObservation]:
        """Yield what the address knows about a vote at this height. Each result supersedes the previous one.

        The first has only the blocks. It is followed by the votes if the address is a sentry, or by a correction if
        the address turns out to be the validator's own node.
        """
        with suppress(UnavailableError, *_FAILURES):
            observed = self._observe_blocks(height)
            yield observed
            if observed.is_own or (self._key_id and not signs_for(self._key_id, observed.chain_id)):
                return
            self.backends.classify()
            if self.backends.is_own_node:
                yield replace(observed, is_own=True)
            elif observed.newest < height and not self.backends.versions & _HANGING:
                # Each request may reach another backend.
                for _ in self.backends.ids[:SAMPLES]:
                    with suppress(UnavailableError, *_FAILURES):
                        yield self._add_votes(observed)

    def show_own_node(self, height: int) -> ChainObservation | None:
        """Return the blocks of a node that is known to be the validator's, such as a relay's; None if it is silent."""
        with suppress(UnavailableError, *_FAILURES):
            return replace(self._observe_blocks(height), is_own=True)
        return None

    def survey(self) -> Iterator[None]:
        """Sample the address to discover all its backends. Yields before each request, so the caller can pace it."""
        with suppress(UnavailableError, *_FAILURES):
            for _ in range(SAMPLES):
                yield
                self.backends.sample()

    def _observe_blocks(self, height: int) -> ChainObservation:
        status = self.backends.sample()
        network = str(status["node_info"]["network"])
        newest, made = int(status["sync_info"]["latest_block_height"]), 0.0
        if 0 < height - 1 <= newest:
            made = _commit_time(self._node.ask(f"/commit?height={height - 1}")["signed_header"]["commit"])
        if self._voted.height != height:
            self._voted = NEVER
        is_own = self.backends.is_own_node
        return ChainObservation(network, height, newest, made, is_own, voted=self._voted, needs_key=self._needs_key())

    def _needs_key(self) -> bool:
        """Whether this validator has a third of the voting power. That changes slowly, so it is asked once."""
        if self._address.upper() not in self._powers:
            with suppress(UnavailableError, *_FAILURES):
                self._powers = self._node.powers()
        return 3 * self._powers.get(self._address.upper(), 0) >= sum(self._powers.values()) > 0

    def _add_votes(self, observed: ChainObservation) -> ChainObservation:
        """Add this key's votes at that height, if the node has reached it and has the votes of its peers."""
        dump = self._node.ask(
            "/dump_consensus_state", _BALANCED_SECONDS if self.backends.has_own_node else TIMEOUT_SECONDS
        )
        state = dump["round_state"]
        position = int(state["height"]), max(int(state["round"]), 0)
        peers = [int(peer["peer_state"]["round_state"]["height"]) for peer in dump["peers"]]
        now = time.monotonic()
        # If most peers are at a higher height, they do not send the old votes.
        if self._position != position or position[0] not in peers or median(peers) > position[0]:
            self._position, self._since = position, now
        is_settled = position[0] == observed.height and now >= self._since + _SETTLED_SECONDS
        self._voted = max([self._voted, *(vote for vote in self._own_votes(state) if vote.height == observed.height)])
        newest = max(observed.newest, position[0] - 1)
        return replace(observed, newest=newest, round=position[1] if is_settled else -1, voted=self._voted)

    def _own_votes(self, state: dict[str, Any]) -> Iterator[HRS]:
        """Yield each vote or proposal of this key at the node's height."""
        height, short_address = int(state["height"]), f":{self._address[:_ADDRESS_DIGITS]} "
        for votes in state["votes"]:
            for step, kind in ((Step.PREVOTE, "prevotes"), (Step.PRECOMMIT, "precommits")):
                if any(short_address in vote for vote in votes[kind]):
                    yield HRS(height, int(votes["round"]), step)
        if state.get("proposal") and state["validators"]["proposer"]["address"] == self._address:
            yield HRS(height, int(state["proposal"]["round"]), Step.PROPOSE)


def _commit_time(commit: dict[str, Any]) -> float:
    """Return the median time of a block's signatures, which is when the next height began."""
    times = [unix(vote["timestamp"]) or 0.0 for vote in commit["signatures"] if vote["block_id_flag"] != ABSENT]
    return median(times)


def pack(observed: ChainObservation) -> bytes:
    """Return the form in which a relay reports what its node shows.

    Replicas of earlier releases wait for two more fields: this node shows no votes, and the chain may wait for the key.
    """
    return encode(asdict(observed) | {"sight": 1, "waits": True})


def unpack(data: bytes) -> ChainObservation | None:
    """Read what a relay reports; None for anything else."""
    try:
        return json_text.unpack(_REPORT, data)
    except ValueError:
        return None
