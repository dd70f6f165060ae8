"""The commands of a scenario. Each public method is one, with hyphens in place of its underscores."""

import re
import shlex

from cmkms.common.reports import KeyState
from tests.sim.cluster.machines import Machines
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.sim.honest.snapshots import Validator
from tests.sim.scenarios.messages import describe
from tests.support.votes import BLOCK_A, BLOCK_B, precommit, prevote

BLOCKS = {"A": BLOCK_A, "B": BLOCK_B}
ALWAYS_SHOWN = ("asks for", "SIGNS", "has its signature", "is refused", "is the leader")
CLUTTER = re.compile(r" #\w{8}| after [\d.]+ s|, (why|generation): .*")
"""Hashes, durations and long explanations."""


class Stage:
    """A simulated cluster that records the messages and log events that the scenario has asked to see."""

    def __init__(self, folder, monkeypatch):
        self._folder = folder
        self._monkeypatch = monkeypatch
        self._shown = ()
        self._snapshots = {}

    def run(self, line):
        """Run a command, and return what happened meanwhile."""
        name, *arguments = shlex.split(line)
        getattr(self, name.replace("-", "_"))(*arguments)
        story = self._cluster.story.lines
        shown = [f"{who}: {CLUTTER.sub('', what)}" for _, who, what in story if self._is_shown(what)]
        story.clear()
        return shown

    def _is_shown(self, event):
        return any(re.match(rf"{words}\b", event) for words in (*ALWAYS_SHOWN, *self._shown))

    # ----------------------------------------------------------------------------------------------------------- set-up

    def cluster_with_sentry(self):
        """Start three replicas that have a sentry in `rpc`, and sign heights 1 to 3."""
        self._validator = Validator(self._folder)
        self._validator.cluster.up()
        self._validator.sign_blocks(3)
        self._watch(self._validator.cluster)

    def cluster_with_spare_host(self):
        """Start three replicas that also list the unused host node-3, and sign height 100."""
        self._machines = machines = Machines(self._folder, 1, self._monkeypatch)
        *founders, spare = machines.names[:4]
        machines.found(tuple(founders))
        machines.list_at([*founders, spare], [*founders, spare])
        machines.cluster.kill(*founders)
        machines.cluster.start(*founders)
        machines.cluster.run(3)
        self._watch(machines.cluster)

    def cluster_with_rotation(self):
        """Start three replicas on a chain that supports key rotation, and sign height 10."""
        self._rotation = RotationCluster(self._folder)
        self._rotation.cluster.run(1)
        self._watch(self._rotation.cluster)

    def _watch(self, cluster):
        def send(process, member, message):
            is_sent = process.network.transmit(member, message)
            if is_sent:
                cluster.story.tell(f"{process.host.name} -> {member}", describe(message))
            return is_sent

        self._cluster = cluster
        cluster.links.send = send
        cluster.story.lines.clear()
        cluster.story.tell(cluster.leader, "is the leader")

    def show(self, *events):
        """From now on, show the messages of these types and the log events that start with these words."""
        self._shown = events

    # ----------------------------------------------------------------------------------------------- the node and chain

    def connect(self, replica):
        self._cluster.sentries[0].connect(replica)

    def prevote(self, height, block="A"):
        self._cluster.ask(prevote(int(height), block=BLOCKS[block]))

    def precommit(self, height, block="A"):
        self._cluster.ask(precommit(int(height), block=BLOCKS[block]))

    def commit(self, blocks):
        """Have the other validators commit this many blocks."""
        self._validator.chain.go_on(int(blocks))

    def switch_key(self):
        """Apply the rotation transaction, and have the node ask for two prevotes with the new key."""
        self._rotation.apply_transaction(NEXT)
        assert self._rotation.becomes(NEXT, KeyState.SIGNING)

    def wait(self, seconds):
        self._cluster.run(float(seconds))

    # ------------------------------------------------------------------------------------------ the hosts and operators

    def kill(self, *replicas):
        self._cluster.kill(*replicas)

    def start(self, *replicas):
        self._cluster.start(*replicas)

    def back_up(self):
        self._snapshots = {name: self._validator.snapshot(name) for name in self._cluster.hosts}

    def restore(self):
        """Cut the power to every host, and put back the disks that `back-up` has saved."""
        self._validator.lose_all_and_restore(self._snapshots)

    def admit(self, on):
        """Run `cmkms cluster change` on this replica, to make every running replica a member."""
        assert self._machines.change(on, [process.host.name for process in self._cluster.running])["ok"]

    def rotate(self, on):
        """Run `cmkms key rotate` on this replica."""
        assert self._rotation.rotate(on) == (NEXT, None)
