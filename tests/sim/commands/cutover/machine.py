"""A validator's machine with its old signer and one replica, and the properties that must hold at every moment."""

import re
import shutil
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
import typer

from cmkms.cli import free_ports
from cmkms.cli.commands import init_from
from cmkms.cli.migration import process
from cmkms.common.reports import SignEvent
from cmkms.core.votes.hrs import Step
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.rpc.endpoint import Endpoint, RpcError
from cmkms.problems import Verbatim
from cmkms.replica.control.requests import Activate
from cmkms.replica.key import deferral
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import PendingRequest
from tests.sim.cluster.events import Events
from tests.sim.cluster.links import Links
from tests.sim.cluster.trace import Trace
from tests.sim.commands.chain import ChainRpc
from tests.sim.commands.cutover.live_chain import BLOCK_SECONDS, LiveChain
from tests.sim.commands.cutover.proc import Proc
from tests.sim.commands.cutover.programs import OLD_SIGNER, SIGNER_ADDRESS, Node, TmkmsProgram
from tests.sim.commands.cutover.terminal import Terminals
from tests.sim.commands.hosts import Daemon, Host
from tests.sim.commands.ledger import CMKMS, Ledger, PropertyError
from tests.support.votes import CHAIN

_TICK_SECONDS = 0.2
_RPC_SECONDS = 0.003
_ANSWER_SECONDS = 0.5
_BOOT_SECONDS = 3.0
_CHALLENGED_VOTES = 2
_REPLICA = "kms-0"


class Setup(NamedTuple):
    """An old signer, a `Chain.source`, whether the chain needs the key, and whether cmkms can see the signer."""

    signer: str
    source: str
    needs_key: bool
    is_visible: bool

    @classmethod
    def parse(cls, name):
        signer, source, *options = name.split("-")
        return cls(signer, source, "needed" in options, "hidden" not in options)


class Snapshot(NamedTuple):
    """A copy of the machine's disk, and what it lacks."""

    folder: Path
    node_height: int
    chain_height: int
    signed: frozenset


class _Replica(Daemon):
    """It also dials the nodes as the daemon does, and looks at the marker only when the daemon would."""

    def __init__(self, machine):
        super().__init__(machine.host, machine.links)
        self._machine = machine
        self.reload(None)

    def reload(self, _removed):
        self.is_dialing = not deferral.must_defer(self.open_key, time.time())
        if not self.is_dialing:
            self.later(deferral.RECHECK_SECONDS, partial(self.reload, None))

    def request(self, vote, respond):
        """Submit a node's request, and return it. The response follows in a later event."""
        self._machine.requested[vote.sign_bytes] = vote

        def answer(response):
            is_signed = isinstance(response, Signed)
            self._machine.trace.tell("node", f"{vote}: {'signed' if is_signed else response}")
            hrs = vote.hrs
            outcome = ("signed",) if is_signed else ("refused", response.because.value)
            kind = hrs.step.name.lower()
            event = SignEvent(CHAIN, kind, hrs.height, hrs.round, int(hrs.step), vote.block.hash, "sentry", *outcome)
            self.ports.recent.record_request(event)
            self.host.events.later(0, lambda: respond(is_signed))

        pending = PendingRequest(vote.request, answer)
        self.run(lambda: self.open_key.signer.submit(pending))
        return pending

    def detach(self, pending):
        self.nodes -= 1
        if pending is not None:
            self.run(lambda: self.open_key.signer.withdraw(pending))
        if not self.nodes:
            self.run(self.open_key.node_disconnected)


class Machine:
    """A deployment in `folder`, which works only within `opened`. The spare node is on another machine."""

    def __init__(self, folder, setup, seed):
        self.folder = folder
        self.setup = setup
        self.disk = folder / "disk"
        self.events = Events()
        self.trace = Trace(self.events, f"{folder}/")
        self.ledger = Ledger()
        self.requested = {}
        self.terminals = Terminals(self.events, Random(seed), self._check_request)
        self.wall = self.terminals.wall
        self.proc = Proc(folder / "proc", is_visible=setup.is_visible)
        self.chain = LiveChain(setup.source, self.wall, needs_key=setup.needs_key)
        self.host = None
        self.has_promised = False
        """Whether the operator has told a command that an invisible tmkms is permanently stopped."""
        self._random = Random(seed)
        self._hosts = {}
        self.links = Links(self._hosts, self.events, Random(seed))
        has_tmkms = setup.signer == "tmkms"
        self.node = self.chain.node = Node(self, "node", self.disk / "node", has_own_key=not has_tmkms)
        self.spare = Node(self, "spare", folder / "spare", has_own_key=False)
        # Nothing could show an invisible tmkms's working directory.
        self.tmkms = TmkmsProgram(self, self.disk / "tmkms", names_state=not setup.is_visible) if has_tmkms else None
        self.old = self.tmkms or self.node
        self._forgotten = set()
        """The votes that the old signer would contradict, because a restore has given it back its key and old state."""
        self._dialed_at = 0.0
        self._offline_exports = []
        """The exports that began while the replica was stopped, which lock its home for as long as they run."""

    @contextmanager
    def opened(self):
        real_sign = Ed25519Key.sign

        def sign(key, sign_bytes):
            if (vote := self.requested.get(sign_bytes)) is not None:
                self.ledger.record(vote, CMKMS)
            return real_sign(key, sign_bytes)

        with pytest.MonkeyPatch.context() as patch, self.terminals.installed(), pytest.MonkeyPatch.context() as inner:
            patch.setattr(Ed25519Key, "sign", sign)
            patch.setattr(process, "PROC", self.proc.path)
            patch.setattr(typer, "confirm", self._answer)
            patch.setattr(init_from, "harden_process", lambda: None)
            for module in (init_from, free_ports):
                patch.setattr(module, "first_free", lambda address: address)
            inner.setattr(Endpoint, "get", lambda _endpoint, target, *_, **__: self._get(target))
            self.proc.boot(self.wall() - _BOOT_SECONDS)
            self._every(_TICK_SECONDS, self._tick)
            self._every(BLOCK_SECONDS, self.chain.advance)
            try:
                yield self
            finally:
                self.stop_replica()

    def _every(self, seconds, job):
        def again():
            job()
            self.events.later(seconds, again)

        self.events.later(seconds * self._random.random(), again)

    def _tick(self):
        self.node.tick()
        self.spare.tick()
        self._check_old_signer()
        self._check_dialing()

    def _get(self, target):
        self.terminals.pause(_RPC_SECONDS)
        if (state := self.chain.node_state()) is None:
            raise RpcError(Verbatim("the endpoint is unreachable"))
        status, body = state.respond(target)
        return status, bytearray(body.encode())

    def _answer(self, question, **_):
        """Answer a prompt truthfully, after a moment."""
        self.terminals.pause(_ANSWER_SECONDS)
        if "No tmkms is visible" in question:  # The operator makes it true.
            self.tmkms.stop()
            self.has_promised = True
        is_true = "the only signer" in question or self.old.signer is None
        typer.echo(f"{question} {'yes' if is_true else 'no'}")
        return is_true

    # ---------------------------------------------------------------------------------------------------------- replica

    @property
    def home(self):
        return self.disk / _REPLICA

    @property
    def replica(self):
        return self.host and self.host.process

    def run(self, *words):
        self.trace.tell("operator", f"$ cmkms {' '.join(map(str, words))}")
        terminal = self.terminals.open(*words, "--home", self.home)
        if words[0] == "state" and self.replica is None:
            self._offline_exports.append(terminal)
        return terminal

    def create_home(self):
        flags = ("--id", _REPLICA, "--rpc", "http://127.0.0.1:2", "--validator-addr", SIGNER_ADDRESS)
        terminal = self.run("init", "--from", self.old.path, *flags)
        self.events.run(_BOOT_SECONDS, until=lambda: terminal.is_over)
        assert terminal.code == 0, terminal.output.getvalue()
        self.host = Host(self.disk, _REPLICA, self.events, self._random, partial(ChainRpc, self.chain), self.trace)
        self.terminals.host = self._hosts[_REPLICA] = self.host

    def start_replica(self):
        is_home_locked = any(terminal in self._offline_exports for terminal in self.terminals.running)
        if self.replica is None and not is_home_locked:
            self.host.process = _Replica(self)
            self.links.started(self.replica)

    def stop_replica(self):
        if replica := self.replica:
            replica.end()
            self.host.process = None
            self.links.process_died(replica)
            for node in (self.node, self.spare):
                if node.connection is replica:
                    node.disconnect()

    def is_dialing(self, signer, node):
        """Return True if `signer` keeps a connection to `node` open. tmkms does not know the spare."""
        if signer is None:
            return False
        if signer is self.tmkms:
            return node is self.node and signer.signer is not None
        return signer is self.replica and signer.is_dialing

    def accept_signer(self, node):
        """Return whichever signer connects first, if any does."""
        dialing = [signer for signer in (self.tmkms, self.replica) if self.is_dialing(signer, node)]
        signer = self._random.choice(dialing) if dialing else None
        if signer is not None and signer is self.replica:
            signer.nodes += 1
        return signer

    # ------------------------------------------------------------------------------------------------ the whole machine

    def power_off(self):
        for terminal in self.terminals.running:
            terminal.kill()
        self.stop_replica()
        self.node.end()
        self.old.end()

    def boot(self):
        """Start the services that are enabled."""
        spare_was_running = self.spare.is_running
        self.spare.end()
        self.events.run(_BOOT_SECONDS)
        self.proc.boot(self.wall())
        self.host.clear_memory()
        self.start_replica()
        for program in (self.node, self.old):
            if program.is_enabled:
                program.start()
        if spare_was_running:
            self.spare.start()

    def snapshot(self):
        folder = self.folder / "snapshot"
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(self.disk, folder)
        return Snapshot(folder, self.node.height, self.chain.height, frozenset(self.ledger.signatures))

    def restore(self, snapshot):
        shutil.rmtree(self.disk)
        shutil.copytree(snapshot.folder, self.disk)
        # The node replays its log, and so finishes the height that it had precommitted.
        precommitted = [hrs.height for hrs in snapshot.signed if hrs.step is Step.PRECOMMIT]
        self.node.height = min(max([snapshot.node_height, *precommitted]), self.chain.height - 1)
        self.node.is_restored = any(hrs.height == self.node.height + 1 for hrs in self.ledger.signatures)
        lost = self.ledger.signatures.keys() - snapshot.signed
        for hrs in lost:
            self.ledger.signatures[hrs].is_unrecorded = True
        if self.old.has_key:
            self._forgotten |= lost

    # ------------------------------------------------------------------------------------------------------- properties

    def note_old_signature(self, vote):
        # No signer with a state file survives its own restore, and what follows from its votes is not cmkms's doing.
        for hrs in self._forgotten:
            self.ledger.signatures[hrs].is_excused = True
        self.ledger.record(vote, OLD_SIGNER)

    def _check_old_signer(self):
        """Try conflicting votes on the old signer as it is running, and as it would be if it started now."""
        signers = [self.old.signer, self.old.stored_signer() if self.old.has_key else None]
        for hrs in sorted(self.ledger.signatures)[-_CHALLENGED_VOTES:]:
            rival = self.ledger.signatures[hrs].vote.rivals[0]
            if hrs not in self._forgotten and any(signer and signer.would_sign(rival) for signer in signers):
                self.ledger.check(rival, OLD_SIGNER)

    def _check_request(self, request):
        if isinstance(request, Activate) and self.old.signer is not None:
            raise PropertyError("key taken from a running signer", f"{self.old.name} still has it in memory")

    def _check_dialing(self):
        replica = self.replica
        can_sign = replica is not None and replica.open_key.is_active and replica.open_key.custody.own.is_ours
        if not can_sign or replica.is_dialing:
            self._dialed_at = self.events.now
        elif self.events.now > self._dialed_at + 2 * deferral.PAUSE_SECONDS:
            raise PropertyError("active replica kept from signing", "it does not dial the node")

    def check_output(self, text):
        """Check the claims that a command has printed."""
        if done := re.search(r"done: block (\d+)", text):
            vote = self.chain.blocks[int(done[1])].precommit
            if vote is None or self.ledger.signatures[vote.hrs].signer != CMKMS:
                raise PropertyError("false success", text)
        if "allow-height" in text and not self.chain.needs_key:
            raise PropertyError("confirmation advised without a halt", text)
