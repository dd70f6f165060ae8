"""The RPC observer, which asks a node for its tip and for this key's votes, so that a guard can be verified.

Calls block, and nothing is decided here. A node that is waiting for a signature responds to `/status` and `/commit` but
not to `/dump_consensus_state` (measured with CometBFT 0.37 to 0.40), so results are yielded in stages, fastest first.

A load balancer may route any query for the votes to that node. If the sentry beside it then seemed to be down, a guard
would refuse a vote that a halted chain is waiting for. The observer therefore falls back on the sentry's `/status`,
which shows its height but no votes. That can make a guard hold a request, but never accept one.
"""

import re
import time
from collections.abc import Collection, Iterator
from concurrent.futures import wait
from contextlib import suppress
from statistics import median
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Raw, Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import asdict, replace

from cmkms.common.background import in_background
from cmkms.core import json_text
from cmkms.core.guard.observation import ChainObservation, Observation, VoteObservation
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.monitoring.times import unix
from cmkms.nodes.backends import SAMPLES, Backends
from cmkms.nodes.rpc.commit_dates import CommitDates
from cmkms.nodes.rpc.endpoint import RpcError, RpcTimeoutError
from cmkms.nodes.rpc.node_rpc import HANGING_VERSIONS, TIMEOUT_SECONDS, MalformedError, NodeRpc
from cmkms.nodes.rpc.power_cache import LARGE_SET, PowerCache, Powers
from cmkms.nodes.rpc.replies import ConsensusState, RoundState, SignedHeader
from cmkms.problems import Problem, Verbatim, problem_of
from cmkms.problems.network import EndpointFails

_SETTLED_SECONDS: Final = 0.3
"""How long a node must be at a round before we trust its votes. Peers send it earlier votes within 0.1 s."""
_BALANCED_SECONDS: Final = 0.5
"""The timeout for votes from a load balancer that may route to the validator's node, which will not respond.

It leaves time to try another backend while the guard is still waiting (see `PATIENCE_SECONDS`).
"""
_SEARCH_SECONDS: Final = 0.5
"""How long to sample the backends after such a timeout. The guard is still waiting, so this has to be brief too."""
_NO_ROUND: Final = -1
"""The round in the position of a sentry whose votes do not count yet."""
_VOTE: Final = rb'"(?:nil-Vote|Vote\{(?:index=)?\d+:(?:[0-9A-F]{12}|[0-9A-F]{40}) [^"]*+)"'
_KNOWN_VOTES: Final = re.compile(rb"\[(?:\s*+" + _VOTE + rb"\s*+,?)*+\s*\]")
"""Matches a JSON array of votes in a known format. Any other text could conceal a vote by this key.

CometBFT prints `Vote{3:` and the first 12 digits of the address, and Sei prints `index=` and the full address (see
`String` in `types/vote.go`).
"""
_ANY_VOTE: Final = re.compile(rb'"Vote\{')
_VOTE_STEPS: Final = {b"Prevote": Step.PREVOTE, b"Precommit": Step.PRECOMMIT}
# The steps are numbered in CometBFT's `consensus/types/round_state.go`.
_NEW_ROUND_STEP: Final = Raw(b"2")
"""A node stays in this step only while it waits for transactions."""
_PREVOTE_STEP: Final = Raw(b"4")
_COMMIT_STEP: Final = Raw(b"8")
_ADDRESS: Final = re.compile(rb'"([0-9A-F]{40})"')
_SHORT_ADDRESS: Final = 12


class _RelayReport(Struct, frozen=True):
    """The blocks of a relay's node, as they are sent to the replicas. `made` is 0 if it is unknown."""

    chain_id: str
    height: int
    commit_round: int
    newest: int = 0
    made: Annotated[float, Meta(ge=0)] = 0.0
    needs_key: bool = False
    newest_at: float | None = None
    is_lagging: bool = False
    is_only_validator: bool = False


_REPORT: Final = Decoder(_RelayReport)


class Standstill(Struct, frozen=True):
    """What a node shows about a chain that has no block after `tip`. This is only for monitoring."""

    tip: int
    problem: Problem | None = None
    """Why it shows nothing."""
    height: int = 0
    """The height that it is voting on. Before the first block, that is the chain's initial height."""
    peers: int = 0
    """The number of its peers that have stopped at the same block."""
    peers_height: int = 0
    """The height that its peers have reached if they have committed a later block, or else 0."""
    voted: HRS = NEVER
    """This key's last vote at the current height."""
    awaits_vote: bool = False
    """Whether the current round lacks a vote that this key should have cast by now."""
    needs_key: bool = False
    """Whether the chain cannot advance without this key."""
    is_own: bool = False
    """Whether the node is the validator's own."""
    is_idle: bool = False
    """Whether it is waiting for transactions, and has a peer for each of the other validators."""
    is_busy: bool = False
    """Whether it responds, but not with its consensus state, which it locks while it executes a block."""


class PowerReport(NamedTuple):
    """Whether the key has a third of the voting power or more at `height`, or None if the endpoint did not tell."""

    height: int
    is_needed: bool | None
    is_only_validator: bool = False


class _Power(NamedTuple):
    """The validator's voting power, and the power and size of the whole set."""

    own: int
    total: int
    validators: int

    @property
    def is_needed(self) -> bool:
        return 3 * self.own >= self.total > 0

    @property
    def is_only_validator(self) -> bool:
        return self.own == self.total > 0


class _UnknownFormatError(RpcError):
    """A node's votes cannot all be read. `voted` is the last one by this key that was recognized among them."""

    def __init__(self, problem: Problem, voted: HRS | None) -> None:
        super().__init__(problem)
        self.voted: Final = voted


class _MisroutedError(RpcError):
    """Every query for the votes timed out, probably because a load balancer sent it to the validator's own node."""


class RpcObserver:
    """Queries one RPC endpoint about one chain and validator address. Only `show` needs the `key_id`.

    If the validator has had several keys, `addresses` lists them all, because a node reports the key that it started
    with.
    """

    def __init__(self, node: NodeRpc, key_id: KeyId, address: str, addresses: Collection[str] = ()) -> None:
        self._node = node
        self._key_id = key_id
        self._address = address
        self._addresses = addresses or {address}
        self.backends: Final = Backends(node, self._addresses)
        self._sets = PowerCache(node)
        self._dates = CommitDates(self._sets)
        self._standstill_power: tuple[int, _Power] | None = None
        """A halted chain's tip and its voting power, if the validator set is large."""
        self._power: _Power | None = None
        self._power_read_at_block: tuple[int, float | None] | None = None
        """The height and time of the block at which `_power` was determined."""
        self._position: tuple[int, int] | None = None
        """The sentry's height and round, first seen at `_since`, or None if its votes do not count."""
        self._since = 0.0
        self._consecutive_timeouts = 0
        """The number of consecutive queries for the votes that have timed out."""
        self._has_queried_sentry = False
        self.problem: Problem | None = None
        """Why the last `show` was incomplete, or None if it was complete."""
        self.unreadable: Problem | None = None
        """Set if the last votes that the endpoint sent had an unknown format. This is only for monitoring."""
        self._author_pattern = f":{address[:_SHORT_ADDRESS]}(?:{address[_SHORT_ADDRESS:]})? ".encode()
        """The pattern for this key's address in the text of a vote."""

    @property
    def is_identifying(self) -> bool:
        """Whether the endpoint responds for our chain, but has not yet been fully queried as a sentry.

        Either only the validator's own node has replied so far, or the first query is still running. Telling the two
        kinds of node apart takes many requests, so on a slow endpoint it can take longer than a guard normally waits.
        """
        chain_id = self.backends.chain_id
        return chain_id is not None and signs_for(self._key_id, chain_id) and not self._has_queried_sentry

    def show(self, height: int) -> Iterator[Observation]:
        """Yield what the endpoint shows about a vote at `height`, in stages, as each request completes.

        The blocks come first. They are yielded again if identifying the node or reading the voting power changes them.
        A sentry's votes follow, and finally the blocks once more if their exact date differs from the estimate.
        """
        blocks = signed_header = None
        try:
            observed, signed_header = self._observe_blocks(height)
            yield observed
            blocks = self._classify(observed, signed_header)
            if blocks != observed:
                yield blocks
            if not blocks.is_own:
                yield from self._show_sentry(blocks)
        except RpcError as error:
            self.problem = problem_of(error)
            self._position = None
            if isinstance(error, _MisroutedError):
                yield self._locate_sentry()
            else:
                yield VoteObservation()  # The endpoint no longer shows where the chain is.
        else:
            self.problem = None
        # A guard must not refuse a vote before it knows whether the chain needs the key.
        is_power_pending = blocks is not None and _awaits_power(blocks)
        self._has_queried_sentry = self.backends.has_sentry and not is_power_pending
        # The exact date may take another request. It comes last, so that it cannot delay the news of a conflicting
        # vote.
        if blocks is not None:
            dated = self._with_exact_date(blocks, signed_header)
            if dated != blocks:
                yield dated

    def _classify(self, observed: ChainObservation, signed_header: SignedHeader | None) -> ChainObservation:
        """Add whose node this is, and whether the chain needs the key. Raises `RpcError` if it is another chain."""
        if not signs_for(self._key_id, observed.chain_id):
            raise RpcError(Verbatim(f"{self._node.name} is on chain {self._node.endpoint.quote(observed.chain_id)}"))
        self.backends.classify()
        is_height_undecided = observed.newest < observed.height
        with_power = self._with_power(observed, signed_header, may_defer=True) if is_height_undecided else observed
        return replace(with_power, is_own=self.backends.is_own_node)

    def _show_sentry(self, blocks: ChainObservation) -> Iterator[VoteObservation]:
        """Yield a sentry's votes, unless the height in question is already committed. Raises `RpcError`."""
        if blocks.is_lagging:
            raise RpcError(EndpointFails.of(self._node.name, "it is still catching up", "wait until it is in sync"))
        if blocks.newest < blocks.height:
            yield from self._show_votes(blocks.height)

    def _locate_sentry(self) -> VoteObservation:
        """Return the height of a sentry that shares the endpoint with the validator's node, if one replies now."""
        for status in self.backends.search(_SEARCH_SECONDS):
            if status.validator_address in self._addresses:
                continue
            if signs_for(self._key_id, status.node_info.network) and not status.sync_info.catching_up:
                voting_height = status.sync_info.latest_block_height + 1
                return VoteObservation((voting_height, _NO_ROUND))
        return VoteObservation()

    def show_tip(self) -> Iterator[ChainObservation]:
        """Yield an observation of the latest block, unless the endpoint fails."""
        with suppress(RpcError):
            yield self._with_exact_date(*self._observe_blocks(None))

    def show_own_node(self) -> ChainObservation | None:
        """Observe the latest block of a node known to be the validator's, such as a relay's. Return None on failure."""
        try:
            observed, signed_header = self._observe_blocks(None)
        except RpcError:
            return None
        # A relay's report cannot say that the power is unknown, so it may be left out only if the key was not needed.
        with_power = self._with_power(observed, signed_header, may_defer=self._needs_key is False)
        return replace(self._with_exact_date(with_power, signed_header), is_own=True, is_from_sentry=False)

    def inspect(self, height: int) -> tuple[ChainObservation | None, Problem | None]:
        """Run the queries of `show`, and return the blocks and the problem, if there are any."""
        blocks = [observed for observed in self.show(height) if isinstance(observed, ChainObservation)]
        final_blocks = blocks[-1] if blocks else None
        if final_blocks is not None and _awaits_power(final_blocks):
            final_blocks = self._with_power(final_blocks, None, may_defer=False)  # There will be no later query.
        return final_blocks, self.problem

    def explain_standstill(self, tip: int) -> Standstill:
        """Ask why the node has no block after `tip`. This does not affect `show`, so any thread may call it."""
        try:
            status = self._node.status()
            self._check_versions({status.node_info.version, *self.backends.versions})
            is_own = status.validator_address in self._addresses
            try:
                dump = self._read_state(tip + 1)
            except RpcTimeoutError as error:
                # A load balancer may have sent this query to the validator's own node.
                return Standstill(tip, problem_of(error), is_own=is_own or self.backends.has_own_node, is_busy=True)
            power = self._read_standstill_power(tip)
        except RpcError as error:
            return Standstill(tip, problem_of(error))
        return self._describe_standstill(tip, dump, power, is_own=is_own)

    def _read_standstill_power(self, tip: int) -> _Power:
        """Return the voting power after `tip`. A large set is read only once, since a halt may last for hours."""
        if self._standstill_power is not None and self._standstill_power[0] == tip:
            return self._standstill_power[1]
        power = self._read_power()
        self._standstill_power = (tip, power) if power.validators > LARGE_SET else None
        return power

    def _describe_standstill(self, tip: int, dump: ConsensusState, power: _Power, *, is_own: bool) -> Standstill:
        """Interpret a node's consensus state: where its peers are, and whether the chain is waiting for our vote."""
        state = dump.round_state
        # At an upgrade, a node stores the last block but stays at its height. Upgraded nodes wait at the next one.
        next_height = state.height + 1 if state.step == _COMMIT_STEP else state.height
        undecided_height = max(tip + 1, next_height)
        last_decided_height = max(undecided_height - 1, 1)

        peer_heights = sorted(peer.peer_state.round_state.height for peer in dump.peers or ())
        stopped_peer_count = sum(last_decided_height <= height <= undecided_height for height in peer_heights)
        # A single peer can claim any height. If several peers have stopped, believe only a height that two have
        # reached.
        peers_needed = 2 if stopped_peer_count > 1 else 1
        peers_height = min(peer_heights[-peers_needed:], default=0)

        voted = max(self._own_votes(state), default=NEVER)
        holds_up_peers = power.is_needed and peers_height > state.height
        is_vote_overdue = state.height > tip and voted < _latest_due_vote(state, power)
        has_peer_per_validator = stopped_peer_count >= power.validators - 1  # The node itself stands for one.
        return Standstill(
            tip,
            height=state.height,
            peers=stopped_peer_count,
            peers_height=peers_height if peers_height > undecided_height else 0,
            voted=voted,
            awaits_vote=holds_up_peers or is_vote_overdue,
            needs_key=power.is_needed,
            is_own=is_own,
            is_idle=state.step == _NEW_ROUND_STEP and has_peer_per_validator,
        )

    def query_power(self, height: int) -> PowerReport:
        """Read the validator set at `height`, or the current one if that is 0. Any thread may call this."""
        with suppress(RpcError):
            if signs_for(self._key_id, self._node.status().node_info.network):
                power = self._read_power(height)
                return PowerReport(height, power.is_needed, power.is_only_validator)
        return PowerReport(height, None)

    def survey(self) -> Iterator[None]:
        """Sample the endpoint to discover its backends, yielding before each request so the caller can pace them."""
        with suppress(RpcError):
            for _ in range(SAMPLES):
                yield
                self.backends.sample()

    def check_format(self) -> None:
        """Request the votes only to update `unreadable`. Any thread may call this."""
        with suppress(RpcError):
            self._read_state(0)

    def _observe_blocks(self, height: int | None) -> tuple[ChainObservation, SignedHeader | None]:
        """Return the blocks with an estimated date, and the commit that it is based on.

        `height` is that of the vote in question, or None for the node's next height.
        """
        status = self.backends.sample()
        sync = status.sync_info
        newest_at = unix(sync.latest_block_time)
        observed = ChainObservation(
            status.node_info.network,
            height or sync.latest_block_height + 1,
            newest=sync.latest_block_height,
            is_own=self.backends.is_own_node,
            needs_key=self._needs_key,
            newest_at=newest_at,
            is_lagging=sync.catching_up,
            is_provisional=(sync.latest_block_height, newest_at) != self._power_read_at_block,
            is_from_sentry=status.validator_address not in self._addresses,
            is_only_validator=self._is_only_validator,
        )
        if not observed.dated:  # `dated` is the latest block below the vote's height, or 0 if there is none.
            return observed, None
        try:
            signed_header = self._node.commit(observed.dated).signed_header
        except RpcError:
            if observed.newest < observed.height:
                raise
            return observed, None  # The block may have been pruned, but the height is committed all the same.
        if signed_header.commit.height != observed.dated:
            return observed, None  # A proxy that drops the query string returns the latest commit instead.
        with_date = replace(observed, made=self._dates.estimate(signed_header), commit_round=signed_header.commit.round)
        return with_date, signed_header

    def _with_exact_date(self, observed: ChainObservation, signed_header: SignedHeader | None) -> ChainObservation:
        return observed if signed_header is None else replace(observed, made=self._dates.read(signed_header))

    def _with_power(
        self, observed: ChainObservation, signed_header: SignedHeader | None, *, may_defer: bool
    ) -> ChainObservation:
        """Add whether the validator has a third of the voting power or more, which any block can change.

        `signed_header` is that of the latest block. With `may_defer`, the result stays provisional while a large
        validator set is being read, so that the votes do not wait for it.
        """
        block = (observed.newest, observed.newest_at)
        if block != self._power_read_at_block:
            try:
                power = self._read_next_power(observed, signed_header, may_defer=may_defer)
            except RpcError:
                self._power = self._power_read_at_block = None
            else:
                if power is None:
                    return observed
                self._power = power
                self._power_read_at_block = block
        return replace(
            observed, needs_key=self._needs_key, is_only_validator=self._is_only_validator, is_provisional=False
        )

    def _read_next_power(
        self, observed: ChainObservation, signed_header: SignedHeader | None, *, may_defer: bool
    ) -> _Power | None:
        """Return the voting power after the latest block, or None if that is deferred. Raises `RpcError`."""
        if signed_header is None or len(signed_header.commit.signatures) <= LARGE_SET:
            return self._read_power()
        next_hash = signed_header.header.next_validators_hash if signed_header.header else ""
        key = next_hash or f"after {observed.newest} at {observed.newest_at}"
        read = self._sets.read_briefly if may_defer else self._sets.read
        powers = read(key, observed.newest + 1)
        return None if powers is None else self._power_in(powers)

    @property
    def _needs_key(self) -> bool | None:
        return None if self._power is None else self._power.is_needed

    @property
    def _is_only_validator(self) -> bool:
        return self._power is not None and self._power.is_only_validator

    def _read_power(self, height: int = 0) -> _Power:
        return self._power_in(self._node.all_powers(height))

    def _power_in(self, powers: Powers) -> _Power:
        own = max(powers.get(address, 0) for address in tuple(self._addresses))
        return _Power(own, sum(powers.values()), len(powers))

    def _check_versions(self, versions: set[str]) -> None:
        if hanging := versions & HANGING_VERSIONS:
            raise RpcError(
                EndpointFails.of(
                    self._node.name, f"CometBFT {min(hanging)} hangs when asked for its votes", "upgrade it"
                )
            )

    def _show_votes(self, height: int) -> Iterator[VoteObservation]:
        """Request the votes once per backend, since each request may reach a different one. Raise if all fail."""
        self._check_versions(self.backends.versions)
        backend_ids = self.backends.ids[:SAMPLES]
        # Keep only the problems, because an exception's traceback would keep the response alive.
        problems = list[Problem]()
        for _ in backend_ids:
            try:
                yield from self._read_votes(height)
            except RpcError as error:
                problems.append(problem_of(error))
                self._consecutive_timeouts = self._consecutive_timeouts + 1 if isinstance(error, RpcTimeoutError) else 0
            else:
                self._consecutive_timeouts = 0
        have_all_timed_out = self._consecutive_timeouts >= len(backend_ids)
        # Timeouts may only mean that a load balancer chose the validator's own node, which cannot respond while it
        # waits for a signature. But of `SAMPLES` queries in a row, some must have reached the sentry.
        is_sentry_hung = self._consecutive_timeouts >= SAMPLES
        if self.backends.has_own_node and have_all_timed_out and not is_sentry_hung:
            raise _MisroutedError(problems[0])
        if len(problems) == len(backend_ids):
            raise RpcError(problems[0])

    def _read_votes(self, height: int) -> Iterator[VoteObservation]:
        """Yield this key's last vote up to `height`, and the sentry's height and round if its view can be trusted.

        The height is included only if the sentry is level with its peers, and the round only once it has been there
        long enough to have received their votes.
        """
        try:
            dump = self._read_sentry_state(height)
        except _UnknownFormatError as error:
            yield VoteObservation(voted=error.voted)
            raise
        state = dump.round_state
        voted = self._last_vote(state, height)
        position = state.height, max(state.round, 0)
        peer_heights = [peer.peer_state.round_state.height for peer in dump.peers or ()]
        # A sentry learns of votes from a peer at its own height. If ours is the only validator, that peer is our own
        # node, which announces no height while it waits for a signature, so no such peer is required.
        can_receive_votes = state.height in peer_heights or self._is_only_validator
        # If most peers are at a greater height, they no longer send the votes of this one.
        if not peer_heights or not can_receive_votes or median(peer_heights) > state.height:
            self._position = None
            yield VoteObservation(voted=voted)
            return
        now = time.monotonic()
        if self._position != position:
            self._position = position
            self._since = now
        is_settled = now >= self._since + _SETTLED_SECONDS
        yield VoteObservation(position if is_settled else (state.height, _NO_ROUND), voted)

    def _read_sentry_state(self, height: int) -> ConsensusState:
        """Like `_read_state`, but give up early if the query may have reached the validator's own node."""
        if self.backends.has_own_node:
            return self._read_state(height, _BALANCED_SECONDS)
        if self.backends.is_surveyed:
            return self._read_state(height)
        # Just after a start, that node may be an undiscovered backend. Look for it only if the response is late, and
        # leave the query running meanwhile, because the sentry may merely be slow.
        query = in_background("rpc", lambda: self._read_state(height))
        is_late = bool(wait([query], _BALANCED_SECONDS).not_done)
        if is_late:
            for _ in self.backends.search(_SEARCH_SECONDS):  # Each sample may discover another backend.
                if query.done():
                    break
                if self.backends.has_own_node:
                    raise RpcTimeoutError(
                        EndpointFails.of(self._node.name, "it also leads to the validator's node", "list a sentry")
                    )
        return query.result()

    def _read_state(self, height: int, idle_seconds: float = TIMEOUT_SECONDS) -> ConsensusState:
        """Return the node's consensus state, provided that the author of every vote in it can be identified.

        Raises `RpcError` otherwise. A response in an unknown format cannot prove that this key has not voted, but may
        still show that it has. `_UnknownFormatError` therefore carries the last vote that was recognized in it.
        """
        try:
            dump = self._node.consensus_state(idle_seconds)
        except MalformedError as error:
            voted = self._last_vote_in_text(error.body, height)
        else:
            if _is_understood(dump.round_state):
                self.unreadable = None
                return dump
            voted = self._last_vote(dump.round_state, height)
        problem = EndpointFails.of(
            self._node.name,
            "it reports votes in an unknown format, so it cannot be used as a sentry",
            "report the chain to the cmkms maintainers",
        )
        self.unreadable = problem
        raise _UnknownFormatError(problem, voted)

    def _last_vote(self, state: RoundState, height: int) -> HRS | None:
        """Return this key's last vote at the node's height, or None if there is none or the node is past `height`."""
        return max(self._own_votes(state), default=None) if state.height <= height else None

    def _last_vote_in_text(self, body: bytes | bytearray, height: int) -> HRS | None:
        """Find this key's last vote at `height` in a response of any structure. A vote's text states its own HRS."""
        # A vote reads like `Vote{3:ABCDEF012345 100/02/SIGNED_MSG_TYPE_PREVOTE(Prevote) ...`, for height 100, round 2.
        votes = re.finditer(rb"%b%d/(\d{1,9})/\w*+\((Prevote|Precommit)\)" % (self._author_pattern, height), body)
        return max((HRS(height, int(vote[1]), _VOTE_STEPS[bytes(vote[2])]) for vote in votes), default=None)

    def _own_votes(self, state: RoundState) -> Iterator[HRS]:
        """Yield the HRS of each vote or proposal by this key at the node's height."""
        yield from _votes_matching(re.compile(self._author_pattern), state)
        if state.proposal is not None and _proposer(state) == self._address:
            yield HRS(state.height, max(state.proposal.round, 0), Step.PROPOSE)


def _awaits_power(blocks: ChainObservation) -> bool:
    """Return True if the voting power matters at this height, and a large validator set has yet to arrive."""
    return blocks.is_provisional and blocks.newest < blocks.height


def _latest_due_vote(state: RoundState, power: _Power) -> HRS:
    """Return the latest vote that this key should have cast in the current round, or `NEVER` if there is none.

    A vote is due once any validator has cast it. If the chain needs this key, a prevote is due as soon as the node
    reaches that step.
    """
    due = [hrs for hrs in _votes_matching(_ANY_VOTE, state) if hrs.round == state.round]
    if power.is_needed and state.step == _PREVOTE_STEP:
        due.append(HRS(state.height, max(state.round, 0), Step.PREVOTE))
    return max(due, default=NEVER)


def _votes_matching(pattern: re.Pattern[bytes], state: RoundState) -> Iterator[HRS]:
    """Yield the HRS of each round and step at the node's height in which some vote's text matches `pattern`."""
    for votes in state.votes:
        for step, texts in ((Step.PREVOTE, votes.prevotes), (Step.PRECOMMIT, votes.precommits)):
            if pattern.search(memoryview(texts)):
                yield HRS(state.height, max(votes.round, 0), step)


def _proposer(state: RoundState) -> str | None:
    """Return the address of the proposal's author, or None if it is missing or has an unknown format.

    From 6.5, Sei's validator set names a proposer that its consensus ignores, so the proposal takes precedence.
    """
    if state.proposal and state.proposal.proposer_address:
        address = state.proposal.proposer_address
    elif state.validators and state.validators.proposer:
        address = state.validators.proposer.address
    else:
        return None
    match = _ADDRESS.fullmatch(memoryview(address))
    return match[1].decode() if match else None


def _is_understood(state: RoundState) -> bool:
    """Return True if the author of every vote and of the proposal can be identified.

    The last commit is checked too, so that an unknown format is noticed even if the current height has no votes yet.
    """
    arrays: list[Raw] = [texts for votes in state.votes for texts in (votes.prevotes, votes.precommits)]
    if state.last_commit is not None and state.last_commit.votes != Raw(b"null"):
        arrays.append(state.last_commit.votes)
    has_proposer = state.proposal is None or bool(_proposer(state))
    return has_proposer and all(_KNOWN_VOTES.fullmatch(memoryview(texts)) for texts in arrays)


def pack(observed: ChainObservation) -> bytes:
    """Encode an observation of a relay's node for the replicas.

    The current time is included so that an unchanged observation still has new bytes, since replicas ignore a repeat.
    """
    fields = {name: getattr(observed, name) for name in _RelayReport.__struct_fields__}
    return encode(fields | {"made": observed.made or 0.0, "needs_key": bool(observed.needs_key), "at": time.time()})


def unpack(data: bytes) -> ChainObservation | None:
    """Decode an observation from a relay, or return None if it is invalid."""
    try:
        report = json_text.unpack(_REPORT, data)
    except ValueError:
        return None
    fields = asdict(report)
    fields["made"] = report.made or None
    return ChainObservation(**fields, is_own=True)
