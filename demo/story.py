"""The record of a demo run, which the drivers write and the views read."""

import time
from dataclasses import dataclass, field
from enum import StrEnum

from judge.latency import Distribution

__all__ = ["Event", "Outage", "ReplicaLine", "ReplicaState", "Story", "Tone"]


class Tone(StrEnum):
    """The tone of an event, as a Rich style."""

    PLAIN = "default"
    GOOD = "green"
    BAD = "bold red"
    CRASH = "bold yellow"


class ReplicaState(StrEnum):
    """A replica's process state, as displayed."""

    STARTING = "starting"
    UP = "up"
    KILLED = "killed"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class Event:
    """One line of the demo's output. `at` is the number of seconds since the start."""

    at: float
    text: str
    tone: Tone


@dataclass(frozen=True, slots=True)
class ReplicaLine:
    """A summary of one replica. `serves` means that the node is connected to it."""

    id: str
    state: ReplicaState
    pid: int | None = None
    leads: bool = False
    serves: bool = False
    watermark: str = ""


@dataclass(slots=True)
class Outage:
    """The loss of one replica, and what it cost the validator.

    `cost` is the longest wait in seconds for a response or a block. It is measured from the fault until the first
    response at height `resumes_at` or above after the replica has exited (`over`).
    """

    label: str
    resumes_at: int = 0
    over: bool = False
    cost: float = 0.0
    settled: bool = False


@dataclass(slots=True)
class Story:
    """The demo's state so far. All times are from CLOCK_MONOTONIC."""

    title: str
    chain_id: str
    validator: str
    length: float
    """How many seconds the chain runs, starting at `signing_since`."""
    began: float = field(default_factory=time.monotonic)
    signing_since: float | None = None
    events: list[Event] = field(default_factory=list[Event])
    replicas: tuple[ReplicaLine, ...] = ()
    outages: list[Outage] = field(default_factory=list[Outage])
    answered: list[float] = field(default_factory=list[float])
    """The time of each signature or block."""
    latencies: list[float] = field(default_factory=list[float])
    """The latency of each signature, in milliseconds."""
    first_height: int = 0
    height: int = 0
    unit: str = "signature"
    cost_unit: str = "longest wait for a signature"
    measured_by: str = "measured at the node"
    verified: int = 0
    """The number of signatures that were verified independently."""
    refusals: int = 0
    double_signs: int = 0
    violations: list[str] = field(default_factory=list[str])
    """The violations that the oracle found."""
    broken: list[str] = field(default_factory=list[str])
    """Any other failures."""

    def tell(self, text: str, tone: Tone = Tone.PLAIN) -> None:
        """Record an event at the current time."""
        self.events.append(Event(self.elapsed, text, tone))

    @property
    def elapsed(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self.began

    @property
    def count(self) -> str:
        """The number of signatures or blocks, with its unit."""
        return f"{len(self.answered)} {self.unit}" + ("" if len(self.answered) == 1 else "s")

    @property
    def progress(self) -> float:
        """The fraction of the demo that has elapsed, which may exceed 1."""
        return 0.0 if self.signing_since is None else (time.monotonic() - self.signing_since) / self.length

    @property
    def leader(self) -> str:
        """The leader's ID, or an empty string if it is unknown."""
        return next((replica.id for replica in self.replicas if replica.leads), "")

    @property
    def went_on(self) -> bool:
        """Whether there has been an outage, and the chain has resumed after each one."""
        return bool(self.outages) and all(outage.settled for outage in self.outages)

    @property
    def good(self) -> bool:
        """Whether the chain has survived and every check has passed so far."""
        return self.went_on and not (self.violations or self.broken or self.double_signs)

    @property
    def heights(self) -> int:
        """The number of heights that the chain has advanced through."""
        return self.height - self.first_height + 1 if self.first_height else 0

    @property
    def latency(self) -> Distribution:
        """The latency distribution, in milliseconds."""
        return Distribution.of(self.latencies)

    def waited(self, seconds: float) -> None:
        """Charge a pause in the chain to every outage that is still open."""
        for outage in self.outages:
            if not outage.settled:
                outage.cost = max(outage.cost, seconds)

    def advance(self, height: int, at: float, waited: float) -> None:
        """Record a signature or block that arrived at time `at`, after a wait of `waited` seconds."""
        self.first_height = self.first_height or height
        self.height = max(self.height, height)
        self.answered.append(at)
        self.waited(waited)
        for outage in self.outages:
            if outage.over and not outage.settled and height >= outage.resumes_at:
                outage.settled = True
                cost = f"{self.cost_unit}: {outage.cost * 1e3:.0f} ms"
                self.tell(f"the chain resumes at height {height}; {cost}", Tone.GOOD)
