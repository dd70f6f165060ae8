"""Read a validator's on-chain status: its signatures in recent blocks, its missed blocks and whether it is jailed."""

import math
import time
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.monitoring.on_chain import OnChain, Tip
from cmkms.monitoring.times import duration, rfc3339, unix
from cmkms.nodes.rpc import slashing
from cmkms.nodes.rpc.block_reader import BlockReader, Blocks, Precommit
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.power_cache import LARGE_SET
from cmkms.nodes.rpc.replies import SyncInfo
from cmkms.nodes.rpc.schedule import Poll
from cmkms.problems import Hinted, Problem, problem_of
from cmkms.problems.network import NodeCatchingUp, NodeHasNoRecentBlock

MAX_LAG_BLOCKS: Final = 5
"""How far a node may lag behind the validator's last vote before its validator set counts as out of date."""
_BEHIND_SECONDS: Final = 120.0
"""A node counts as behind if its latest block is older than this. Most chains produce a block every few seconds."""
_MIN_CLOCK_ERROR_SECONDS: Final = 60.0
"""A block carries the time of the previous commit, so a smaller difference says nothing about this host's clock."""
_PARAMS_SECONDS: Final = 60.0
"""How long the slashing parameters are cached. They change only through governance proposals."""
_STATISTICS_SECONDS: Final = 5.0
"""How long the statistics of a validator that is voting are reused."""


class Reading(NamedTuple):
    """The result of one poll. `precommits` holds the validator's precommits from recent blocks, newest first."""

    report: OnChain
    precommits: tuple[Precommit, ...] = ()


class _ClockCheck:
    """Tells a clock that is ahead from a halted chain, by how old the blocks already look when they first appear."""

    def __init__(self) -> None:
        self._height = 0
        self._asked_at = -math.inf
        self._lead_seconds = 0.0

    def measure(self, sync: SyncInfo, asked_at: float) -> int:
        """Return by how many seconds this host's clock is at least ahead, if that alone makes the node look behind.

        Otherwise, return 0. `asked_at` is the monotonic time at which `sync` was requested.
        """
        age = _age(sync)
        if sync.latest_block_height > self._height:
            # The node did not have this block at the previous poll, so the block cannot be much older than that poll.
            # Any age beyond that is due to our clock.
            since_previous_poll = time.monotonic() - self._asked_at
            self._lead_seconds = age - since_previous_poll
        self._height = sync.latest_block_height
        self._asked_at = asked_at
        if sync.catching_up or self._lead_seconds < _MIN_CLOCK_ERROR_SECONDS:
            return 0
        looks_behind = age > _BEHIND_SECONDS
        is_really_behind = age - self._lead_seconds > _BEHIND_SECONDS
        return int(self._lead_seconds) if looks_behind and not is_really_behind else 0


class ValidatorReader:
    """Polls one node about one key, caching immutable data so that polling on every block stays cheap."""

    def __init__(self, node: NodeRpc, key_id: KeyId, address: str) -> None:
        self._node = node
        self._key_id = key_id
        self._address = address.upper()
        self.blocks: Final = BlockReader(node, self._address)
        self.node_address: str | None = None
        """The validator address that the node last reported as its own."""
        self.failure: Problem | None = None
        """Why the last poll got no usable response. Its report has the same as text."""
        self._last_report = OnChain()
        self._statistics_read_at = -math.inf
        self._params = slashing.Params(0, 0)
        self._params_expire_at = -math.inf
        self._clock_check = _ClockCheck()
        self._last_finished_jail_time = 0
        """The end of the last jail time after which the validator was seen in the set."""

    def read(self, poll: Poll = Poll.THOROUGH, voted: int = 0) -> Reading:
        """Poll the node. `voted` is the height of our last vote. A failure is reported in `OnChain.trouble`."""
        try:
            reading = self._read(poll, voted)
        except RpcError as error:
            reading = Reading(OnChain(trouble=str(error)))
            self.failure = problem_of(error)
        else:
            self.failure = None
        has_advanced = reading.report.height > self._last_report.height
        if reading.report.trouble or not has_advanced:
            self._node.endpoint.disconnect()  # A new connection may reach a better backend of a load balancer.
        self._last_report = reading.report
        return reading

    def read_blocks(self, report: OnChain) -> Blocks:
        """Return the recent blocks up to the last poll, which produced `report`, or none if it failed."""
        return Blocks({}, {}) if report.trouble else self.blocks.find_misses(is_outside=report.is_outside)

    def _read(self, poll: Poll, voted: int) -> Reading:
        """Read the node's status and latest commits and, unless the last ones can be reused, the statistics."""
        node = self._node
        asked_at = time.monotonic()
        status = node.status()
        network = status.node_info.network
        sync = status.sync_info
        observed_at = rfc3339(time.time())
        require_chain(node, network, self._key_id)
        self.node_address = status.validator_address
        height = sync.latest_block_height
        clock_ahead = self._clock_check.measure(sync, asked_at)
        block_time = unix(sync.latest_block_time)
        block_time_text = "" if block_time is None else rfc3339(block_time)

        has_started = height > 0 or sync.catching_up
        lag = lag_of(sync) if has_started and not clock_ahead else None
        if lag:
            trouble = f"{node.name} is not up to date: {lag}"
            return Reading(OnChain(height, trouble=trouble, is_behind=True, block_time=block_time_text))

        # If the block of our last vote is already committed, the chain has advanced since our turn began. Stay one
        # block back, because the next replica reads the newer commit in any case.
        is_vote_committed = height > 0 and height == voted
        tip = height - 1 if poll is Poll.TURN and is_vote_committed else height
        signed_height, precommits = self.blocks.read_latest(network, Tip(tip, block_time), poll)
        is_signing_steadily = self._last_report.signed > 0 and signed_height >= tip - 1
        are_statistics_fresh = asked_at < self._statistics_read_at + _STATISTICS_SECONDS
        reuses_statistics = poll is Poll.TURN and is_signing_steadily and are_statistics_fresh
        report = replace(
            self._last_report if reuses_statistics else OnChain(),
            height=height,
            signed=signed_height,
            observed_at=observed_at,
            clock_ahead=clock_ahead,
            block_time=block_time_text,
        )
        if reuses_statistics:
            return Reading(report, precommits)
        self._statistics_read_at = asked_at
        report = self._with_set_membership(report, tip, poll)
        report = self._with_slashing(report, block_time or time.time())
        return Reading(report, precommits)

    def _with_set_membership(self, report: OnChain, tip: int, poll: Poll) -> OnChain:
        """Add whether the key is outside the validator set. A recent precommit shows that it is not."""
        try:
            is_outside = not report.signed and self._is_outside(tip, poll)
            return replace(report, is_outside=is_outside)
        except RpcError as error:  # A proxy may not allow this call, but the blocks are still worth reporting.
            return replace(report, incomplete=str(error), is_set_unknown=True)

    def _is_outside(self, tip: int, poll: Poll) -> bool:
        """Return True if the key is outside the validator set.

        Except in a thorough poll, the cached set of the previous block is enough if it agrees with the last jail
        status. That saves a request per block while the validator is down or jailed. A large set is too expensive to
        read for every block, so the cached one is also enough to show that the key is still outside it.
        """
        if Poll.THOROUGH not in poll:
            was_member = self.blocks.was_member(tip - 1)
            if was_member is True and not self._last_report.is_jailed:
                return False
            if was_member is False and (self._last_report.is_jailed or self.blocks.validator_count > LARGE_SET):
                return True
        return not self._node.find_members({self._address})

    def _with_slashing(self, report: OnChain, block_time: float) -> OnChain:
        """Add the jail status and missed blocks. A query that fails leaves only its own part of the report unknown."""
        try:
            info = slashing.read_signing_info(self._node, bytes.fromhex(self._address))
        except RpcError as error:
            return replace(report, incomplete=str(error), is_jail_unknown=True)
        try:
            is_jailed = self._track_jailing(report, info, block_time)
        except RpcError as error:
            is_jailed = None
            report = replace(report, incomplete=str(error))
        report = replace(report, is_jailed=bool(is_jailed), is_jail_unknown=is_jailed is None)
        if info is None:
            return report
        try:
            self._refresh_params()
        except RpcError as error:
            report = replace(report, incomplete=str(error))
        shows_unjail_time = is_jailed and info.jailed_until and not info.is_tombstoned
        return replace(
            report,
            missed=info.missed,
            window=self._params.window,
            may_miss=self._params.may_miss,
            jailed_until=rfc3339(info.jailed_until) if shows_unjail_time else "",
            is_tombstoned=info.is_tombstoned,
        )

    def _refresh_params(self) -> None:
        """Read the slashing parameters if the cached ones have expired. Raises `RpcError`."""
        if time.monotonic() >= self._params_expire_at:
            self._params = slashing.read_params(self._node)
            self._params_expire_at = time.monotonic() + _PARAMS_SECONDS

    def _track_jailing(self, report: OnChain, info: slashing.SigningInfo | None, block_time: float) -> bool | None:
        """Return whether the validator is jailed, or None if the chain does not tell.

        The end of the jail time only permits an unjail transaction. The validator stays jailed until the staking module
        says otherwise or, on a chain without one, until it is back in the validator set.
        """
        # The validator set changes two blocks or even an epoch after a jailing, so the signing info shows it first.
        if info is not None and (info.is_tombstoned or info.jailed_until > block_time):
            return True
        was_ever_jailed = info is not None and info.jailed_until > 0
        if report.is_in_set and not was_ever_jailed:
            return False
        staking_flag = slashing.read_jailed_flag(self._node, bytes.fromhex(self._address))
        if staking_flag is not None:
            return staking_flag

        # The staking module has no record of this validator, so go by whether it has returned to the set.
        if info is None:
            return False
        if report.is_in_set:
            self._last_finished_jail_time = info.jailed_until
            return False
        was_seen_in_set_since = info.jailed_until == self._last_finished_jail_time
        has_not_returned = report.is_outside and info.is_idle_since_jailing and not was_seen_in_set_since
        return True if has_not_returned else None


def require_chain(node: NodeRpc, network: str, key_id: KeyId) -> None:
    """Raise `RpcError` unless the key signs for `network`, the chain that the node has reported."""
    if not signs_for(key_id, network):
        other_chain = node.endpoint.quote(network)
        raise RpcError(Hinted(f"{node.name} is on chain {other_chain}, not {chain_of(key_id)}", "correct `rpc`"))


def lag_of(sync: SyncInfo) -> Problem | None:
    """Return the reason a node appears to be behind, judging by this host's clock, or None if it is current."""
    if sync.catching_up:
        return NodeCatchingUp()
    age = _age(sync)
    return NodeHasNoRecentBlock(duration(age)) if age > _BEHIND_SECONDS else None


def _age(sync: SyncInfo) -> float:
    newest = unix(sync.latest_block_time)
    return 0.0 if newest is None else time.time() - newest
