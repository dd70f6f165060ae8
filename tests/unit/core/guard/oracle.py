"""A reference model of the guard, written from the design's decision table and CometBFT's `CheckHRS`.

It shares no code with the guard. It works on structured requests instead of sign-bytes, and records every accepted
request instead of only the last.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

STEPS = {"proposal": 1, "prevote": 2, "precommit": 3}


class ModelRequest(NamedTuple):
    """A structured request. `block` is 0 for nil, and `pol` is a proposal's POL round or None for a vote."""

    kind: str
    height: int
    round: int
    block: int
    time: int
    pol: int | None = None

    @property
    def point(self):
        return self.height, self.round, STEPS[self.kind]


@dataclass
class Oracle:
    """The model's state. If `last` is None and `point` is above zero, that HRS is blocked."""

    point: tuple[int, int, int] = (0, 0, 0)
    last: ModelRequest | None = None
    accepted: dict[tuple[int, int, int], ModelRequest] = field(default_factory=dict)

    def expect(self, asked):
        """Return the name of the decision that the decision table requires."""
        height, round_, step = self.point
        if asked.height < height:
            return "REGRESSION"  # height regression
        if asked.height == height:
            if asked.round < round_:
                return "REGRESSION"  # round regression
            if asked.round == round_:
                if STEPS[asked.kind] < step:
                    return "REGRESSION"  # step regression
                if STEPS[asked.kind] == step:
                    return self._same(asked)
        return "ACCEPTED"

    def take(self, asked):
        """Record that `asked` was accepted."""
        assert self.accepted.setdefault(asked.point, asked) == asked, "two different messages at one height/round/step"
        assert asked.point >= self.point, "an acceptance below the watermark"
        self.point = asked.point
        self.last = asked

    def _same(self, asked):
        stored = self.last
        if stored is None:
            return "BLOCKED"  # "no SignBytes found"
        if asked == stored:
            return "ACCEPTED"
        if asked._replace(time=stored.time) == stored:
            return "STORED"
        return "CONFLICT"
