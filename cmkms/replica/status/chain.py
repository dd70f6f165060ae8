"""Build a key's status: whether it can sign, the state of its guard, and its signed and missed votes."""

from __future__ import annotations

from base64 import b64encode
from typing import Final
from weakref import WeakKeyDictionary

from msgspec.structs import asdict, replace

from cmkms.core.guard.status import GuardPhase
from cmkms.core.guard.trust import Unverified
from cmkms.monitoring.health import ChainHealth, RefusedRequest, evaluate_chain
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.status import ChainStatus, LastSigned, PubKey, RpcStatus
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.problems import text_of
from cmkms.replica.chain.chain import Chain
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.membership.history import roster_status
from cmkms.replica.ports import Environment

_FIRST_BLOCK_SECONDS: Final = 20.0
"""How long `cmkms cluster wait --all` waits for the first block after startup, in case the chain is halted."""
_SHOWN_RUNS: Final = 5


class ChainStatuses:
    """Combines a chain's state with its nodes' recent requests."""

    def __init__(self, recent: RecentRequests, environment: Environment) -> None:
        self._recent = recent
        self._clock = environment.clock
        self._wall = environment.wall
        self._since = WeakKeyDictionary[Chain, tuple[bool, float]]()
        """Whether each chain could sign at its last evaluation, and when that last changed."""

    def evaluate(self, chain: Chain, on_chain: OnChain | None) -> ChainHealth:
        """Evaluate whether the cluster can sign, and whether the nodes are requesting votes that it may sign."""
        recent, name = self._recent, chain.chain_id
        refused, votes = recent.refused(name), recent.votes[name]
        verdict = evaluate_chain(
            replace(
                chain.situation,
                nodes=chain.nodes,
                on_chain=on_chain and on_chain.newest_signed,
                signed_elsewhere=chain.on_chain.signed_elsewhere,
                rivals=chain.rivals.names,
                chain_id=name,
                skipped=chain.skipped_heights.blocking_height,
                refused=refused and RefusedRequest(refused.chain_id, refused.height, refused.reason, refused.round),
                unanswered_seconds=recent.unanswered_seconds(name),
                nil_heights=votes.nil_heights,
                standing=on_chain or OnChain(),
                awaits_cut_over=_awaits_cut_over(chain),
                quiet=recent.quiet(name),
                stall=recent.stall(name),
                missing=votes.blocks.missing(self._wall(), votes.precommitted),
            )
        )
        now = self._wall()
        could_sign, since = self._since.get(chain) or (False, now - (self._clock() - chain.opened_at))
        self._since[chain] = verdict.can_sign, (since := since if verdict.can_sign == could_sign else now)
        return replace(verdict, since=rfc3339(since))

    def status(self, chain: Chain, on_chain: OnChain | None) -> ChainStatus:
        released, last = chain.signatures.last, None
        if released is not None and released.sign_bytes is not None and released.signature is not None:
            hrs = released.hrs
            signature = b64encode(released.signature).decode()
            last = LastSigned(hrs.height, hrs.round, int(hrs.step), signature, released.sign_bytes.hex().upper())
        votes, signed_at = self._recent.votes[chain.chain_id], self._recent.signed_at(chain.chain_id)
        missed, counted = votes.tally(on_chain)
        return ChainStatus(
            chain_id=chain.chain_id,
            address=chain.key.address,
            pub_key=PubKey(chain.key.type_name, b64encode(chain.key.pub_key).decode()),
            guard=replace(guard_status(chain.guard), reason=text_of(chain.guards.note)),
            last_signed=last,
            signed_at="" if signed_at is None else rfc3339(signed_at),
            heights_missed=missed,
            heights_counted=counted,
            misses=tuple(votes.blocks.runs[-_SHOWN_RUNS:]),
            nil_heights=votes.nil_heights,
            on_chain=on_chain,
            rpc_problems=tuple(map(str, chain.rpc_problems)),
            awaits_block=self._awaits_block(chain),
            key_notice=text_of(chain.key_notice),
            key_silent_since="" if chain.key_silent_since is None else rfc3339(chain.key_silent_since),
            roster=None if chain.roster is None else roster_status(chain.roster, chain.roster_change.proofs[-1:]),
            **asdict(self.evaluate(chain, on_chain)),
        )

    def _awaits_block(self, chain: Chain) -> bool:
        """Return True if the guard was just opened, and would have to wait for a sentry before accepting a vote."""
        is_new = self._clock() < chain.opened_at + _FIRST_BLOCK_SECONDS and chain.guard.phase is GuardPhase.ARMED
        is_unverified = isinstance(chain.guard.verifier.trust, Unverified)
        return is_new and bool(chain.config.rpc) and is_unverified and chain.is_served


def rpc_statuses(chain: Chain) -> tuple[RpcStatus, ...]:
    """Return the state of each endpoint that has been polled. One that shows a halted chain is not at fault."""
    voted = chain.signatures.last.hrs.height if chain.signatures.last else 0

    def is_halted(report: OnChain) -> bool:
        return report.is_behind and 0 < voted <= report.height + MAX_LAG_BLOCKS

    return tuple(
        RpcStatus(name, is_halted(report) if report.trouble else name not in chain.on_chain.stuck)
        for name, report in chain.rpc.reports.items()
    )


def _awaits_cut_over(chain: Chain) -> bool:
    """Return True if every guard is still unbound, so that the old signer is expected to be signing.

    This is False on a new replica that has yet to join, because the signer that it sees on chain may be its own
    cluster.
    """
    if chain.is_active or chain.guard.joins:
        return False
    unused = [guard for guard in chain.guards.all.values() if guard.claim.phase is GuardPhase.UNBOUND]
    return len(unused) >= len(chain.guards.others.members)
