"""Find out why a chain's votes are not being signed right now, from what this replica can see.

Only the leader knows what a vote is waiting for. Other replicas report what they can, and `Stalls` prefers the most
specific cause.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from cmkms.common.reports import MissCause, NodeSeen
from cmkms.monitoring.health import ChainView, Health, evaluate
from cmkms.monitoring.stalls import Finding
from cmkms.problems import all_of, text_of
from cmkms.problems.guards import Silent
from cmkms.problems.signing import QuorumAwaitsProof
from cmkms.replica.chain.chain import Chain
from cmkms.signing.pending_votes import PendingRequest


def why_held(chain: Chain, pending: PendingRequest, failed_disks: Container[str]) -> Finding:
    """Return why a request is still pending. `failed_disks` names the replicas on which a guard's write has failed."""
    view, vote = chain.situation, pending.vote
    health = evaluate(view)
    if stopped := chain.custody.problem or chain.rivals.why_stopped:
        return Finding(MissCause.CONFLICT, str(stopped))
    if chain.on_chain.is_confirming:
        return Finding(MissCause.CONFLICT, "another signer may be using this key")
    if vote is not None and chain.signer.awaits_key(vote) and chain.sharing is None:
        return Finding(MissCause.KEY_STORE, text_of(chain.key_notice))
    if vote is not None and (held := _held_by_guards(chain)):
        return held
    if (unable := _why_unable(view, health, failed_disks)) is not None:
        return unable
    if vote is not None:
        silent = ", ".join(part.replica for part in view.parts if part.replica not in vote.accepted)
        return Finding(MissCause.NO_QUORUM, f"the leader was waiting for {silent or 'the key shares'}")
    return Finding(MissCause.UNKNOWN, "the leader did not respond in time")


def why_unserved(chain: Chain, failed_disks: Container[str]) -> Finding | None:
    """Return why no replica is serving a node, or None if the node accepts connections but sends nothing."""
    if not chain.is_active or not chain.custody.own.is_ours:
        return Finding(MissCause.UNKNOWN, "this cluster was not the key's signer, so the node may have used another")
    view, nodes = chain.situation, chain.nodes
    if sum(part.away for part in view.parts) >= view.needed:
        return _why_unable(view, evaluate(view), failed_disks)  # The node may be connected to one of the others.
    if not any(node.state == "waits" for seen in nodes.values() for node in seen):
        return Finding(MissCause.NO_NODE, f"no replica could reach {_addresses(nodes)}")
    gone = ", ".join(part.replica for part in view.parts if part.left or isinstance(part.guard, Silent))
    return Finding(MissCause.NO_NODE, f"the node had yet to switch from {gone} to another replica") if gone else None


def _addresses(nodes: Mapping[str, tuple[NodeSeen, ...]]) -> str:
    return ", ".join(dict.fromkeys(node.address for seen in nodes.values() for node in seen)) or "a node"


def _held_by_guards(chain: Chain) -> Finding | None:
    """Return a finding if there would be a quorum but for the guards that are verifying their watermarks."""
    quorum = chain.transport.quorum
    if quorum is None or not quorum.is_held or chain.guards.is_closed:
        return None
    holding = quorum.not_ready
    if (silent := chain.skipped_heights.waiting) is not None:
        return Finding(MissCause.VERIFICATION, f"the guards were waiting for {', '.join(silent.nodes)}")
    guards = f"{', '.join(sorted(holding))} {next(iter(holding.values()))}"
    return Finding(MissCause.VERIFICATION, "; ".join(filter(None, (guards, text_of(all_of(chain.rpc_problems))))))


def _why_unable(view: ChainView, health: Health, failed_disks: Container[str]) -> Finding | None:
    online = [part for part in view.parts if not part.away]
    if not view.shared and all(part.key for part in online):
        return Finding(MissCause.KEY_STORE, text_of(next((part.key for part in online), None)))
    if health.obstacle is None:
        return None
    if view.key:
        return Finding(MissCause.KEY_STORE, str(health.obstacle))
    if isinstance(view.first, QuorumAwaitsProof):
        return Finding(MissCause.VERIFICATION, "the guards were waiting for a new block")
    is_disk = sum(part.replica not in failed_disks for part in view.parts) < view.needed
    return Finding(MissCause.DISK if is_disk else MissCause.NO_QUORUM, str(health.obstacle))
