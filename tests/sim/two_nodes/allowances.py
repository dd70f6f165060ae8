"""The losses that a second node may cause, because no signer could avoid them without a worse one elsewhere."""

from tests.sim.two_nodes import faults
from tests.sim.two_nodes.comparison import Lost, losses
from tests.sim.two_nodes.trial import run_alone

_FAST_BLOCK_SECONDS = 0.5
_LAGS = frozenset({faults.lagging_most_of_a_block, faults.lagging_several_blocks})
"""The faults in which the spare goes on requesting every precommit, but too late."""


def unexcused_losses(fault, conditions, trial):
    """Return what the validator lost through its spare, except for the allowances in this module."""
    found = losses(conditions, trial, run_alone(conditions))
    return [
        loss
        for loss in found
        if not _is_extension_traded_for_round(loss, fault)
        and not _is_wait_for_lost_spare(loss, fault, conditions, trial)
    ]


def _is_extension_traded_for_round(loss, fault):
    """Return True if a spare without extensions has saved a round that the healthy node would have failed.

    The healthy node lacked the proposal, so the only precommit for that block had an empty extension.
    """
    return fault is faults.without_extensions and loss.what is Lost.EXTENSION_FOR_ROUND


def _is_wait_for_lost_spare(loss, fault, conditions, trial):
    """Return True if a nil vote on a fast chain waited in vain, at the very height at which the spare dropped out.

    Until that wait runs out, a spare that has just failed looks the same as one that is about to vote for the block.
    """
    is_fast = conditions.block_seconds <= _FAST_BLOCK_SECONDS
    if not is_fast or loss.what is not Lost.PRECOMMIT or loss.mishap is None:
        return False
    if fault in _LAGS:
        return loss.blocks <= 1  # The lag begins to show at the fault height or the next.
    return conditions.fault_height + loss.blocks in trial.dropouts
