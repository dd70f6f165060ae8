"""What a node reports about its chain, as far as it matters for verifying a guard. None always means unknown."""

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class ChainObservation(Struct, frozen=True):
    """A node's blocks, in response to a query about a vote at `height`. Times are Unix times."""

    chain_id: str
    height: int
    newest: int = 0
    """The node's tip, which is the height of its latest block. A chain without blocks is at height 0."""
    made: float | None = None
    """The median time, by voting power, of the precommits in the commit of block `dated`, or an earlier time."""
    is_own: bool = False
    """Whether this is the validator's own node. Any other node is a sentry."""
    needs_key: bool | None = None
    """Whether the validator has a third of the voting power or more."""
    newest_at: float | None = None
    """The timestamp of the node's latest block."""
    is_lagging: bool = False
    """Whether the tip is known to be unreliable, because the node is syncing or the report was cached."""
    commit_round: int = 0
    """The round in which block `dated` was committed."""
    is_provisional: bool = False
    """Whether `needs_key` has yet to be determined for this tip. It is then unknown, or left over from an earlier
    block."""
    is_from_sentry: bool = False
    """Whether this very tip came from a node that has none of the validator's keys. A false `is_own` does not show
    that: the endpoint may be unidentified, or a load balancer that chose the validator's node."""
    is_only_validator: bool = False
    """Whether the validator has all of the voting power. It is determined with `needs_key`."""

    @property
    def dated(self) -> int:
        """The node's latest block below `height`."""
        return min(self.height - 1, self.newest)


class VoteObservation(Struct, frozen=True):
    """A sentry's view of the votes at its current height. Only the filters use it."""

    position: tuple[int, int] | None = None
    """The height that it shares with its peers, and the last round whose votes it has received, or -1."""
    voted: HRS | None = None
    """The last vote by this key that it shows. The key may have cast others."""


Observation = ChainObservation | VoteObservation

type ByNode[Value] = tuple[tuple[str, Value], ...]
"""An immutable mapping: pairs of a node's name and a value, sorted by name."""


def with_node[Value](values: ByNode[Value], name: str, value: Value) -> ByNode[Value]:
    """Return `values` with the entry for one node added or replaced."""
    updated = dict(values) | {name: value}
    return tuple(sorted(updated.items()))
