"""The RPC observer, which asks a node whether the key has signed at a height so that a guard can be verified.

Calls block, and nothing is decided here. A node that is waiting for a signature responds to `/status` and `/commit` but
not to `/dump_consensus_state` (measured with CometBFT 0.37 to 0.40), so results are yielded in stages, fastest first.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from statistics import median
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import asdict, replace

from cmkms.core import json_text
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.monitoring.times import unix
from cmkms.nodes.load_balancers import SAMPLES, Backends
from cmkms.nodes.rpc.client import TIMEOUT_SECONDS, NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.replies import Commit, RoundState
from cmkms.problems import Problem, Verbatim

_SETTLED_SECONDS: Final = 0.3
"""How long a node must be at a round before we trust its votes. Peers send it earlier votes within 0.1 s."""
_BALANCED_SECONDS: Final = 0.5
"""The timeout for votes from a load balancer that may route to the validator's node, which will not respond.

It leaves time to try another backend while the guard is still waiting (see `PATIENCE_SECONDS`).
"""
_VOTE: Final = rb'"(?:nil-Vote|Vote\{(?:index=)?\d+:(?:[0-9A-F]{12}|[0-9A-F]{40}) [^"]*+)"'
_KNOWN_VOTES: Final = re.compile(rb"\[(?:\s*+" + _VOTE + rb"\s*+,?)*+\s*\]")
"""Matches a JSON array of votes in a known format. Any other text could conceal a vote by this key.

CometBFT prints `Vote{3:` and the first 12 digits of the address, and Sei prints `index=` and the full address (see
`String` in `types/vote.go`).
"""
_ADDRESS: Final = re.compile(rb'"([0-9A-F]{40})"')
_HEX_ADDRESS: Final = re.compile("[0-9A-F]{40}")
_SHORT_ADDRESS: Final = 12
_HANGING: Final = {"0.34.28", "0.37.1"}
"""CometBFT releases that stop sending to a peer after a consensus state dump (see `PeerState.MarshalJSON`)."""


class _RelayReport(Struct, frozen=True):
    """The blocks of a relay's node, as they are sent to the replicas. `made` is 0 if it is unknown."""

    chain_id: str
    height: int
    newest: int = 0
    made: Annotated[float, Meta(ge=0)] = 0.0
    needs_key: bool = False
    newest_at: float | None = None


_REPORT: Final = Decoder(_RelayReport)
_EARLIER_FIELDS: Final = {"is_own": True, "round": -1, "voted": NEVER, "sight": 1, "waits": True}
"""Fields that earlier releases expect. They say that the node shows no votes, and that the chain may need the key."""


class RpcObserver:
    """Queries one RPC endpoint about one chain and validator address. An empty `key_id` accepts any chain.

    If the validator has had several keys, `addresses` lists them all, because a node reports the key that it started
    with.
    """

    def __init__(self, node: NodeRpc, key_id: KeyId, address: str, addresses: Collection[str] = ()) -> None:
        self._node = node
        self._key_id = key_id
        self._address = address
        self.backends: Final = Backends(node, addresses or {address})
        self._powers: dict[str, int] = {}
        self._position: tuple[int, int] = (0, 0)
        self._since = 0.0
        self._voted: HRS | None = None
        """The latest vote seen on any backend. A response from another backend must not retract it."""
        self.problem: Problem | None = None
        """The reason the last `show` could not fetch the votes, or None if it succeeded or did not need them."""

    def show(self, height: int) -> Iterator[ChainObservation]:
        """Yield observations about a vote at `height`, each superseding the previous one.

        The first covers only the blocks. For a sentry, it is followed by the votes, or by the commit if there is one.
        If the endpoint turns out to be the validator's own node, it is followed by a correction.
        """
        try:
            yield from self._show(height)
        except RpcError as error:
            self.problem = Verbatim(str(error))
        else:
            self.problem = None

    def _show(self, height: int) -> Iterator[ChainObservation]:
        observed = self._observe_blocks(height)
        yield observed
        if observed.is_own or (self._key_id and not signs_for(self._key_id, observed.chain_id)):
            return
        self.backends.classify()
        if self.backends.is_own_node:
            yield replace(observed, is_own=True)
        elif observed.newest < height:
            yield from self._show_votes(observed)
        else:
            yield replace(observed, is_in_commit=self._is_in_commit(height))

    def _is_in_commit(self, height: int) -> bool | None:
        """Return whether this key's precommit is in a commit, or None if its signers cannot all be identified."""
        commit = self._node.commit(height).signed_header.commit
        signers = {(entry.validator_address or "").upper() for entry in commit.signatures if not entry.is_absent}
        is_understood = commit.height == height and signers and all(map(_HEX_ADDRESS.fullmatch, signers))
        return self._address.upper() in signers if is_understood else None

    def _show_votes(self, observed: ChainObservation) -> Iterator[ChainObservation]:
        """Request the votes once per backend, since each request may reach a different one. Raise if all fail."""
        if hanging := self.backends.versions & _HANGING:
            raise RpcError(f"{self._node.name}: CometBFT {min(hanging)} hangs when asked for its votes; upgrade it")
        # Keep only the messages, because an exception's traceback would keep the response alive.
        backends, problems = self.backends.ids[:SAMPLES], list[str]()
        for _ in backends:
            try:
                yield self._add_votes(observed)
            except RpcError as error:
                problems.append(str(error))
                if self._voted != observed.voted:  # a vote by this key counts even next to unparseable ones
                    yield replace(observed, voted=self._voted)
        if len(problems) == len(backends):
            raise RpcError(problems[0])

    def show_own_node(self, height: int) -> ChainObservation | None:
        """Observe the blocks of a node known to be the validator's, such as a relay's. Return None on failure."""
        with suppress(RpcError):
            return replace(self._observe_blocks(height), is_own=True)
        return None

    def survey(self) -> Iterator[None]:
        """Sample the endpoint to discover its backends, yielding before each request so the caller can pace them."""
        with suppress(RpcError):
            for _ in range(SAMPLES):
                yield
                self.backends.sample()

    def _observe_blocks(self, height: int) -> ChainObservation:
        status = self.backends.sample()
        network, newest, made = status.node_info.network, status.sync_info.latest_block_height, None
        if 0 < height - 1 <= newest:
            made = _commit_time(self._node.commit(height - 1).signed_header.commit)
        if self._voted is not None and self._voted.height != height:
            self._voted = None
        is_own = self.backends.is_own_node
        newest_at = unix(status.sync_info.latest_block_time)
        return ChainObservation(
            network, height, newest, made, is_own, voted=self._voted, needs_key=self._needs_key(), newest_at=newest_at
        )

    def _needs_key(self) -> bool:
        """Return True if this validator has at least a third of the voting power.

        This rarely changes, so it is cached.
        """
        if self._address.upper() not in self._powers:
            with suppress(RpcError):
                self._powers = self._node.powers()
        return 3 * self._powers.get(self._address.upper(), 0) >= sum(self._powers.values()) > 0

    def _add_votes(self, observed: ChainObservation) -> ChainObservation:
        """Add this key's votes at the observed height, if the node has reached it and has its peers' votes."""
        dump = self._node.consensus_state(_BALANCED_SECONDS if self.backends.has_own_node else TIMEOUT_SECONDS)
        state = dump.round_state
        votes = [vote for vote in self._own_votes(state) if vote.height == observed.height]
        self._voted = max(votes if self._voted is None else [*votes, self._voted], default=None)
        if not _is_understood(state):
            raise RpcError(
                f"{self._node.name}: it reports votes in an unknown format, so it cannot be used as a sentry; report "
                "the chain to the cmkms maintainers"
            )
        position = state.height, max(state.round, 0)
        peers = [peer.peer_state.round_state.height for peer in dump.peers or ()]
        now = time.monotonic()
        # If most peers are at a greater height, they will not send the old votes.
        if self._position != position or position[0] not in peers or median(peers) > position[0]:
            self._position, self._since = position, now
        is_settled = position[0] == observed.height and now >= self._since + _SETTLED_SECONDS
        newest = max(observed.newest, position[0] - 1)
        return replace(observed, newest=newest, round=position[1] if is_settled else None, voted=self._voted)

    def _own_votes(self, state: RoundState) -> Iterator[HRS]:
        """Yield the HRS of each vote or proposal by this key at the node's height."""
        short, rest = self._address[:_SHORT_ADDRESS], self._address[_SHORT_ADDRESS:]
        own_vote = re.compile(f":{short}(?:{rest})? ".encode())
        for votes in state.votes:
            for step, texts in ((Step.PREVOTE, votes.prevotes), (Step.PRECOMMIT, votes.precommits)):
                if own_vote.search(memoryview(texts)):
                    yield HRS(state.height, max(votes.round, 0), step)
        if state.proposal is not None and _proposer(state) == self._address:
            yield HRS(state.height, max(state.proposal.round, 0), Step.PROPOSE)


def _proposer(state: RoundState) -> str | None:
    """Return the address of the round's proposer, or None if it is missing or has an unknown format."""
    proposer = state.validators.proposer if state.validators else None
    found = proposer and _ADDRESS.fullmatch(memoryview(proposer.address))
    return found[1].decode() if found else None


def _is_understood(state: RoundState) -> bool:
    """Return True if the author of every vote and of the proposal can be identified.

    The last commit is checked too, so that an unknown format is noticed even if the current height has no votes yet.
    """
    arrays: list[Raw] = [texts for votes in state.votes for texts in (votes.prevotes, votes.precommits)]
    if state.last_commit is not None and state.last_commit.votes != Raw(b"null"):
        arrays.append(state.last_commit.votes)
    has_proposer = state.proposal is None or bool(_proposer(state))
    return has_proposer and all(_KNOWN_VOTES.fullmatch(memoryview(texts)) for texts in arrays)


def _commit_time(commit: Commit) -> float | None:
    """Return the median time of a commit's signatures, which is when the next height began, or None if unknown."""
    times = [unix(signature.timestamp) or 0.0 for signature in commit.signatures if not signature.is_absent]
    return middle if times and (middle := median(times)) > 0 else None


def pack(observed: ChainObservation) -> bytes:
    """Encode an observation of a relay's node for the replicas."""
    fields = {name: getattr(observed, name) for name in _RelayReport.__struct_fields__}
    return encode(fields | {"made": observed.made or 0.0} | _EARLIER_FIELDS)


def unpack(data: bytes) -> ChainObservation | None:
    """Decode an observation from a relay, or return None if it is invalid."""
    try:
        report = json_text.unpack(_REPORT, data)
    except ValueError:
        return None
    return ChainObservation(**asdict(report) | {"made": report.made or None}, is_own=True)
