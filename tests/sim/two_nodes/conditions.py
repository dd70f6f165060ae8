"""The conditions of a run, and everything that they determine by chance.

Each random choice is derived from the seed and from what it concerns, never from the order of events. A run with two
nodes and a run with one therefore meet the same proposals, mishaps and network delays at every height.
"""

from enum import Enum, auto
from random import Random
from typing import NamedTuple

_MISHAP_HEIGHTS = 12
"""Each mishap occurs once in this many heights, which is far more often than on a real chain."""
_PROPOSAL_BLOCKS = (0.1, 0.25)
"""How long a proposal takes to arrive, in block times."""
_GOSSIP_SECONDS = (0.005, 0.1)
_JITTER_SECONDS = 0.01
_WARM_UP_BLOCKS = 4
_WARM_UP_SECONDS = 6.0


class Mishap(Enum):
    """What goes wrong in the first round of a height, through no fault of our nodes."""

    OFFLINE_PROPOSER = auto()
    """There is no proposal, so every validator votes nil in both steps."""
    LATE_PROPOSAL = auto()
    """The healthy node times out waiting for a proposal that the others have, and votes nil in both steps."""
    LATE_BLOCK = auto()
    """The healthy node sees the commit before the block, so it skips its prevote and precommits nil."""


class Onset(NamedTuple):
    """A fault that begins `blocks` block times into a height with this mishap."""

    mishap: Mishap
    blocks: float

    def __str__(self):
        return f"{self.mishap.name.lower()}@{self.blocks:g}"


class Conditions(NamedTuple):
    """A chain, and the validator's setup on it."""

    block_seconds: float = 2.0
    needs_key: bool = False
    """Whether the validator has a third of the voting power, so that no round ends without its votes."""
    is_spare_quicker: bool = True
    """Whether the node that becomes faulty hears from its peers before the healthy one does."""
    has_extensions: bool = True
    threshold: int = 0
    """The key share threshold, or 0 if each replica has the whole key."""
    store_seconds: float | None = None
    """How long a key store takes for a signature, or None if the key is in memory."""
    loses_leader: bool = False
    """Whether the leader is killed and restarted while the fault lasts."""
    fault_seconds: float = 24.0
    """How long the fault is observed, if no round fails meanwhile."""
    onset: Onset | None = None
    """The circumstances in which the fault begins, or None to leave them to chance."""
    seed: int = 1

    def __str__(self):
        options = {
            "needs_key": self.needs_key,
            "quick_spare": self.is_spare_quicker,
            "slow_spare": not self.is_spare_quicker,
            "extensions": self.has_extensions,
            "shares": self.threshold,
            "store": self.store_seconds,
            "new_leader": self.loses_leader,
            str(self.onset): self.onset,
        }
        chosen = [name for name, is_chosen in options.items() if is_chosen]
        return "-".join([f"{self.block_seconds:g}s", *chosen, f"seed{self.seed}"])

    @property
    def fault_height(self):
        """The height at which the fault begins, after both nodes have been healthy for a while."""
        return 1 + max(_WARM_UP_BLOCKS, round(_WARM_UP_SECONDS / self.block_seconds))

    @property
    def compared_heights(self):
        return range(self.fault_height, self.fault_height + round(self.fault_seconds / self.block_seconds))

    @property
    def fault_offset(self):
        """How many seconds into `fault_height` the fault begins."""
        blocks = self.onset.blocks if self.onset else self._random("fault").random()
        return blocks * self.block_seconds

    def mishap(self, height, round_):
        if round_ > 0:
            return None
        if self.onset and height == self.fault_height:
            return self.onset.mishap
        period, position = divmod(height, _MISHAP_HEIGHTS)
        positions = self._random("mishaps", period).sample(range(_MISHAP_HEIGHTS), len(Mishap))
        return dict(zip(positions, Mishap, strict=True)).get(position)

    def proposal_seconds(self, height, round_):
        return self.block_seconds * self._random("proposal", height, round_).uniform(*_PROPOSAL_BLOCKS)

    def jitter_seconds(self, node, height, round_):
        return self._random("jitter", node, height, round_).uniform(0, _JITTER_SECONDS)

    def gossip_seconds(self, node, vote):
        """Return how long a node's vote takes to reach the other validators."""
        return self._random("gossip", node, vote.height, vote.round, vote.type.name).uniform(*_GOSSIP_SECONDS)

    def _random(self, *subject):
        return Random(repr((self.seed, *subject)))
