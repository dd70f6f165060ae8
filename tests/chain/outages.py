"""Measure how many blocks each fault and each routine procedure costs, with and without a relay.

Usage: `python -m tests.chain.outages`. Four CometBFT nodes produce a block in just over a second. Three replicas on
separate hosts (network namespaces) sign for one of them. The other nodes sign locally, so the chain keeps advancing and
a late precommit shows up as a missed block. Exits with 1 if a fault exceeds its budget (`outage_budgets.py`). The
results are in docs/design/proof/README.md.
"""

import argparse
import asyncio
import json
import random
import sys
import time
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from math import ceil
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.chain.commits import Flag
from tests.chain.networks import four_validators
from tests.chain.node import Node, Transport
from tests.chain.outage_budgets import BUDGETS
from tests.chain.routine_work import Validator
from tests.chain.two_nodes import TwoNodes
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40, Unavailable, binary
from tests.support.network.fault_controls import FaultControls
from tests.support.network.liveness_cases import CASES, Case, mend, right_dials, slow_disk
from tests.support.network.namespaces import Host, again_inside, is_inside, own_host, why_not
from tests.support.network.stage import DistantCluster
from tests.support.network.wire import LinkConditions, Network
from tests.support.provenance import provenance
from tests.support.relay_process import Relay
from tests.support.releases import NOW, PREVIOUS, command_of
from tests.support.timeouts import wait_until

CHAIN = "outages-1"
NODES = "10.77.0.101"
_PATIENCE = 120.0
_BLOCKS_AFTERWARDS = 3
"""The number of blocks to keep observing after a fault has been repaired."""
_LASTING_SECONDS = 12.0
"""How long a slowdown lasts, which is far more than its budget."""
_ROWS_PER_TURN = 3


async def _restart_relay(drill, _victim):
    """Kill the relay and restart it after the same delay as the systemd unit."""
    await asyncio.to_thread(drill.relay.kill_9)
    await asyncio.sleep(0.1)
    await asyncio.to_thread(drill.relay.start)


def _link(name, *, leader=True, **conditions):
    async def degrade(drill, victim):
        drill.network.local[drill.address(victim)] = LinkConditions(**conditions)

    return Case(name, degrade, mend, leader=leader, seconds=_LASTING_SECONDS)


async def _starve(drill, victim):
    """Let the process run for 10 ms in every 300."""
    for _ in range(round(_LASTING_SECONDS / 0.3)):
        drill.cluster.pause(victim)
        await asyncio.sleep(0.29)
        drill.cluster.resume(victim)
        await asyncio.sleep(0.01)


_WITH_THE_RELAY = (
    Case("relay-killed", _restart_relay),
    _link("leader-link-40ms", delay=0.04),
    _link("leader-link-190ms", delay=0.19),
    _link("leader-link-1s", delay=1.0),
    _link("leader-loses-packets", lost=0.2),
    _link("follower-link-1s", leader=False, delay=1.0),
    _link("follower-loses-packets", leader=False, lost=0.2),
    Case("leader-slow-disk-350ms", slow_disk(0.35), right_dials, seconds=_LASTING_SECONDS),
    Case("leader-starved", _starve, seconds=0.0),
)
_NAMES = {case.name for case in CASES}
FAULTS = {
    case.name: case
    for case in CASES
    # Leadership follows the node's connection within a second, so the leader is the replica that the node uses.
    if (case.leader == case.at_node or f"{case.name}-at-node" not in _NAMES) and (case.leader or not case.at_node)
    # Faults that need a dedicated disk or destroy the cluster affect a guard, not a connection.
    if not case.disk_bytes and not case.final
} | {case.name: case for case in _WITH_THE_RELAY}
_WITH_TWO_NODES = {
    "either-node-restarted": TwoNodes.restart_each,
    "either-node-upgraded": TwoNodes.upgrade_each,
    "either-node-moved": TwoNodes.move_each,
    "either-node-lost": TwoNodes.lose_each,
    "second-node-lags": TwoNodes.second_lags,
    "second-node-isolated": TwoNodes.second_is_isolated,
    "second-node-votes-nil": TwoNodes.second_votes_nil_early,
}
ROUTINE = {
    "rolling-reboot": Validator.rolling_reboot,
    "all-rebooted": Validator.full_reboot,
    "upgrade-with-handover": Validator.upgrade,
    "relay-restart": Validator.relay_handover,
    "rpc-edit": Validator.rpc_edit,
    "node-restart": Validator.node_restart,
    "node-move": Validator.node_move,
    "replica-replaced": Validator.membership_change,
    **_WITH_TWO_NODES,
}
"""Routine work and the faults of a node. Their cost depends on a sentry, so each has one, in a cluster of its own."""
CASE_NAMES = (*FAULTS, *ROUTINE)
ROWS = [
    (name, how)
    for name in CASE_NAMES
    for how in ("without", "with")
    if how == "with" or BUDGETS[name].direct is not None
]


@dataclass(slots=True)
class Cost:
    """The cost of one fault: the missed heights, and the longest gap between two of our precommits."""

    missed: list[int]
    seconds: float
    logs: str


def _cost(witness, ours, first, logs):
    """Find the blocks since the height `first` that lack the precommit of the validator with the address `ours`."""
    commits = witness.check_commits(first, witness.height() - 1)
    signed = [commit.times[ours] for commit in commits if commit.flags[ours] is Flag.COMMIT]
    missed = [commit.height for commit in commits if commit.flags[ours] is not Flag.COMMIT]
    return Cost(missed, max(later - sooner for sooner, later in pairwise(signed)), logs)


def _make_node(directory, program, name, **how):
    (directory / name).mkdir()
    return Node(directory / name, program, **how)


class _Nodes:
    """The four validators. To `liveness_cases`, this object is the node, and it controls the first one (ours)."""

    def __init__(self, directory, transport):
        self.all = four_validators(partial(_make_node, directory), CHAIN, transport=transport, host=NODES)

    @property
    def ours(self):
        return self.all[0]

    @property
    def witness(self):
        """A node that is never stopped and is used to query the chain."""
        return self.all[1]

    async def start(self):
        await asyncio.to_thread(self.ours.start)

    async def stop(self):
        await asyncio.to_thread(self.ours.kill_9)

    async def boot(self):
        """Do nothing, because a real node performs its own startup handshake."""

    def close(self):
        for node in self.all:
            node.close()


@dataclass(slots=True)
class Stage:
    """The environment that `liveness_cases` operates on. `relay` is None if the replicas dial the node directly."""

    cluster: DistantCluster
    network: Network
    node: _Nodes
    hosts: dict[str, Host]
    dials: dict[str, FaultControls]
    relay: Relay | None = None
    rng: random.Random = field(default_factory=lambda: random.Random(7))

    @property
    def stage(self):
        """This object, which serves `liveness_cases` as both drill and stage."""
        return self

    node_host = NODES

    def address(self, member):
        return self.hosts[member].addresses[0]

    def peers(self, member):
        return tuple(map(self.address, self.cluster.others(member)))

    def begin(self):
        """Do nothing, because a real chain produces blocks on its own."""

    async def end(self): ...

    def serving(self):
        """Return the replica that is serving the node."""
        return self.cluster.connected_to(self.node.ours.laddr) if self.relay is None else self.relay.first()

    async def strike(self, case):
        """Inject a fault, repair it, and count the missed precommits."""
        await self._until(lambda: self.cluster.ready() and self.node.witness.everybody_voted())
        await self._until(lambda: self.cluster.leader() == self.serving())
        victim = await asyncio.to_thread(self.serving)
        if not case.leader:
            victim = self.cluster.others(victim)[0]
        begun = self.node.witness.height()
        await asyncio.sleep(self.rng.uniform(0.0, 1.0))
        await case.harm(self, victim)
        await asyncio.sleep(case.seconds)
        await case.undo(self, victim)
        undone = self.node.witness.height()
        # A block's precommits are included in the next block.
        await self._until(lambda: self.node.witness.height() > undone + 1 and self.node.witness.everybody_voted())
        ended = self.node.witness.height()
        await self._until(lambda: self.node.witness.height() > ended + _BLOCKS_AFTERWARDS)
        logs = await asyncio.to_thread(self._logs)
        return await asyncio.to_thread(_cost, self.node.witness, self.node.ours.validator_address(), begun, logs)

    async def _until(self, holds):
        await asyncio.to_thread(wait_until, holds, _PATIENCE, "the chain or its replicas are well", self._logs)

    def _logs(self):
        return f"{self.cluster.logs()}\n{self.relay.logs() if self.relay else ''}\n{self.node.ours.logs()}"


@asynccontextmanager
async def open_stage(directory, *, relayed):
    """Start four nodes and an optional relay on one host and three replicas on others, and yield the stage."""
    async with AsyncExitStack() as stack:
        hosts = {f"node-{number}": Host.make(f"node-{number}", f"10.77.0.{11 + number}") for number in range(3)}
        everybody = [own_host("nodes", NODES), *hosts.values()]
        for host in everybody:
            stack.callback(host.close)
        network = Network(everybody)
        network.start()
        stack.callback(network.close)
        nodes = await asyncio.to_thread(_Nodes, directory, Transport.UNIX if relayed else Transport.TCP)
        stack.callback(nodes.close)
        relay = Relay(directory / "relay", nodes.ours.laddr, host=NODES) if relayed else None
        address = relay.address if relay else nodes.ours.laddr
        cluster = stack.enter_context(DistantCluster(directory, CHAIN, [address], hosts))
        await asyncio.to_thread(cluster.initialize, nodes.ours.key_file)
        dials = {member: FaultControls(directory / f"dials-{member}") for member in cluster.members}
        for member in cluster.members:
            program = (sys.executable, "-m", "tests.support.network.fault_controls", f"{directory}/dials-{member}")
            cluster.replica(member).program = program
        await asyncio.to_thread(cluster.start_all)
        if relay:
            stack.callback(relay.kill_9)
            await asyncio.to_thread(relay.initialize, cluster.homes)
            await asyncio.to_thread(relay.start)
        stage = Stage(cluster, network, nodes, hosts, dials, relay)
        await asyncio.to_thread(cluster.wait_ready, _PATIENCE)
        for node in nodes.all:
            await asyncio.to_thread(node.start)
        yield stage


async def _measure(names, times, *, relayed):
    """Inject each fault `times` times and return the costs."""
    with TemporaryDirectory(prefix="cmkms-outages-") as directory:
        async with open_stage(Path(directory), relayed=relayed) as stage:
            costs = {}
            for name in names:
                costs[name] = [await stage.strike(FAULTS[name]) for _ in range(times)]
                _report(name, costs[name], relayed=relayed)
            return costs


def _work(name, *, relayed):
    """Follow a routine procedure on a new cluster, and return its cost."""
    with ExitStack() as ended:
        ended.callback(own_host("nodes").close)
        directory = Path(ended.enter_context(TemporaryDirectory(prefix="cmkms-routine-")))

        def make_node(*arguments, **how):
            return ended.enter_context(closing(_make_node(directory, *arguments, **how)))

        program = command_of(PREVIOUS, directory) if ROUTINE[name] is Validator.upgrade else NOW
        setup = TwoNodes if name in _WITH_TWO_NODES else Validator
        validator = setup(directory, make_node, ended, has_relay=relayed, program=program)
        sentry = validator.sentry
        begun = validator.sentry.height()
        time.sleep(random.uniform(0.0, 1.0))
        ROUTINE[name](validator, 0)
        validator.wait_until_voting()
        sentry.wait_for_height(sentry.height() + _BLOCKS_AFTERWARDS, _PATIENCE)
        return _cost(sentry, validator.address, begun, "\n".join(validator.full_logs()))


def _budget(name, *, relayed):
    return BUDGETS[name].relayed if relayed else BUDGETS[name].direct


def _report(name, costs, *, relayed):
    for cost in costs:
        if len(cost.missed) > _budget(name, relayed=relayed):
            print(f"{cost.logs}\n{name} missed the heights {cost.missed}")  # noqa: T201
    missed = [len(cost.missed) for cost in costs]
    seconds = max(cost.seconds for cost in costs)
    how = "with the relay" if relayed else "without"
    print(f"{name:34} {how:15} missed {missed}  at most {seconds:.1f} s", flush=True)  # noqa: T201


def over_budget(found):
    """Yield a line for each row of the results that exceeds its budget."""
    for name, rows in found.items():
        for how, row in rows.items():
            budget = _budget(name, relayed=how == "with")
            if max(row["missed"]) > budget:
                yield f"{name} {how} the relay exceeded its budget of {budget} with {max(row['missed'])} missed"


def rows_of_turn(turn):
    turns = ceil(len(ROWS) / _ROWS_PER_TURN)
    return ROWS[turn % turns :: turns]


def _parse(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.chain.outages", description=__doc__.splitlines()[0])
    parser.add_argument("--case", action="append", choices=CASE_NAMES, help="only this case; repeat for several")
    parser.add_argument("--times", type=int, default=1)
    parser.add_argument("--only", choices=["with", "without"], help="only with the relay, or without")
    parser.add_argument("--turn", type=int, help="only this turn's few rows, or none if this machine cannot run them")
    parser.add_argument("--out", type=Path, help="write the figures there, as JSON")
    return parser.parse_args(arguments)


def main(given):
    begun = time.monotonic()
    found = {}
    rows = ROWS if given.turn is None else rows_of_turn(given.turn)
    for how in (given.only,) if given.only else ("without", "with"):
        names = [name for name in given.case or CASE_NAMES if (name, how) in rows]
        faults = [name for name in names if name in FAULTS]
        relayed = how == "with"
        costs = asyncio.run(_measure(faults, given.times, relayed=relayed)) if faults else {}
        for name in filter(ROUTINE.__contains__, names):
            costs[name] = [_work(name, relayed=relayed) for _ in range(given.times)]
            _report(name, costs[name], relayed=relayed)
        for name, blows in costs.items():
            reported = {
                "missed": [len(blow.missed) for blow in blows],
                "seconds": [round(blow.seconds, 1) for blow in blows],
            }
            found.setdefault(name, {})[how] = reported
    if given.out:
        whole = {
            **provenance("outages.json"),
            "minutes": round((time.monotonic() - begun) / 60),
            "cases": found,
        }
        given.out.write_text(json.dumps(whole, indent=2) + "\n")
    return "\n".join(over_budget(found)) or 0


def _enter(given):
    """Build the nodes, which needs the real network, and start again inside a namespace."""
    try:
        binary(COMETBFT_0_38)
        binary(COMETBFT_0_40)
        lacking = why_not(sys.executable)
    except Unavailable as error:
        lacking = str(error)
    if lacking and given.turn is not None:
        print(f"skipped: {lacking}")  # noqa: T201
        return 0
    return lacking or again_inside("tests.chain.outages", sys.argv[1:])


if __name__ == "__main__":
    sys.exit((main if is_inside() else _enter)(_parse(sys.argv[1:])))
