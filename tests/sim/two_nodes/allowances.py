"""The losses that a second node may cause, because avoiding them would let a broken node win instead."""

from tests.sim.two_nodes import faults
from tests.sim.two_nodes.comparison import Lost, losses
from tests.sim.two_nodes.conditions import Mishap
from tests.sim.two_nodes.trial import run_alone

_FAST_BLOCK_SECONDS = 0.5
"""The block time at which a wait for the spare can outlast a block."""
_LAGS = frozenset({faults.lagging_most_of_a_block, faults.lagging_several_blocks})
"""The faults in which the spare goes on requesting every precommit, but too late."""
_STAY_CONNECTED = _LAGS | {faults.hung, faults.isolated}
"""The faults in which the spare stops voting in time, but does not disconnect."""
_NIL_PRECOMMIT = frozenset({Mishap.LATE_PROPOSAL, Mishap.LATE_BLOCK})
"""The mishaps at which a height ends with the healthy node's nil precommit."""


def unexcused_losses(fault, conditions, trial):
    """Return what the validator lost through its spare, except for the allowances in this module."""
    allowances = (
        _is_extension_traded_for_round,
        _is_wait_for_lost_spare,
        _is_wait_for_lagging_spare,
        _is_vote_undelivered,
    )
    found = losses(conditions, trial, run_alone(conditions))
    remaining = [loss for loss in found if not any(allows(loss, fault, conditions, trial) for allows in allowances)]
    # A leader change excuses only one loss.
    if remaining and _is_first_request_of_new_leader(remaining[0], conditions, trial):
        return remaining[1:]
    return remaining


def _is_extension_traded_for_round(loss, fault, _conditions, _trial):
    """Return True if a spare without extensions has saved a round that the healthy node would have failed.

    The healthy node lacked the proposal, so the only precommit for that block had an empty extension.
    """
    return fault is faults.without_extensions and loss.what is Lost.EXTENSION_FOR_ROUND


def _is_wait_for_lost_spare(loss, fault, conditions, trial):
    """Return True if the healthy node's nil vote waited in vain, at the very height at which the spare dropped out.

    Until that wait runs out, a spare that has just failed looks the same as one that is about to vote for the block. A
    prevote's wait is longer than a fast block, so it can cost the next height as well.
    """
    if fault not in _STAY_CONNECTED or not _is_precommit_on_fast_chain(loss, conditions):
        return False
    # A lag begins to show at the fault height or at the next one.
    dropouts = {conditions.fault_height, conditions.fault_height + 1} if fault in _LAGS else trial.dropouts
    height = conditions.fault_height + loss.blocks
    if height in dropouts and loss.mishap is not None:
        return True
    return height - 1 in dropouts and conditions.mishap(height - 1, 0) is Mishap.LATE_PROPOSAL


def _is_wait_for_lagging_spare(loss, fault, conditions, _trial):
    """Return True if the healthy node voted nil at two heights in a row, and waited for a lagging spare at the second.

    Only a precommit for a block shows that the spare is late.
    """
    if fault is not faults.lagging_most_of_a_block or not _is_precommit_on_fast_chain(loss, conditions):
        return False
    previous_mishap = conditions.mishap(conditions.fault_height + loss.blocks - 1, 0)
    return loss.mishap in _NIL_PRECOMMIT and previous_mishap in _NIL_PRECOMMIT


def _is_vote_undelivered(loss, fault, _conditions, trial):
    """Return True if the spare was cut off just as it obtained a vote that the chain needs, and the status says so."""
    is_halt_at_onset = fault is faults.isolated and (loss.what, loss.blocks) == (Lost.HEIGHT, 0)
    return is_halt_at_onset and {verdict.code for verdict in trial.scrapes[-1].verdicts} == {"vote-undelivered"}


def _is_first_request_of_new_leader(loss, conditions, trial):
    """Return True if the spare's weaker request reached a new leader before it had heard from the healthy node."""
    if trial.leader_lost_at is None or loss.what not in {Lost.EXTENSION, Lost.ROUND}:
        return False
    return conditions.fault_height + loss.blocks in {trial.leader_lost_at, trial.leader_lost_at + 1}


def _is_precommit_on_fast_chain(loss, conditions):
    return loss.what is Lost.PRECOMMIT and conditions.block_seconds <= _FAST_BLOCK_SECONDS
