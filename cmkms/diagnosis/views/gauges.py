"""The Prometheus gauges that are derived from a status at each scrape. docs/reference/METRICS.md lists them."""

import platform
import time
from collections.abc import Iterator
from typing import Final

from prometheus_client import Metric

from cmkms.common.steps import Steps
from cmkms.monitoring.chain_status import ChainStatus, GuardState
from cmkms.monitoring.events import ConnectionPhase
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.times import unix
from cmkms.problems.host import DiskFull, DiskUnwritable
from cmkms.problems.network import RelayRejects
from cmkms.problems.signing import ReachesNoNode

_GAUGES: Final = {
    "cmkms_build_info": "Always 1, labeled with the cmkms and Python versions.",
    "cmkms_maintenance_until_seconds": "Unix time at which the maintenance window ends; 0 if there is none.",
    "cmkms_disk_ok": "0 if the disk that holds the home is nearly full or cannot be written.",
    "cmkms_raft_is_leader": "1 if this replica is the leader.",
    "cmkms_raft_has_leader": "1 if this replica knows of a current leader.",
    "cmkms_raft_term": "Current Raft term, which increases with every election attempt.",
    "cmkms_raft_peers_connected": "Number of peers connected to this replica.",
    "cmkms_lease_remaining_seconds": "Time remaining on the leader lease.",
    "cmkms_last_signed_height": "Height of the last signature; 0 before the first.",
    "cmkms_last_signed_round": "Round of the last signature.",
    "cmkms_last_signed_step": "Step of the last signature (1 proposal, 2 prevote, 3 precommit); 0 before the first.",
    "cmkms_heights_missed": "Number of the last 100 heights at which this validator's precommit was missing or late.",
    "cmkms_missing_blocks": (
        "Blocks missed so far, by the latest cause, while the validator is missing blocks; otherwise absent."
    ),
    "cmkms_missing_blocks_seconds": "Time since the first of those blocks was missed; otherwise absent.",
    "cmkms_verdict": "Always 1, labeled with the headline of `cmkms status` and the code of its main problem.",
    "cmkms_inclusion": "Always 1, labeled with what is known about the votes reaching the chain.",
    "cmkms_signing_overdue": "1 if no new height has been signed for several blocks, although a vote may be due.",
    "cmkms_warning": "1 for each problem that needs attention although the replicas are healthy; otherwise absent.",
    "cmkms_vote_stage_seconds": "Time that a typical recent vote spent in each stage.",
    "cmkms_node_round_trip_seconds": "Round-trip time between the node and the replica that serves it.",
    "cmkms_node_last_requested_height": "Height of the node's last sign request to any replica.",
    "cmkms_node_faulty": "1 if this one of several nodes could not take over from another; otherwise absent.",
    "cmkms_peer_round_trip_seconds": "Round-trip time to the peer.",
    "cmkms_vote_held": "1 while the cluster cannot sign and a vote is on hold for a known cause; otherwise absent.",
    "cmkms_rpc_up": "1 if the RPC endpoint responds and keeps up with the chain.",
    "cmkms_slashing_missed": "Blocks that this validator missed in the chain's slashing window.",
    "cmkms_slashing_may_miss": (
        "Maximum number of blocks that this validator can miss per slashing window without being jailed."
    ),
    "cmkms_slashing_misses_left": "Additional blocks that this validator can miss without being jailed.",
    "cmkms_jailed": "1 if this validator is jailed or tombstoned; absent if RPC does not report it.",
    "cmkms_jailed_until_seconds": (
        "Unix time from which this validator can unjail; 0 if it is not jailed or can never unjail."
    ),
    "cmkms_tombstoned": "1 if this validator has been tombstoned (permanently removed for double-signing).",
    "cmkms_on_chain_timestamp_seconds": "Unix time at which the on-chain statistics were last read.",
    "cmkms_in_validator_set": "1 if this validator is in the validator set; absent if RPC does not report it.",
    "cmkms_activated": "1 if this replica's guard has been activated.",
    "cmkms_guard_armed": "1 if the guard is active; 0 if it is inactive, disabled or unusable.",
    "cmkms_fuse_tripped": "1 if the guard has been disabled after a fault.",
    "cmkms_key_sound": "1 if this replica's consensus key can sign and has no warning, such as a failing renewal.",
    "cmkms_can_sign": "1 if the cluster can sign for this chain, as far as this replica can tell, as for `/readyz`.",
    "cmkms_another_signer": "1 if another signer is using the key, or is connected to a node that no replica serves.",
    "cmkms_heights_voted_nil": "Consecutive heights, up to the latest, at which the node voted nil.",
    "cmkms_spare_replicas": (
        "Fault tolerance: how many more replicas can fail, in any combination, before signing stops."
    ),
    "cmkms_guards_answering": "Number of guards that are ready, as far as this replica can tell.",
    "cmkms_guards_needed": "Quorum size: the number of guards needed for a signature.",
    "cmkms_privval_connected": "1 if this replica is serving the node at this address.",
    "cmkms_privval_relay_asks": "1 if the node's relay prefers this replica; absent if there is no relay.",
    "cmkms_peer_connected": "1 if the peer is connected to this replica.",
    "cmkms_peer_guard_armed": "1 if the peer is connected and its guard is active.",
    "cmkms_peer_guard_height": "Last reported height of the peer's guard; 0 if unknown.",
}


def status_gauges(status: NodeStatus) -> Steps[list[Metric]]:
    """Return every gauge. One whose value is unknown has no sample."""
    gauges = {name: Metric(name, meaning, "gauge") for name, meaning in _GAUGES.items()}
    for name, labels, value in _gauges(status):
        if value is not None:
            gauges[name].add_sample(name, labels, value)
        yield
    return [*gauges.values()]


def _on_chain_gauges(report: OnChain) -> Iterator[tuple[str, float]]:
    """Yield only the values that the report contains, so that a failing node does not produce healthy values."""
    if report.window:
        yield "cmkms_slashing_missed", report.missed
        yield "cmkms_slashing_may_miss", report.may_miss
        yield "cmkms_slashing_misses_left", report.misses_left
    if report.has_record:
        yield "cmkms_jailed", report.is_jailed
        yield "cmkms_jailed_until_seconds", unix(report.jailed_until) or 0
        yield "cmkms_tombstoned", report.is_tombstoned
    if report.shows_set:
        yield "cmkms_in_validator_set", not report.is_outside
    if report.is_current:
        yield "cmkms_on_chain_timestamp_seconds", unix(report.observed_at) or 0


def _inclusion_gauges(chain: ChainStatus, labels: dict[str, str]) -> Iterator[tuple[str, dict[str, str], float | None]]:
    """Yield the gauges that show why votes are not reaching the chain, and whether the replica can see the chain."""
    if chain.missing is not None:
        yield "cmkms_missing_blocks", labels | {"cause": chain.missing.cause}, chain.missing.blocks
        yield "cmkms_missing_blocks_seconds", labels, abs(time.time() - (unix(chain.missing.since) or 0))
    yield "cmkms_inclusion", labels | {"state": chain.inclusion.state}, 1
    yield "cmkms_signing_overdue", labels, chain.inclusion.is_overdue
    yield from (
        ("cmkms_vote_stage_seconds", labels | {"stage": stage}, spent) for stage, spent in chain.timeline.items()
    )
    for node in chain.nodes:
        if any(link.address == node.address for link in chain.connections):
            yield "cmkms_node_round_trip_seconds", labels | {"addr": node.address}, node.round_trip_seconds
            yield "cmkms_node_last_requested_height", labels | {"addr": node.address}, node.last_height
        if node.fault and not chain.is_on_standby:
            yield "cmkms_node_faulty", labels | {"addr": node.address, "reason": node.fault}, 1
    if chain.held is not None:
        yield "cmkms_vote_held", labels | {"cause": chain.held}, 1
    for endpoint in chain.rpc:
        yield "cmkms_rpc_up", labels | {"endpoint": endpoint.name}, endpoint.is_up


def _warning_codes(status: NodeStatus, chain: ChainStatus) -> Iterator[str]:
    yield from chain.warnings
    # One replica without a node leaves the fault tolerance unchanged, so no other metric would show it.
    reaches_no_node = any(member.node for member in chain.participants if member.replica == status.id)
    if reaches_no_node and RelayRejects.code not in chain.warnings:
        yield ReachesNoNode.code


def _gauges(status: NodeStatus) -> Iterator[tuple[str, dict[str, str], float | None]]:
    yield "cmkms_build_info", {"version": status.version, "python": platform.python_version()}, 1
    yield "cmkms_maintenance_until_seconds", {}, unix(status.maintenance) or 0
    has_disk_problem = any(problem.code in {DiskFull.code, DiskUnwritable.code} for problem in status.problems)
    yield "cmkms_disk_ok", {}, not has_disk_problem
    yield "cmkms_raft_is_leader", {}, status.is_leader
    yield "cmkms_raft_has_leader", {}, bool(status.leader_id)
    yield "cmkms_raft_term", {}, status.term
    yield "cmkms_raft_peers_connected", {}, sum(peer.connected for peer in status.peers)
    yield "cmkms_lease_remaining_seconds", {}, status.lease.remaining_seconds if status.lease else 0
    for peer in status.peers:
        yield "cmkms_peer_connected", {"peer": peer.id}, peer.connected
        yield "cmkms_peer_round_trip_seconds", {"peer": peer.id}, peer.round_trip_seconds
    peer_guards = {(peer.id, guard.chain_id): guard for peer in status.peers for guard in peer.guards}
    replica_ids = [replica.id for replica in status.replicas]
    for chain in status.chains:
        labels: dict[str, str] = {"chain_id": chain.chain_id}
        last = chain.last_signed
        yield "cmkms_verdict", labels | {"outcome": chain.verdict.outcome, "code": chain.verdict.code}, 1
        yield "cmkms_last_signed_height", labels, last.height if last else 0
        yield "cmkms_last_signed_round", labels, last.round if last else 0
        yield "cmkms_last_signed_step", labels, last.step if last else 0
        yield "cmkms_heights_missed", labels, chain.heights_missed
        yield from _inclusion_gauges(chain, labels)
        yield from (("cmkms_warning", labels | {"code": code}, 1) for code in _warning_codes(status, chain))
        yield "cmkms_heights_voted_nil", labels, chain.nil_heights
        for name, value in _on_chain_gauges(chain.on_chain) if chain.on_chain else ():
            yield name, labels, value
        yield "cmkms_activated", labels, chain.guard.state not in {GuardState.NOT_ACTIVATED, GuardState.ACTIVATING}
        yield "cmkms_guard_armed", labels, chain.guard.state == GuardState.ACTIVE
        yield "cmkms_fuse_tripped", labels, chain.guard.fuse is not None
        yield "cmkms_key_sound", labels, not chain.key_notice
        yield "cmkms_can_sign", labels, chain.can_sign
        yield "cmkms_another_signer", labels, chain.verdict.is_danger
        yield "cmkms_spare_replicas", labels, chain.spare
        yield "cmkms_guards_answering", labels, sum(not member.guard for member in chain.participants)
        yield "cmkms_guards_needed", labels, chain.needed
        for node in chain.connections:
            yield "cmkms_privval_connected", labels | {"addr": node.address}, node.state == ConnectionPhase.CONNECTED
            if node.relay:
                for replica in replica_ids:
                    per_replica = labels | {"addr": node.address, "replica": replica}
                    yield "cmkms_privval_relay_asks", per_replica, replica == node.relay
        for peer in status.peers:
            guard = peer_guards.get((peer.id, chain.chain_id))
            armed = peer.connected and guard is not None and guard.state == GuardState.ACTIVE
            yield "cmkms_peer_guard_armed", labels | {"peer": peer.id}, armed
            yield "cmkms_peer_guard_height", labels | {"peer": peer.id}, guard.height if guard else 0
