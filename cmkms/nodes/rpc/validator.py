"""Read a validator's on-chain status: its signatures in recent blocks, its missed blocks and whether it is jailed."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.monitoring.on_chain import Block, OnChain
from cmkms.monitoring.times import duration, rfc3339, unix
from cmkms.nodes.rpc import slashing
from cmkms.nodes.rpc.blocks import BlockReader, Precommit
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.replies import SyncInfo
from cmkms.problems import Problem
from cmkms.problems.network import NodeCatchingUp, NodeHasNoRecentBlock

MAX_LAG_BLOCKS: Final = 5
"""How far a node may lag behind the validator's last vote before its validator set counts as out of date."""
_BEHIND_SECONDS: Final = 120.0
"""A node counts as behind if its latest block is older than this. Most chains produce a block every few seconds."""
_PARAMS_SECONDS: Final = 60.0
"""How long the slashing parameters are cached. They change only through governance proposals."""


class Reading(NamedTuple):
    """The result of one poll. `precommits` holds the validator's precommits from recent blocks, newest first."""

    report: OnChain
    precommits: tuple[Precommit, ...] = ()


class ValidatorReader:
    """Polls one node about one key, caching immutable data so that polling on every block stays cheap."""

    def __init__(self, node: NodeRpc, key_id: KeyId, address: str) -> None:
        self._node = node
        self._key_id = key_id
        self._address = address.upper()
        self._blocks = BlockReader(node, self._address)
        self._params = slashing.Params(0, 0)
        self._params_expire_at = -math.inf

    @property
    def blocks(self) -> Mapping[int, Block]:
        """The recent blocks that the polls have read."""
        return self._blocks.blocks

    def read(self) -> Reading:
        """Poll the node. A failure is reported in `OnChain.trouble` rather than raised."""
        try:
            return self._read()
        except RpcError as error:
            return Reading(OnChain(trouble=str(error)))

    def _read(self) -> Reading:
        node, status = self._node, self._node.status()
        network, sync, observed_at = status.node_info.network, status.sync_info, rfc3339(time.time())
        if not signs_for(self._key_id, network):
            other = node.endpoint.quote(network)
            raise RpcError(f"{node.name} is on chain {other}, not {chain_of(self._key_id)}; correct `rpc`")
        height = sync.latest_block_height
        if (height or sync.catching_up) and (reason := lag_of(sync)):
            return Reading(OnChain(height, trouble=f"{node.name} is not up to date: {reason}", is_behind=True))
        signed, precommits = self._blocks.read_latest(network, height)
        report = OnChain(height, signed, observed_at=observed_at)
        # A proxy may allow only some calls, and the blocks are worth reporting even if these fail.
        try:
            report = replace(report, is_outside=not signed and self._address not in node.powers())
        except RpcError as error:
            report = replace(report, incomplete=str(error))
        try:
            report = self._with_slashing(report, unix(sync.latest_block_time) or time.time())
        except RpcError as error:
            report = replace(report, incomplete=str(error))
        self._blocks.find_misses(network, height, is_outside=report.is_outside)
        return Reading(report, precommits)

    def _with_slashing(self, report: OnChain, block_time: float) -> OnChain:
        address = bytes.fromhex(self._address)
        info = slashing.read_signing_info(self._node, address)
        if info is not None and time.monotonic() >= self._params_expire_at:
            self._params = slashing.read_params(self._node)
            self._params_expire_at = time.monotonic() + _PARAMS_SECONDS
        # The validator set changes two blocks after a jailing, so the signing info shows it first.
        is_serving_time = info is not None and (info.is_tombstoned or info.jailed_until > block_time)
        may_be_outside = report.is_outside or bool(report.incomplete)
        is_jailed = is_serving_time or (may_be_outside and slashing.is_jailed(self._node, address))
        if info is None:
            return replace(report, is_jailed=is_jailed)
        can_unjail = is_jailed and info.jailed_until and not info.is_tombstoned
        return replace(
            report,
            missed=info.missed,
            window=self._params.window,
            may_miss=self._params.may_miss,
            is_jailed=is_jailed,
            jailed_until=rfc3339(info.jailed_until) if can_unjail else "",
            is_tombstoned=info.is_tombstoned,
        )


def lag_of(sync: SyncInfo) -> Problem | None:
    """Return the reason a node appears to be behind, judging by this host's clock, or None if it is current."""
    if sync.catching_up:
        return NodeCatchingUp()
    newest = unix(sync.latest_block_time)
    age = 0.0 if newest is None else time.time() - newest
    return NodeHasNoRecentBlock(duration(age)) if age > _BEHIND_SECONDS else None
