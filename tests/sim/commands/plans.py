"""Generate a random sequence of steps from a seed.

A double-sign takes several unusual steps in a row, which a uniform choice among all steps would almost never produce.
Each sequence therefore draws on only a few kinds of incident (swarm testing). It consists of episodes, in which the key
signs, some incidents occur, and something then tries to exploit them.
"""

from random import Random
from typing import NamedTuple

from tests.sim.commands.ledger import BLOCKS
from tests.sim.commands.steps import ALL
from tests.sim.commands.successors import SIGNERS

_LAYOUTS = ("1-{}", "1-{}", "3-{}", "3-{}", "3-{}-shares")
DEPLOYMENTS = tuple(
    layout.format(source) + power
    for layout in _LAYOUTS
    for source in ("sentry", "own", "none")
    for power in ("", "-needed")
)
"""The names that `Deployment.parse` accepts, each as often as it is meant to be chosen."""
_RECOVERY = ("heal", f"start {ALL}")


class Plan(NamedTuple):
    """A sequence of steps. The seed also determines the timing of the network and of the replicas."""

    deployment: str
    seed: int
    steps: tuple[str, ...]

    @classmethod
    def parse(cls, deployment, trace, seed=0):
        """Return the plan for steps that are separated by semicolons."""
        return cls(deployment, seed, tuple(step.strip() for step in trace.split(";") if step.strip()))


def plan_for(seed, deployment=None):
    random = Random(seed)
    random_deployment = random.choice(DEPLOYMENTS)
    actions = _Actions(random)
    incidents = random.sample(actions.incidents, random.randint(2, 4))
    steps = []
    for _ in range(random.randint(2, 3)):
        steps += actions.sign()
        for incident in random.choices(incidents, k=random.randint(1, 3)):
            steps += incident()
        steps += actions.exploit()
        steps += actions.resume()
    return Plan(deployment or random_deployment, seed, tuple(steps))


class _Actions:
    """The things that can happen. Each returns a few steps with random arguments."""

    def __init__(self, random):
        self._random = random
        self.incidents = (
            *(self.export, self.hand_over, self.reclaim, self.rehearse, self.import_state),
            *(self.restore, self.restore, self.revert, self.reboot, self.stop, self.failed_start, self.cut),
            *(self.confirm, self.reset, self.renew, self.change, self.endpoint, self.chain, self.absurd_height),
        )

    def sign(self):
        lone, other = self._random.sample([*BLOCKS], 2)
        split_vote = [f"lone_vote {lone}", f"vote prevote {other} {self._pick('shown', 'hidden')}"]
        earlier = self._pick([], self.blocks())
        return earlier + self._pick(self.blocks(), self.vote(), self.vote(), split_vote, split_vote)

    def exploit(self):
        recovery = self._pick((), _RECOVERY, _RECOVERY, ("heal",), (f"start {self._hosts()}",))
        export = [self._export(self._host())]
        return [*recovery, *self._pick(["challenge"], ["challenge"], export, ["challenge", *export])]

    def resume(self):
        """Do some of what it takes to sign again, without which the remaining steps would test little."""
        if self._random.random() < 0.3:
            return []
        remedies = ("endpoint up", f"reclaim 01 {self._pick('with', 'without')}", "allow_height 01 0")
        return [*_RECOVERY, *(step for remedy in remedies for step in self._maybe(remedy)), "blocks 2"]

    def blocks(self):
        return [f"blocks {self._pick(1, 2, 2, 3)}"]

    def vote(self):
        step = self._pick("prevote", "prevote", "prevote", "precommit")
        return [f"vote {step} {self._pick(*BLOCKS)} {self._pick('shown', 'hidden', 'hidden')}"]

    def absurd_height(self):
        return ["absurd_height"]

    def chain(self):
        waits = ("wait 3", "wait 3", "wait 61")
        return [self._pick("next_round", "others_commit 1", "others_commit 3", self._pick(*waits))]

    def endpoint(self):
        return [f"endpoint {self._pick('down', 'down', 'stuck', 'up')}"]

    def stop(self):
        return [f"stop {self._hosts()}"]

    def cut(self):
        return [f"cut {self._host()}", *self._maybe("wait 3")]

    def reboot(self):
        return self._then_start("power_off {}")

    def restore(self):
        return self._then_start(f"restore {{}} {self._age()}")

    def revert(self):
        hosts = self._hosts()
        offline = self._pick(f"import_state {hosts}", f"failed_start {hosts} {self._cause()}", self._export(hosts[0]))
        return [f"revert {hosts} {self._age()}", *self._maybe(offline), *self._maybe(f"start {hosts}", 0.8)]

    def failed_start(self):
        return self._then_start(f"failed_start {{}} {self._cause()}")

    def import_state(self):
        return self._then_start("import_state {}")

    def export(self):
        return [*self._command(self._export(self._host())), *self._maybe(f"successor {self._pick(0, 0, 1)}")]

    def hand_over(self):
        return [self._export(self._host()), "successor 0", *self._pick(self.blocks, self.vote)()]

    def reclaim(self):
        reclaim = f"reclaim {self._hosts()} {self._pick('with', 'without')}"
        return self._command(self._pick(reclaim, reclaim, reclaim, f"repeat_activation {self._host()}"))

    def rehearse(self):
        """Export and reclaim on one replica, which may be cut off, and perhaps export again."""
        host = self._host()
        isolation = self._maybe(f"during_next_command {self._random.randrange(5)} cut {host}", 0.7)
        return [
            *isolation,
            self._export(host),
            f"reclaim {host} without",
            *self._maybe(self._export(self._host()), 0.7),
        ]

    def confirm(self):
        return self._command(f"allow_height {self._hosts()} {self._pick(0, 0, 0, 1)}")

    def reset(self):
        restart = self._maybe("restart_chain", 0.8)
        return [*restart, *self._command("reset"), *self._maybe("blocks 2", 0.8), *self._maybe("repeat_reset", 0.7)]

    def renew(self):
        change = self._command(f"change_members {self._pick(self._host(), ALL)} {ALL}")
        other_damage = self._maybe(f"restore {self._hosts()} {self._age()}", 0.6)
        return [*other_damage, f"replace_guard {self._host()}", f"start {ALL}", *change]

    def change(self):
        return self._command(f"change_members {self._hosts()} {self._pick('01', '02', '12', ALL, ALL)}")

    def _export(self, host):
        return f"export {host} {self._pick(*SIGNERS)}{self._pick('', '', '', ' 0', ' 1')}"

    def _command(self, step):
        """Return a command that a fault may interrupt, and that may be repeated."""
        fault = f"{self._pick('stop', 'power_off', 'cut', 'cut')} {self._hosts()}"
        milliseconds = self._random.randrange(self._pick(5, 30))
        return [*self._maybe(f"during_next_command {milliseconds} {fault}", 0.3), step, *self._maybe(step, 0.15)]

    def _then_start(self, template):
        hosts = self._hosts()
        return [template.format(hosts), *self._maybe(f"start {hosts}", 0.8)]

    def _pick(self, *options):
        return self._random.choice(options)

    def _maybe(self, step, chance=0.5):
        return [step] if self._random.random() < chance else []

    def _host(self):
        return self._pick(*ALL)

    def _hosts(self):
        return "".join(self._random.sample(ALL, self._pick(1, 1, 2, 3)))

    def _age(self):
        return self._pick(1, 1, 1, 2, 3, 5)

    def _cause(self):
        return self._pick("state", "port")
