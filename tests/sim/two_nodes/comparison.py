"""Compare a run with two nodes to a run of the healthy node alone, height by height."""

from enum import Enum, auto
from typing import NamedTuple

from tests.sim.two_nodes.conditions import Mishap


class Lost(Enum):
    HEIGHT = auto()
    """The chain halted before it."""
    ROUND = auto()
    """The height took more rounds."""
    PRECOMMIT = auto()
    """The commit lacks our precommit."""
    BLOCK_VOTE = auto()
    """The commit has our precommit, but for nil instead of the block."""
    EXTENSION = auto()
    """The commit has our precommit for the block, but with an empty extension."""
    EXTENSION_FOR_ROUND = auto()
    """The same, but the height took fewer rounds, because the spare had a proposal that the healthy node lacked."""


class Loss(NamedTuple):
    """What the validator lost through its second node, `blocks` heights after the one at which the fault began."""

    what: Lost
    blocks: int
    mishap: Mishap | None


def losses(conditions, with_spare, alone):
    """Return every way in which a height went worse with the spare. A gain at another height makes up for nothing."""
    assert list(alone.commits) == list(conditions.compared_heights), "the chain halted with the healthy node alone"
    found = []
    for height, expected in alone.commits.items():
        blocks = height - conditions.fault_height
        mishap = conditions.mishap(height, 0)
        if height not in with_spare.commits:
            return [*found, Loss(Lost.HEIGHT, blocks, mishap)]
        found += [Loss(what, blocks, mishap) for what in _compare(with_spare.commits[height], expected)]
    return found


def _compare(actual, expected):
    if actual.round > expected.round:
        yield Lost.ROUND
    if expected.ours is None:
        return
    if actual.ours is None:
        yield Lost.PRECOMMIT
    elif actual.ours.vote.block_id.is_nil and not expected.ours.vote.block_id.is_nil:
        yield Lost.BLOCK_VOTE
    elif expected.ours.vote.extension and not actual.ours.vote.extension:
        yield Lost.EXTENSION_FOR_ROUND if actual.round < expected.round else Lost.EXTENSION
