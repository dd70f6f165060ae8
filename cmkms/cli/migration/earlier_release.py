"""Estimate the guards' doubt for an export from a running replica whose release does not report it."""

from __future__ import annotations

from cmkms.keys.export_rule import Doubt, DoubtKind, of_cluster
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.filters.ruling import Action, TrustState


def doubt_in_status(status: NodeStatus, chain_id: str, *, has_stopped: bool) -> Doubt:
    """Return the doubt that a status shows, ignoring any proof. `has_stopped` is set if the key was not ours then."""
    (chain,) = status.only(chain_id).chains
    verification = chain.guard.verification
    if verification is None:
        return Doubt()  # That release does not verify its guards.
    is_withheld = verification.outcome in {Action.WAIT.value, Action.SKIP.value}
    withheld = (verification.height or 0) if is_withheld else 0
    if verification.trust == TrustState.UNPROVEN:
        return Doubt(DoubtKind.OTHER_SIGNER, withheld=withheld)
    lost_votes = Doubt(DoubtKind.LOST_VOTES, withheld=withheld)
    if has_stopped:
        # A stopped guard always looks unverified to its peers, so only the local one can tell.
        return lost_votes if verification.trust == TrustState.MAYBE_RESTORED else Doubt()
    guards = (guard for member in status.replicas if member.connected for guard in member.guards)
    active = [guard for guard in guards if guard.chain_id == chain_id and guard.state == "armed"]
    doubts = [lost_votes if guard.may_have_lost_votes else Doubt() for guard in active]
    return of_cluster(doubts, len(chain.guard.members))
