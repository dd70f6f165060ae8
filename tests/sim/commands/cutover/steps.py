"""The steps of a cutover's sequence, in the format of `tests/sim/commands/steps.py`.

A command keeps running while later steps are taken. The operator is careless but truthful: they start and stop
anything at any time, but answer no prompt falsely, and confirm no height that the key may have signed.
"""

import math
import re

from cmkms.replica.key.chain_progress import HALT_SECONDS
from tests.sim.commands.cutover.programs import SIGNER_ADDRESS
from tests.sim.commands.ledger import PropertyError
from tests.support.votes import CHAIN

_STEP_SECONDS = 0.3
_READ_SECONDS = 2.5
"""How long the operator waits for a command to say something."""
_VOTE_SECONDS = 7.0
"""Time for a restart, a new block and a vote."""
_MAX_REMEDIES = 14
_MESSAGES_PER_HALT = math.ceil(HALT_SECONDS / _VOTE_SECONDS)
"""How many messages the operator reads until the replica has seen enough to call the chain halted."""


class Steps:
    def __init__(self, machine):
        self._machine = machine
        self._events = machine.events
        self._step = 0
        self._snapshot = None
        self._planned = {}
        """The steps to take after the durable steps of the next command."""
        self._read_up_to = {}
        """How much of each terminal's output the operator has acted on."""
        self._traced_up_to = {}
        self._is_handed_back = False

    def begin(self):
        """Let the old signer sign, and type the first two commands of the quick start."""
        machine = self._machine
        machine.node.start()
        machine.old.start()
        assert self._is_signing(), "the old signer does not sign"
        machine.create_home()
        machine.start_replica()
        self._read_up_to = {terminal: len(terminal.output.getvalue()) for terminal in machine.terminals.all}

    def take(self, line):
        self._step += 1
        self._machine.ledger.step = self._step
        self._machine.trace.tell("STEP", f"{self._step}: {line}")
        name, *arguments = line.split()
        getattr(self, name)(*arguments)
        self.wait(_STEP_SECONDS)

    def wait(self, seconds, until=lambda: False):
        machine = self._machine
        self._events.run(float(seconds), until=lambda: machine.ledger.violation is not None or until())
        for terminal in machine.terminals.all:
            output = terminal.output.getvalue()
            if news := output[self._traced_up_to.get(terminal, 0) :]:
                self._traced_up_to[terminal] = len(output)
                machine.trace.tell(terminal.words[0], news.strip())
                machine.check_output(news)
                self._is_handed_back |= "Stopped signing" in news
        if machine.ledger.violation is not None:
            raise machine.ledger.violation

    # --------------------------------------------------------------------------------------------------------- programs

    def stop(self, name):
        if name == "replica":
            self._machine.stop_replica()
        else:
            getattr(self._machine, name).stop()

    def start(self, name):
        machine = self._machine
        if name == "replica":
            machine.start_replica()
        elif not (name == "old" and machine.has_promised and machine.terminals.running):
            getattr(machine, name).start()

    def crash(self, name):
        """Have the supervisor restart a program."""
        getattr(self._machine, name).crash()

    def restart(self):
        self._machine.node.restart()

    def edit(self):
        self._machine.node.set_signer_address(SIGNER_ADDRESS)

    def undo(self):
        if self._machine.tmkms is None:
            self._machine.node.set_signer_address("")

    # ---------------------------------------------------------------------------------------------------------- machine

    def reboot(self):
        self._machine.power_off()
        self._machine.boot()

    def snapshot(self):
        self._snapshot = self._machine.snapshot()

    def restore(self):
        machine = self._machine
        snapshot = self._snapshot
        if snapshot is None:
            return
        # Avoid `no-new-block`: the sentry must have a block that the snapshot lacks.
        if machine.chain.source == "sentry" and machine.chain.height <= snapshot.chain_height + 1:
            return
        machine.power_off()
        machine.restore(snapshot)
        self._is_handed_back = False
        machine.boot()

    # --------------------------------------------------------------------------------------------------------- commands

    def activate(self):
        self._run("cluster", "activate")

    def export(self):
        self._run("state", "export", "--to", self._machine.old.path)

    def reclaim(self):
        """Vouch that the old signer is stopped. If cmkms can see it, the operator does not bother to make sure."""
        if not self._machine.setup.is_visible:
            self._machine.old.stop()
            self.wait(_STEP_SECONDS)
            self._machine.has_promised = True
        self._is_handed_back = False
        self._run("cluster", "activate", "--confirm", CHAIN)

    def after(self, count, *step):
        """Take a step that needs no time once the next command has made that many things durable."""
        name, *arguments = step
        self._planned[int(count)] = lambda: getattr(self, name)(*arguments)

    def interrupt(self):
        for terminal in self._machine.terminals.running[-1:]:
            terminal.interrupt()

    def kill(self):
        for terminal in self._machine.terminals.running[-1:]:
            terminal.kill()

    def _run(self, *words):
        terminal = self._machine.run(*words)
        terminal.after_step = self._planned
        self._planned = {}
        return terminal

    # ----------------------------------------------------------------------------------------------------------- advice

    def obey(self):
        """Do what a command has said last, if it has said anything new."""
        if terminal := self._wait_for_news():
            self._follow(self._read(terminal))

    def recover(self):
        """Get one signer to sign, also after a restart, by doing only what the commands and the status say."""
        machine = self._machine
        self._planned.clear()
        machine.spare.stop()
        for terminal in machine.terminals.all[:-1]:
            if terminal.is_over:
                self._read(terminal)  # What it says is out of date.
        for terminal in machine.terminals.running:
            terminal.after_step.clear()
        if self._sign_as_advised():
            self.wait(_VOTE_SECONDS, until=lambda: not machine.terminals.running)
            machine.node.restart()
            machine.old.crash()
            self._sign_as_advised()

    def _sign_as_advised(self):
        """Return True once the validator signs, or False if that takes a confirmation which would be false."""
        machine = self._machine
        messages = []
        for _ in range(_MAX_REMEDIES):
            if self._is_signing():
                return True
            terminal = self._wait_for_news()
            message = "" if terminal is None else self._read(terminal)
            if not self._follow(message):
                terminal = self._run("status")
                self.wait(_READ_SECONDS, until=lambda: terminal.is_over)  # noqa: B023 - called at once
                message = self._read(terminal)
                self._follow(message)
            messages.append(message)
        # An operator who cannot confirm restarts the node, after which a halt has to be watched anew.
        is_advised = any("allow-height" in message for message in messages[-_MESSAGES_PER_HALT:])
        if is_advised and not machine.ledger.may_confirm(machine.chain.height):
            return False
        raise PropertyError("stranded", messages[-1])

    def _is_signing(self):
        chain = self._machine.chain
        first = chain.height + 1

        def has_vote():
            return any(block.precommit for block in chain.blocks[first:])

        self.wait(_VOTE_SECONDS, until=has_vote)
        return has_vote()

    def _wait_for_news(self):
        """Return the newest terminal with output that the operator has not acted on, or None."""
        terminals = self._machine.terminals
        self.wait(_READ_SECONDS, until=lambda: not terminals.running)
        unread = (one for one in terminals.all if len(one.output.getvalue()) > self._read_up_to.get(one, 0))
        return [None, *unread][-1]

    def _read(self, terminal):
        output = terminal.output.getvalue()
        news = output[self._read_up_to.get(terminal, 0) :]
        self._read_up_to[terminal] = len(output)
        return " ".join(news.split())

    def _follow(self, message):
        """Take the step that a message names last, and return False if it names none."""
        remedies = {
            r"priv_validator_laddr = ": self.edit,
            r"[Rr]estart the node|Has the one that signed .*\? no": self.restart,
            r"[Ss]top tmkms|tmkms is running": lambda: self.stop("old"),
            r"[Ss]top the node": self._stop_nodes,
            r"start tmkms": self._start_old_signer,
            r"Start the node|Bring the endpoints in `rpc` back": lambda: self.start("node"),
            r"check that a node is connected": self._check_connection,
            r"Set the signer's address": self.edit,
            r"no replica is running": lambda: self.start("replica"),
            r"no node is connected|to check the connection": self._check_node,
            r"unchanged until the next block, or for (\d+) s": self.wait,
            r"run the previous signer": self._start_old_signer,
            r"not taken over": self._activate_anew,
            r"cluster activate --above (\d+)": self._activate_above,
            r"exported to another signer": self._resolve_export,
            r"allow-height \S+ (\d+) .* Then start the node": self._confirm_while_stopped,
            r"allow-height \S+ (\d+)": self._confirm_height,
        }
        found = [(match, remedy) for pattern, remedy in remedies.items() for match in re.finditer(pattern, message)]
        if not found:
            return False
        match, remedy = max(found, key=lambda pair: pair[0].start())
        self._machine.trace.tell("operator", f'follows "{match[0]}"')
        remedy(*match.groups())
        return True

    def _stop_nodes(self):
        self.stop("node")
        self.stop("spare")

    def _start_old_signer(self):
        self.start("old")
        self.start("node")

    def _check_node(self):
        """Make sure that the node runs, and listens at the address that the replica dials."""
        self.edit()
        self.restart()

    def _check_connection(self):
        if self._machine.node.connection is None:
            self._check_node()

    def _activate_anew(self):
        """Start over, since the operator no longer looks at a terminal whose instructions they have undone."""
        self.interrupt()
        self.wait(_STEP_SECONDS)
        self.activate()

    def _activate_above(self, height):
        self._run("cluster", "activate", "--above", height, "--confirm", CHAIN)

    def _resolve_export(self):
        if self._is_handed_back:
            self._is_handed_back = False  # If this does not help, the status says to reclaim the key.
            self._machine.node.restart()
            self.start("old")
        else:
            self.reclaim()

    def _confirm_while_stopped(self, height):
        self._stop_nodes()
        self.wait(_STEP_SECONDS)
        self._confirm_height(height)
        self.wait(_STEP_SECONDS)
        self.start("node")

    def _confirm_height(self, height):
        machine = self._machine
        if machine.ledger.may_confirm(int(height)):
            self._run("chain", "allow-height", CHAIN, height, "--confirm", CHAIN)
        else:
            # The operator knows of the restore, and lets the node catch up first.
            machine.node.is_restored = False
            self.restart()
