"""Build a key's status: whether it can sign, the state of its guard, and its signed and missed votes."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from typing import Final
from weakref import WeakKeyDictionary

from msgspec.structs import asdict, replace

from cmkms.core.guard.status import GuardPhase
from cmkms.diagnosis.status.inclusion import Observations, evaluate_inclusion, unchecked
from cmkms.diagnosis.status.nodes import lock_problem, node_statuses, spare_node_problems, without_lost_races
from cmkms.diagnosis.status.patterns import is_shared, persistent_refusal, typical_timeline
from cmkms.diagnosis.status.peers import explain_absence
from cmkms.diagnosis.status.proof import operator_task, proof_evidence
from cmkms.diagnosis.status.restart import restart_risks
from cmkms.monitoring.chain_status import ChainStatus, Inclusion, LastSigned, PubKey, RpcStatus
from cmkms.monitoring.health import ChainHealth, Code, evaluate_chain, explained_by
from cmkms.monitoring.miss_causes import grace_seconds
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.summaries import group_by_text
from cmkms.monitoring.timeline import LATE_SECONDS, describe_stages
from cmkms.monitoring.times import rfc3339, short_duration
from cmkms.nodes.rpc.schedule import Pace
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.problems import Problem, text_of
from cmkms.problems.host import OnlyOwnNodes
from cmkms.problems.inclusion import MissesShared, ProposalsLost, VotesSlow
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.membership.history import roster_status
from cmkms.replica.ports import Environment

_SHOWN_RUNS: Final = 5
_OVERDUE_BLOCKS = 7
_OVERDUE_SECONDS = 35.0
"""How long signing may pause. This leaves Prometheus time to page within ten blocks or a minute."""
_LOST_PROPOSALS: Final = 2
"""Consecutive lost proposals that cause a warning. Any round can fail by chance."""


class ChainStatuses:
    """Combines a chain's state with its nodes' recent requests."""

    def __init__(self, recent: RecentActivity, environment: Environment) -> None:
        self._recent = recent
        self._environment = environment
        self._clock = environment.clock
        self._wall = environment.wall
        self._since = WeakKeyDictionary[OpenKey, tuple[bool, float]]()
        """Whether each chain could sign at its last evaluation, and when that last changed."""
        self._excused_at = WeakKeyDictionary[OpenKey, float]()
        """When each chain was last known to need no vote from this cluster."""

    def evaluate(self, key: OpenKey, on_chain: OnChain | None, *, is_slow: bool = False) -> ChainHealth:
        """Evaluate whether the cluster can sign, and whether the nodes are requesting votes that it may sign."""
        recent = self._recent
        name = key.chain_id
        seen = key.nodes
        blocks = recent.blocks[name]
        refused = persistent_refusal(without_lost_races(recent.requests.of(name), seen), self._clock())
        view = key.situation
        missing = blocks.missing(self._clock())
        verdict = evaluate_chain(
            replace(
                view,
                participants=tuple(explain_absence(member, recent) for member in view.participants),
                nodes=seen,
                on_chain=on_chain and on_chain.newest_signed,
                signed_elsewhere=key.on_chain.signed_elsewhere,
                rivals=key.rivals.names,
                chain_id=name,
                skipped=key.skipped_heights.blocking_height,
                refused=refused,
                unanswered_seconds=recent.requests.unanswered_seconds(name),
                nil_heights=0 if is_slow else blocks.nil_heights,  # A slow signer makes a healthy node vote nil.
                standing=on_chain or OnChain(),
                awaits_cut_over=_awaits_cut_over(key),
                quiet=recent.requests.quiet_seconds(name),
                stall=recent.stall(name),
                missing=None if missing and is_shared(blocks, missing, on_chain) else missing,
                was_reset=blocks.was_reset,
            )
        )
        now = self._wall()
        could_sign, since = self._since.get(key) or (False, now - (self._clock() - key.opened_at))
        self._since[key] = verdict.can_sign, (since := since if verdict.can_sign == could_sign else now)
        return replace(verdict, since=rfc3339(since))

    def status(self, key: OpenKey, on_chain: OnChain | None) -> ChainStatus:
        issued = key.signatures.last
        last = None
        if issued is not None and issued.sign_bytes is not None and issued.signature is not None:
            hrs = issued.hrs
            signature = b64encode(issued.signature).decode()
            last = LastSigned(hrs.height, hrs.round, int(hrs.step), signature, issued.sign_bytes.hex().upper())
        blocks = self._recent.blocks[key.chain_id]
        signed = self._recent.requests.last_signed(key.chain_id)
        missed, counted = blocks.tally(on_chain)
        seen = key.nodes
        inclusion = self._inclusion(key, on_chain)
        timeline = typical_timeline(self._recent.evidence(key.chain_id))
        is_slow = sum(timeline.values()) >= min(grace_seconds(blocks.block_seconds), LATE_SECONDS)
        health = self.evaluate(key, on_chain, is_slow=is_slow)
        links = self._recent.nodes.links[key.chain_id]
        heights = self._recent.nodes.heights[key.chain_id]
        voting = self._recent.requests.voting_nodes(key.chain_id)
        nodes = node_statuses(seen, links, heights, voting, self._recent.directory.ids(key.chain_id))
        lock_notice = lock_problem(nodes, is_key_needed=key.power.is_needed) if key.has_several_nodes else None
        signed_at = self._recent.nodes.signed_at[key.chain_id]
        problems = [*spare_node_problems(seen, nodes, signed_at), *self._block_problems(key, health)]
        if is_slow:
            problems.append(VotesSlow(short_duration(sum(timeline.values())), describe_stages(timeline)))
        if key.rpc.are_all_own:
            problems.append(OnlyOwnNodes())
        if task := operator_task(key, health, on_chain, self._recent.requests.abandoned(key.chain_id), self._clock()):
            problems.insert(0, task)
            kept = {"code": health.code, "cause": health.cause} if health.missing else {}
            health = health if health.alarm else replace(explained_by(health, task), **kept)
        warnings = group_by_text((problem.code, str(problem)) for problem in problems)
        if Code.NODE_GAVE_UP in warnings or self._recent.requests.unanswered_seconds(key.chain_id) > _OVERDUE_SECONDS:
            inclusion = replace(inclusion, is_overdue=True)  # A signature that no node received does not count.
        if not health.code and health.served != 0:
            code = inclusion.code or next(iter(warnings), "")
            health = replace(health, code=code, cause=code)
        return ChainStatus(
            chain_id=key.chain_id,
            address=key.address,
            pub_key=PubKey(key.consensus_key.type_name, b64encode(key.pub_key).decode()),
            guard=replace(guard_status(key.guard, key.filters), reason=text_of(key.guards.note)),
            last_signed=last,
            signed_at="" if signed is None else rfc3339(signed.unix_time),
            heights_missed=missed,
            heights_counted=counted,
            misses=tuple(blocks.runs[-_SHOWN_RUNS:]),
            nil_heights=blocks.nil_heights,
            on_chain=on_chain,
            rpc_problems=tuple(map(str, key.rpc_problems)),
            awaits_block=key.is_guard_starting and key.is_served,
            restart_risks=restart_risks(key, nodes),
            key_notice=text_of(key.key_notice),
            key_silent_since="" if key.key_silent_since is None else rfc3339(key.key_silent_since),
            roster=None if key.roster is None else roster_status(key.roster, key.roster_change.proofs[-1:]),
            inclusion=inclusion,
            nodes=nodes,
            lock_notice=text_of(lock_notice),
            timeline=timeline,
            warnings={code: "; ".join(texts) for code, texts in warnings.items()},
            proof=proof_evidence(key, self._environment),
            **asdict(health),
        )

    def excuse(self, key: OpenKey) -> None:
        """Record that the chain needs no vote from this cluster at the moment."""
        self._excused_at[key] = self._clock()

    def _inclusion(self, key: OpenKey, report: OnChain | None) -> Inclusion:
        recent = self._recent
        config = key.config
        now = self._clock()
        blocks = recent.blocks[key.chain_id]
        signed = recent.requests.last_signed(key.chain_id)
        if config.rpc:
            # Of several nodes, the one that is furthest ahead counts.
            latest = {
                one.event.who: one.event for one in recent.requests.of(key.chain_id) if one.event.kind != "proposal"
            }
            seen = Observations(
                blocks,
                report,
                [one for one in key.rpc.standstills.values() if report is not None and one.tip == report.height],
                max(latest.values(), key=lambda vote: vote.hrs, default=None),
                len(config.validator_addrs) + len(config.rpc),
                Pace(blocks.block_seconds, len(recent.blocks)).max_age,
            )
            inclusion = evaluate_inclusion(seen, now)
        else:
            inclusion = unchecked(signed.when if signed else None, now)
        if inclusion.state == "not-due" or not key.is_active:
            self.excuse(key)
        idle = now - max(self._excused_at.get(key, key.opened_at), blocks.advanced_at)
        return replace(inclusion, is_overdue=idle > max(_OVERDUE_BLOCKS * blocks.block_seconds, _OVERDUE_SECONDS))

    def _block_problems(self, key: OpenKey, health: ChainHealth) -> Iterator[Problem]:
        blocks = self._recent.blocks[key.chain_id]
        if len(lost := blocks.lost_proposals) >= _LOST_PROPOSALS and max(lost) > blocks.maintained_through:
            yield ProposalsLost(len(lost), max(lost))
        if health.missing is None and (shared := blocks.missing(self._clock())):
            yield MissesShared(shared.extent(None))


def rpc_statuses(key: OpenKey) -> tuple[RpcStatus, ...]:
    """Return the state of each endpoint that has been polled. One that shows a halted chain is not at fault."""
    voted = key.signatures.last.hrs.height if key.signatures.last else 0

    def is_halted(report: OnChain) -> bool:
        return report.is_behind and 0 < voted <= report.height + MAX_LAG_BLOCKS

    return tuple(
        RpcStatus(name, is_halted(report) if report.trouble else name not in key.on_chain.unreliable)
        for name, report in key.rpc.reports.items()
    )


def _awaits_cut_over(key: OpenKey) -> bool:
    """Return True if every guard is still unbound, so that the old signer is expected to be signing.

    This is False on a new replica that has yet to join, because the signer that it sees on chain may be its own
    cluster.
    """
    if key.is_active or key.guard.joins:
        return False
    unused = [guard for guard in key.guards.all.values() if guard.claim.phase is GuardPhase.UNBOUND]
    return len(unused) >= len(key.guards.others.members)
