"""Gather a key's findings: what keeps it from signing, the state of its guard, and its signed and missed votes."""

from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from typing import Final
from weakref import WeakKeyDictionary

from msgspec.structs import asdict, replace

from cmkms.common.reports import Stage
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.names import ChainId
from cmkms.diagnosis.findings import Findings
from cmkms.diagnosis.status.inclusion import Observations, evaluate_inclusion, unchecked
from cmkms.diagnosis.status.nodes import last_votes, lock_problem, node_statuses, without_lost_races
from cmkms.diagnosis.status.obstacles import ChainView, find_obstacles
from cmkms.diagnosis.status.patterns import do_others_miss_too, persistent_refusal, typical_timeline
from cmkms.diagnosis.status.peers import explain_absence
from cmkms.diagnosis.status.proof import canceled_confirmation, operator_task, proof_evidence
from cmkms.diagnosis.status.restart import restart_risks
from cmkms.diagnosis.status.spare_nodes import relay_problems, shared_addresses, spare_node_problems, with_faults
from cmkms.monitoring.chain_status import (
    ChainStatus,
    Inclusion,
    InclusionState,
    LastSigned,
    PubKey,
    RpcStatus,
    ValidatorNode,
)
from cmkms.monitoring.miss_causes import grace_seconds
from cmkms.monitoring.node_votes import Absence
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.timeline import LATE_SECONDS, CompletedRequest, describe_stages
from cmkms.monitoring.times import rfc3339, short_duration
from cmkms.monitoring.verdict import NO_VERDICT
from cmkms.nodes.rpc.schedule import Pace
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.problems import Problem, text_of
from cmkms.problems.host import NeededKeyLacksSentry, NoBlockSource, OnlyOwnNodes
from cmkms.problems.inclusion import MissesShared, ProposalsLost, SpareNodeFails, VotesSlow
from cmkms.problems.signing import NodeGaveUp
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_guard_starting, key_notice, rpc_problems, situation
from cmkms.replica.membership.history import roster_status
from cmkms.replica.ports import Environment

_SHOWN_RUNS: Final = 5
_OVERDUE_BLOCKS: Final = 7
_OVERDUE_SECONDS: Final = 35.0
"""How long signing may pause. This leaves Prometheus time to page within ten blocks or a minute."""
_LOST_PROPOSALS: Final = 2
"""Consecutive lost proposals that cause a warning. Any round can fail by chance."""


class ChainStatuses:
    """Combines a chain's state with its nodes' recent requests."""

    def __init__(self, recent: RecentActivity, environment: Environment) -> None:
        self._recent = recent
        self._environment = environment
        self._clock = environment.clock
        self._excused_at = WeakKeyDictionary[OpenKey, float]()
        """When each chain was last known to need no vote from this cluster."""

    def find(
        self,
        key: OpenKey,
        on_chain: OnChain | None,
        *,
        unloaded_key: Problem | None = None,
        is_on_standby: bool = False,
    ) -> Findings:
        """Return a key's facts and problems. `ChainView` explains the keyword arguments."""
        recent = self._recent
        blocks = recent.blocks[key.chain_id]
        view = replace(self._view(key, on_chain), unloaded_key=unloaded_key, is_on_standby=is_on_standby)
        timeline = typical_timeline(recent.evidence(key.chain_id))
        if slow_votes := _slow_votes(timeline, blocks.block_seconds):
            view = replace(view, nil_heights=0)  # A slow signer makes a healthy node vote nil.
        if is_on_standby:
            view = replace(view, missing=None)
            self._excused_at[key] = self._clock()

        found = find_obstacles(self._facts(key, on_chain), view)
        task = None
        if found.obstacle is None and not is_on_standby:
            task = operator_task(key, view, recent.requests.abandoned(key.chain_id), self._clock())
        inclusion = self._inclusion(key, view, on_chain)
        if (task and task.code == NodeGaveUp.code) or view.unanswered_seconds > _OVERDUE_SECONDS:
            inclusion = replace(inclusion, is_overdue=True)  # A signature that no node received does not count.
        # A node that ignores every replica is a mere warning only while it is not a sign of another signer.
        nodes, faults = self._nodes(key, view, silent_node="" if found.danger else found.chain.elsewhere)
        lock_notice = lock_problem(nodes, is_key_needed=key.outlook.chain_needs_key) if key.nodes.has_several else None
        chain = replace(
            found.chain,
            inclusion=inclusion,
            nodes=nodes,
            timeline=timeline,
            restart_risks=restart_risks(key, nodes),
            lock_notice=text_of(lock_notice),
        )
        shared = shared_addresses(nodes, recent.directory.ids_by_replica(key.chain_id, key.files.member_id))
        warnings = (*faults, *relay_problems(view.nodes, nodes), *shared, *self._warnings(key, view, slow_votes))
        return replace(
            found, chain=chain, task=task, warnings=warnings, sentries=rpc_problems(key), key_notice=key_notice(key)
        )

    def _facts(self, key: OpenKey, on_chain: OnChain | None) -> ChainStatus:
        """Return the part of a key's status that involves no judgment."""
        blocks = self._recent.blocks[key.chain_id]
        signed = self._recent.requests.last_signed(key.chain_id)
        missed, counted = blocks.tally(on_chain)
        return ChainStatus(
            chain_id=key.chain_id,
            address=key.address,
            pub_key=PubKey(key.consensus_key.type_name, b64encode(key.pub_key).decode()),
            guard=replace(guard_status(key.guard, key.filters), reason=text_of(key.guards.note)),
            verdict=NO_VERDICT,
            last_signed=_last_signed(key),
            signed_at="" if signed is None else rfc3339(signed.unix_time),
            heights_missed=missed,
            heights_counted=counted,
            misses=tuple(blocks.runs[-_SHOWN_RUNS:]),
            nil_heights=blocks.nil_heights,
            on_chain=on_chain,
            rpc=tuple(RpcStatus(name, _is_up(key, name, report)) for name, report in key.rpc.reports.items()),
            awaits_block=is_guard_starting(key) and key.nodes.is_served,
            roster=None if key.roster is None else roster_status(key.roster, key.roster_change.proofs[-1:]),
            proof=proof_evidence(key, self._environment),
        )

    def _view(self, key: OpenKey, on_chain: OnChain | None) -> ChainView:
        recent = self._recent
        chain_id = key.chain_id
        blocks = recent.blocks[chain_id]
        nodes = key.nodes.by_replica
        cluster = situation(key)
        participants = tuple(explain_absence(member, recent) for member in cluster.participants)
        missing = blocks.missing(self._clock())
        if missing and do_others_miss_too(blocks, missing, on_chain):
            missing = None  # That is only a warning.
        return ChainView(
            **asdict(replace(cluster, participants=participants)),
            nodes=nodes,
            newest_signed=on_chain.newest_signed if on_chain else None,
            signed_elsewhere=key.on_chain.signed_elsewhere,
            rivals=key.conflicting_cluster.foreign_peers,
            chain_id=chain_id,
            skipped=key.skipped_heights.skip_problem,
            refused=persistent_refusal(without_lost_races(recent.requests.of(chain_id), nodes), self._clock()),
            unanswered_seconds=recent.requests.unanswered_seconds(chain_id),
            nil_heights=blocks.nil_heights,
            standing=on_chain or OnChain(),
            awaits_cut_over=_awaits_cut_over(key),
            stall=recent.stall(chain_id),
            missing=missing,
            was_reset=blocks.was_reset,
            has_several_nodes=key.nodes.has_several,
        )

    def _nodes(
        self, key: OpenKey, view: ChainView, silent_node: str
    ) -> tuple[tuple[ValidatorNode, ...], list[SpareNodeFails]]:
        """Return each node's status, and the problem of each one that could not take over from another."""
        recent = self._recent
        chain_id = key.chain_id
        up_to_date = recent.requests.voting_nodes(chain_id)
        absences = {
            address: self._absence(chain_id, address, has_current_vote=address in up_to_date)
            for address in recent.directory.nodes(chain_id)
        }
        outdone = {address for address, absence in absences.items() if absence.weakness}
        nodes = node_statuses(
            view.nodes,
            recent.nodes.links[chain_id],
            recent.nodes.heights[chain_id],
            up_to_date - outdone,
            recent.directory.ids(chain_id),
        )
        faults = [*spare_node_problems(view.nodes, nodes, absences, silent_node)]
        return with_faults(nodes, faults), faults

    def _absence(self, chain_id: ChainId, address: str, *, has_current_vote: bool) -> Absence:
        nodes = self._recent.nodes
        absence = nodes.votes[chain_id].absence_of(address, self._clock(), has_current_vote=has_current_vote)
        return absence._replace(restarts=nodes.restarts[chain_id].count(address, self._clock()))

    def _inclusion(self, key: OpenKey, view: ChainView, report: OnChain | None) -> Inclusion:
        """Return what is known about the votes reaching the chain, and whether they are overdue."""
        now = self._clock()
        blocks = self._recent.blocks[key.chain_id]
        if key.config.rpc:
            inclusion = evaluate_inclusion(self._observations(key, view, report), now)
        else:
            signed = self._recent.requests.last_signed(key.chain_id)
            inclusion = unchecked(signed.when if signed else None, now)
        if inclusion.state == InclusionState.NOT_DUE or not key.is_active:
            self._excused_at[key] = now
        # Count from the last new height that was signed, or from the last time that no vote was due.
        idle_since = max(blocks.advanced_at, self._excused_at.get(key, key.opened_at))
        max_idle_seconds = max(_OVERDUE_BLOCKS * blocks.block_seconds, _OVERDUE_SECONDS)
        return replace(inclusion, is_overdue=now - idle_since > max_idle_seconds)

    def _observations(self, key: OpenKey, view: ChainView, report: OnChain | None) -> Observations:
        blocks = self._recent.blocks[key.chain_id]
        requests = self._recent.requests.of(key.chain_id)
        tip = report.height if report else None
        return Observations(
            blocks,
            report,
            standstills=[standstill for standstill in key.rpc.standstills.values() if standstill.tip == tip],
            last_votes=last_votes(requests),
            own_node_count=len(key.config.validator_addrs) + len(key.config.rpc),
            max_age=Pace(blocks.block_seconds, len(self._recent.blocks)).max_age,
            signed_at=_signing_times(key, requests),
            name_node=view.name_node,
        )

    def _warnings(self, key: OpenKey, view: ChainView, slow_votes: Problem | None) -> Iterator[Problem]:
        if canceled := canceled_confirmation(key, self._recent.requests):
            yield canceled
        blocks = self._recent.blocks[key.chain_id]
        lost = blocks.lost_proposals
        if len(lost) >= _LOST_PROPOSALS and max(lost) > blocks.maintained_through:
            yield ProposalsLost(len(lost), max(lost))
        # The view leaves out the misses that the other validators share.
        if view.missing is None and (shared := blocks.missing(self._clock())):
            yield MissesShared(shared.extent(None))
        if slow_votes:
            yield slow_votes
        if key.lacks_needed_sentry:
            yield NeededKeyLacksSentry()
        elif key.rpc.are_all_own:
            yield OnlyOwnNodes()
        if key.lacks_block_source:
            yield NoBlockSource()


def _slow_votes(timeline: Mapping[Stage, float], block_seconds: float) -> Problem | None:
    total = sum(timeline.values())
    if total < min(grace_seconds(block_seconds), LATE_SECONDS):
        return None
    return VotesSlow(short_duration(total), describe_stages(timeline))


def _signing_times(key: OpenKey, requests: Sequence[CompletedRequest]) -> dict[int, float]:
    """Return the monotonic time of the last signature at each recent height."""
    times = {request.event.height: request.when for request in requests if request.event.is_signed}
    if key.signatures.last is not None:
        times.setdefault(key.signatures.last.hrs.height, key.opened_at)  # A restarted replica has seen no request.
    return times


def _last_signed(key: OpenKey) -> LastSigned | None:
    issued = key.signatures.last
    if issued is None or issued.sign_bytes is None or issued.signature is None:
        return None
    hrs = issued.hrs
    signature = b64encode(issued.signature).decode()
    return LastSigned(hrs.height, hrs.round, int(hrs.step), signature, issued.sign_bytes.hex().upper())


def _is_up(key: OpenKey, name: str, report: OnChain) -> bool:
    if report.is_current:
        return name not in key.on_chain.unreliable
    # An endpoint whose last block is old is not at fault if our own votes have stopped there too.
    signed_height = key.signatures.last.hrs.height if key.signatures.last else 0
    return report.is_behind and 0 < signed_height <= report.height + MAX_LAG_BLOCKS


def _awaits_cut_over(key: OpenKey) -> bool:
    """Return True if every guard is still unbound, so that the old signer is expected to be signing.

    This is False on a new replica that has yet to join, because the signer that it sees on chain may be its own
    cluster.
    """
    if key.is_active or key.guard.joins:
        return False
    unbound = [guard for guard in key.guards.all.values() if guard.report.phase is GuardPhase.UNBOUND]
    return len(unbound) >= len(key.guards.others.members)
