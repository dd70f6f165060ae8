"""A simulated validator node, which uses one signer connection at a time, as CometBFT does.

It sends one request at a time. If there is no response within 5 s, it disconnects and retries on the next connection. A
refused request is not retried.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random

from cmkms.core.errors import DiskError
from cmkms.core.guard.status import GuardPhase
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.replica.key.queries import is_left_out
from cmkms.signing.answers import Answer, Rejected
from cmkms.signing.pending_votes import PendingRequest, hrs_and_sign_bytes
from cmkms.signing.signing_key import SignRequest
from tests.sim.cluster.events import Events, Scheduled
from tests.sim.cluster.faulty_requests import Place, confused
from tests.sim.cluster.hosts import Host
from tests.sim.cluster.judge import Judge
from tests.sim.cluster.process import Process
from tests.support.votes import BLOCK_A, precommit, prevote, proposal

READ_SECONDS = 5.0
RECONNECT_SECONDS = 0.1
WIRE_SECONDS = 0.0001
BLOCK_SECONDS = 0.7
"""The time from a precommit to the block that contains it."""
_KEPT = 40


@dataclass
class Chain:
    """The chain state shared by a validator's nodes."""

    place: HRS = field(default_factory=lambda: HRS(1, 0, Step.PROPOSE))
    """The HRS to request next."""
    said: deque[SignRequest] = field(default_factory=lambda: deque(maxlen=_KEPT))
    """The most recent requests from all nodes."""
    jumps: bool = False
    """Whether a gap between requested heights means that the chain advanced without this key. If False, running guards
    are moved across the gap as if they had been connected throughout, so that tests can choose heights freely."""

    def restart_pending(self, at):
        """Restart the chain at `at` and forget earlier requests."""
        self.place = at
        self.said.clear()

    def signed(self, at):
        """Advance to the next step or height after a signature at `at`."""
        if at >= self.place:
            last = at.step is Step.PRECOMMIT
            self.place = HRS(at.height + 1, 0, Step.PROPOSE) if last else HRS(at.height, at.round, Step(at.step + 1))

    def refused(self, at):
        """Advance to the next round after a refusal at `at`."""
        if at >= self.place:
            self.place = HRS(at.height, at.round + 1, Step.PROPOSE)


@dataclass(eq=False)
class Asked:
    """A request and its outcome. It was first sent at `at`, and last sent at `tried_at` to the replica `of`."""

    request: SignRequest
    at: float
    sign_bytes: bytes = b""
    answer: Answer | None = None
    answered_at: float = 0.0
    tries: int = 0
    tried_at: float = 0.0
    of: Process | None = None
    swallowed: bool = False
    """Whether the request or its response was lost without the node noticing."""

    @property
    def signed(self):
        return self.answer is not None and not isinstance(self.answer, Rejected)

    @property
    def took(self):
        return self.answered_at - self.at


def _raise(key, height):
    """Raise the guard to just below `height`, and confirm as an operator that nothing was signed at `height`."""
    with suppress(DiskError):
        key.guard.raise_to(end_of(height - 1), None)
    key.guard.verifier.apply(Confirmed(height))


@dataclass(eq=False)
class _Call:
    """One attempt at a request. It may get at most one response, and none after its connection closes."""

    process: Process
    judge: Judge
    deliver: Callable[[Answer], None]
    answers: int = 0
    withdrawn: bool = False

    def arrive(self, pending):
        """Deliver the request to the replica, unless the node has disconnected."""
        if not self.withdrawn:
            self.process.open_key.signer.submit(pending)

    def answer(self, answer):
        host = self.process.host
        self.answers += 1
        if self.answers > 1:
            self.judge.condemn(f"{host.name} answers one request twice")
        if self.withdrawn:
            self.judge.condemn(f"{host.name} answers on a connection that is gone")
        lag = host.lag

        def leave():
            # The response is lost if the process dies during a slow write.
            if self.process.alive or not lag:
                self.deliver(answer)

        host.events.later(lag + WIRE_SECONDS, leave)

    def withdraw(self, pending):
        def gone():
            self.withdrawn = True
            self.process.open_key.signer.withdraw(pending)

        self.process.run(gone, self)


@dataclass
class ValidatorNode:
    """A simulated node that requests signatures from the cluster."""

    name: str
    hosts: dict[str, Host]
    events: Events
    random: Random
    chain: Chain
    told: Judge
    """The judge that checks its requests and responses."""
    pace: float = 0.05
    strange: float = 0.1
    """The probability of sending a faulty request."""
    patience: float = READ_SECONDS
    """The response timeout in seconds."""
    connected: str = ""
    unreachable: set[str] = field(default_factory=set)
    """The replicas that it is partitioned from."""
    busy: bool = False
    """Whether it sends the next request automatically."""
    asked: list[Asked] = field(default_factory=list)
    hung_up: int = 0
    _process: Process | None = None
    _now: Asked | None = None
    _pending: PendingRequest | None = None
    _call: _Call | None = None
    _deadline: Scheduled | None = None

    # --------------------------------------------------------------------------------------------------------- requests

    def begin(self):
        """Start sending proposals, prevotes and precommits continuously, mixed with faulty requests."""
        self.busy = True
        self._next()

    def ask(self, request):
        """Send one request now."""
        assert self._now is None, "a node asks one thing at a time"
        if not self.chain.jumps:
            self._arrive(hrs_and_sign_bytes(request)[0].height)
        wanted = self.told.asked(self.name, request)
        self.chain.said.append(request)
        self._now = Asked(request, self.events.now, wanted.sign_bytes)
        self.asked.append(self._now)
        self._try()
        return self._now

    def _arrive(self, height):
        """Raise all running guards to just below `height`, unless one is already there."""
        if any(host.watermark[0].height + 1 >= height for host in self.hosts.values()):
            return
        for process in [host.process for host in self.hosts.values() if host.process is not None]:
            guard = process.open_key.guard
            if guard is not None and guard.phase is GuardPhase.ARMED and guard.record.hrs.height + 1 < height:
                process.run(partial(_raise, process.open_key, height))

    def give_up(self):
        """Abandon the pending request, if any, and return it."""
        asked = self._now
        self._now = None
        if self._deadline is not None:
            self._deadline.cancel()
        self._leave()
        return asked.request if asked is not None else None

    @property
    def waits(self):
        return self._now is not None

    @property
    def waiting(self):
        """The pending request, if it was sent on a connection and has not been lost."""
        asked = self._now if self._pending is not None else None
        return None if asked is None or asked.swallowed else asked

    def _next(self):
        if self.busy and self._now is None:
            self.ask(self._choose())

    def _choose(self):
        """Return the chain's next request with this node's timestamp, or occasionally a faulty one."""
        place = self.chain.place
        seconds = int(self.events.now * 10) % 50 + (0 if self.name == "sentry-0" else 1)
        at = Place(place.height, place.round, place.step, seconds, self.name.encode())
        if self.random.random() < self.strange:
            return confused(self.random, at, tuple(self.chain.said))
        if place.step is Step.PROPOSE:
            return proposal(place.height, place.round, BLOCK_A, seconds)
        if place.step is Step.PREVOTE:
            return prevote(place.height, place.round, BLOCK_A, seconds)
        return precommit(place.height, place.round, BLOCK_A, seconds, extension=self.name.encode())

    # ------------------------------------------------------------------------------------------------------ connections

    def connect(self, name):
        """Switch to the connection from this replica."""
        self._leave()
        process = self.hosts[name].process
        if process is not None and name not in self.unreachable:
            self.connected = name
            self._process = process
            process.nodes += 1
            process.hang_ups[self.name] = partial(self.lost, process)

    def reconnect(self):
        """Break the current connection."""
        if self._process is not None:
            self._broken()

    def lost(self, process):
        """Handle the exit of a process, which closes its sockets."""
        if self._process is process:
            self._broken()

    def _try(self):
        if self._now is None:
            return
        if self._process is None:
            self._turn_to_the_next()
        process = self._process
        if process is None:
            self.events.later(RECONNECT_SECONDS, self._try)
            return
        asked = self._now
        asked.tries += 1
        asked.tried_at = self.events.now
        asked.of = process
        asked.swallowed = self.connected in self.unreachable
        call = self._call = _Call(process, self.told, lambda answer: self._answered(asked, pending, answer))
        self._pending = pending = PendingRequest(asked.request, call.answer, lambda: self._told_to_go(pending))
        self._deadline = self.events.later(self.patience, self._broken)
        if not asked.swallowed:
            self.events.later(WIRE_SECONDS, lambda: process.run(lambda: call.arrive(pending), call))

    def _answered(self, asked, pending, answer):
        if self._pending is not pending:
            return
        if self.connected in self.unreachable:
            asked.swallowed = True
            return
        self._pending = self._now = self._call = None
        if self._deadline is not None:
            self._deadline.cancel()
        asked.answer = answer
        asked.answered_at = self.events.now
        self.told.answer(self.name, asked.request, asked.at, self.events.now, answer)
        hrs, _ = hrs_and_sign_bytes(asked.request)
        if asked.signed:
            self.chain.signed(hrs)
            if hrs.step is Step.PRECOMMIT:
                self.events.later(BLOCK_SECONDS, lambda: self._show_in_block(answer))
        elif "is skipped" in answer.description:
            # The other validators decide that height without this key.
            self.chain.signed(end_of(hrs.height))
        else:
            self.chain.refused(hrs)
        if self.busy:
            self.events.later(self.random.uniform(0.5, 1.5) * self.pace, self._next)

    def _show_in_block(self, answer):
        """Show every replica the precommit in a block, as a node's RPC would."""
        for process in [host.process for host in self.hosts.values() if host.process is not None]:
            process.run(partial(process.open_key.observe_precommit, answer.sign_bytes, answer.signature))

    def _told_to_go(self, pending):
        self.events.later(WIRE_SECONDS, lambda: self._hang_up(pending))

    def _hang_up(self, pending):
        if self._pending is pending:
            self.hung_up += 1
            self._broken()

    def _broken(self):
        """Handle a broken connection by retrying the request on the next one."""
        if self._deadline is not None:
            self._deadline.cancel()
        last = self.connected
        self._leave()
        self.connected = last
        self.events.later(RECONNECT_SECONDS, self._try_elsewhere)

    def _try_elsewhere(self):
        if self._now is not None and self._pending is None:
            self._turn_to_the_next()
            self._try()

    def _leave(self):
        process = self._process
        pending = self._pending
        call = self._call
        self._process = self._pending = self._call = None
        if process is not None:
            process.nodes -= 1
            if pending is not None and call is not None:
                call.withdraw(pending)

    def _turn_to_the_next(self):
        """Connect to the next reachable replica in round-robin order, as if taking it from the backlog."""
        names = sorted(self.hosts)
        at = names.index(self.connected) if self.connected else -1
        for step in range(1, len(names) + 1):
            name = names[(at + step) % len(names)]
            process = self.hosts[name].process
            if process is not None and not is_left_out(process.open_key) and name not in self.unreachable:
                self.connect(name)
                return
