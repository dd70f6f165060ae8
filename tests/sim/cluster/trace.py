"""The trace of a simulation run: faults, leader changes, requests, responses and signatures, in order."""

import hashlib
from dataclasses import dataclass, field

from tests.sim.cluster.events import Events


@dataclass
class Trace:
    """A trace of (simulated time, actor, event) lines. `folder` differs between runs, so it is stripped from events."""

    events: Events
    folder: str
    lines: list[tuple[float, str, str]] = field(default_factory=list)

    def tell(self, who, what):
        self.lines.append((self.events.now, who, what.replace(self.folder, "")))

    def last(self, count):
        return [f"{at:9.4f} s  {who:<8}  {what}" for at, who, what in self.lines[-count:]]

    @property
    def digest(self):
        """A hash of the trace, which is the same for identical runs."""
        return hashlib.sha256("\n".join(f"{at!r} {who} {what}" for at, who, what in self.lines).encode()).hexdigest()
